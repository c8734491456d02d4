//! The released artifacts: the program, the Debian package, and the build context of the image.

use std::fs;
use std::process::Command;

use serde_json::Value;

use remora_testkit::paths::workspace;
use remora_testkit::{paths, run};

use crate::checkout::Checkout;

/// Runs a script in an overlay over this machine's root directory. Changes are kept in memory.
const IN_OVERLAY: &str = r#"
mount -t tmpfs tmpfs /mnt
mkdir /mnt/changes /mnt/work /mnt/root
mount -t overlay overlay -o lowerdir=/,upperdir=/mnt/changes,workdir=/mnt/work /mnt/root
mount --rbind /dev /mnt/root/dev
mount -t proc proc /mnt/root/proc
mount -t tmpfs tmpfs /mnt/root/tmp
ip link set lo up
# The overlay lacks other mounts, and the checkout may be on one.
cp "$2" /mnt/root/package.deb
exec chroot /mnt/root sh -eux -c "$1" sh /package.deb
"#;

const INSTALL_RUN_PURGE: &str = r#"
dpkg --install --no-triggers "$1"
[ "$(stat -c '%U %a' /var/lib/remora)" = "remora 700" ]
unit=/usr/lib/systemd/system/remora.service
! command -v systemd-analyze || systemd-analyze verify --man=no $unit
remora --version

caps=-all,+net_bind_service
setpriv --reuid remora --regid remora --init-groups --no-new-privs \
    --bounding-set $caps --inh-caps $caps --ambient-caps $caps \
    $(sed -n 's/^ExecStart=//p' $unit) --dns 127.0.0.1:53 > /tmp/log 2>&1 &
for _ in $(seq 300); do
    if remora kv put greeting hello; then break; fi
    sleep 0.1
done
[ "$(remora kv get greeting)" = hello ] || { cat /tmp/log; exit 1; }
kill $!
wait $!

dpkg --remove --no-triggers remora
[ ! -e /usr/bin/remora ]
[ -e /etc/remora/remora.yaml ]
[ -e /var/lib/remora/identity ]
dpkg --purge --no-triggers remora
[ ! -e /etc/remora ]
[ ! -e /var/lib/remora ]
"#;

/// As much of `remora` as `scripts/package` calls.
const STUB_PROGRAM: &str = r#"
case $1 in
    --version) echo remora 7.7.7 ;;
    man) mkdir "$2" && touch "$2/remora.1" ;;
esac
"#;

const PACK_STUB: &str = r#"
[ -z "$REMORA" ] && [ "$REMORA_CROSS" = no ] && [ "$REMORA_RUSTFLAGS" = profile-yes ] || exit 1
mkdir -p "$1"
tar -czf "$1/remora-7.7.7-linux.tar.gz" remora-7.7.7-linux
"#;

/// `cargo install --git URL` asks for a package name if several packages have binaries, and installs
/// every binary of the package.
#[test]
fn the_workspace_has_one_binary() {
    let manifest = format!("--manifest-path={}/Cargo.toml", workspace().display());
    let args = ["metadata", "--format-version=1", "--no-deps", "--offline", manifest.as_str()];
    let metadata: Value = serde_json::from_str(&run(env!("CARGO"), &args).unwrap()).unwrap();
    let packages = metadata["packages"].as_array().unwrap();
    let binaries: Vec<&str> = packages
        .iter()
        .flat_map(|package| package["targets"].as_array().unwrap())
        .filter(|target| target["kind"][0] == "bin")
        .map(|target| target["name"].as_str().unwrap())
        .collect();
    assert_eq!(binaries, ["remora"]);
}

#[test]
fn the_archive_has_the_program_of_the_build_script() {
    let checkout =
        Checkout::new(&["scripts/package", "scripts/lib/need", "packaging", "LICENSE", "NOTICE"]);
    checkout.stub("built", STUB_PROGRAM);
    checkout.stub("scripts/build", "echo \"$PWD/built\"");
    for program in ["cargo", "rustc", "docker"] {
        checkout.stub(&format!("bin/{program}"), "exit 1");
    }
    checkout.stub("bin/objcopy", "cp \"$3\" \"$4\"");
    checkout.run(&["REMORA=", "SOURCE_DATE_EPOCH=1", "scripts/package", "out"]).unwrap();
    let compare = "tar -xOf out/remora-7.7.7-*.tar.gz --wildcards '*/remora' | cmp - built";
    checkout.run(&["sh", "-c", compare]).unwrap();
}

#[test]
fn the_build_is_one_call_of_cargo_that_installs_and_runs_nothing() {
    let checkout = Checkout::new(&["scripts/build"]);
    checkout.stub("bin/cargo", "echo \"$* [${CFLAGS:-}] $RUSTFLAGS\" >> calls");
    checkout.run(&["CFLAGS=", "REMORA_RUSTFLAGS=-Cmore", "scripts/build", "any"]).unwrap();
    let calls = fs::read_to_string(checkout.path("calls")).unwrap();
    let expected = "build --locked --profile dist --target any --bin remora [] ";
    assert!(calls.starts_with(expected) && calls.ends_with(" -Cmore\n"), "{calls}");
    assert_eq!(calls.lines().count(), 1);
}

/// `tests/containers/run` runs these instructions.
#[test]
fn the_image_gets_its_program_from_the_build_script() {
    let dockerfile = fs::read_to_string(workspace().join("Dockerfile")).unwrap();
    let code: Vec<&str> = dockerfile.lines().filter(|line| !line.starts_with('#')).collect();
    assert!(code.iter().any(|line| line.contains("$(scripts/build)")), "{dockerfile}");
    assert!(!code.iter().any(|line| line.contains("cargo ")), "{dockerfile}");
}

#[test]
fn the_debian_package_is_installed_runs_and_is_purged() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let release = workspace().join("scripts/package");
    let packages = dir.path().join("packages");
    let packages = packages.to_str().unwrap();
    let remora = format!("REMORA={}", paths::program());
    // Compresses little, and skips the image, which `tests/containers/run` builds.
    let quick = ["GZIP=-1", "DPKG_DEB_COMPRESSOR_TYPE=none", "DOCKER_HOST=unix:///nowhere"];
    let release = [release.to_str().unwrap(), packages];
    run("env", &[&[&*remora], &quick[..], &release].concat()).unwrap();

    run("env", &["--chdir", packages, "sha256sum", "--check", "--strict", "SHA256SUMS"]).unwrap();
    // A user namespace with a single id can neither hold the package's user nor overlay `/`.
    assert!(
        rustix::process::geteuid().is_root(),
        "the package is built, but installing it in a temporary overlay needs root (in a \
         container: with SYS_ADMIN and NET_ADMIN)"
    );
    let version = env!("CARGO_PKG_VERSION");
    let architecture = run("dpkg", &["--print-architecture"]).unwrap();
    let package = format!("{packages}/remora_{version}_{}.deb", architecture.trim());
    let own = ["--mount", "--net", "--pid", "--fork", "--kill-child", "sh", "-eu", "-c"];
    run("unshare", &[&own[..], &[IN_OVERLAY, "sh", INSTALL_RUN_PURGE, &package]].concat()).unwrap();
}

#[test]
fn a_release_appears_only_if_its_packed_program_passes_every_check() {
    let checks = ["scripts/lib/check-dependencies", "scripts/cargo", "tests/upgrade/run"];
    for failing in checks.map(Some).into_iter().chain([None]) {
        let checkout = Checkout::new(&["scripts/release", "scripts/lib/need"]);
        checkout.stub("scripts/lib/install-system-tools", "");
        checkout.stub("bin/git", "");
        checkout.stub("scripts/lib/train", "echo profile-$REMORA_SYMBOLS");
        checkout.stub("scripts/package", PACK_STUB);
        checkout.stub("remora-7.7.7-linux/remora", "echo remora 7.7.7");
        for check in checks {
            let record = "echo \"$0 $(${REMORA_TESTED:-true})\" >> ran";
            checkout.stub(check, if failing == Some(check) { "exit 1" } else { record });
        }
        let release = |tag: &str| {
            checkout.run(&["REMORA=other", "REMORA_TESTED=", tag, "scripts/release", "out"])
        };
        assert!(release("REMORA_TAG=v7.7.6").is_err());
        _ = fs::remove_file(checkout.path("ran"));
        assert_eq!(release("REMORA_TAG=v7.7.7").is_ok(), failing.is_none(), "{failing:?}");
        assert_eq!(checkout.path("out").exists(), failing.is_none(), "{failing:?}");
        if failing.is_none() {
            let ran = fs::read_to_string(checkout.path("ran")).unwrap();
            assert!(ran.contains("cargo remora 7.7.7\ntests/upgrade/run remora 7.7.7"), "{ran}");
        }
    }
}

#[test]
fn the_image_is_built_of_what_cargo_needs() {
    let listed = fs::read_to_string(workspace().join(".dockerignore")).unwrap();
    let sent: Vec<&str> = listed.lines().filter_map(|line| line.strip_prefix('!')).collect();
    let context = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    for name in sent {
        assert!(workspace().join(name).exists(), "{name}: .dockerignore lets in what is not there");
        let mut copy = Command::new("cp");
        copy.current_dir(workspace()).args(["-r", "--parents", name]).arg(context.path());
        let copied = copy.status();
        assert!(copied.unwrap().success(), "{name}");
    }
    let dockerfile = fs::read_to_string(workspace().join("Dockerfile")).unwrap();
    // This holds for every stage: Docker's legacy builder builds all stages above the target.
    for line in dockerfile.lines().filter(|line| !line.contains("--from=")) {
        let Some(copied) = line.strip_prefix("COPY ") else { continue };
        let (sources, _) = copied.rsplit_once(' ').unwrap();
        for source in sources.split(' ').filter(|word| !word.starts_with("--")) {
            assert!(context.path().join(source).exists(), "Dockerfile: {line}: not sent");
        }
    }
    let mut fetch = Command::new(env!("CARGO"));
    // `cargo fetch` reads the manifest as a build does, so all files that it names must exist.
    fetch.current_dir(&context).args(["fetch", "--locked", "--offline", "--target", "host-tuple"]);
    let output = fetch.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
