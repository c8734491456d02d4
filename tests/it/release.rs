//! The released artifacts: the program, the Debian package, and the build context of the image.

use std::fs;
use std::process::Command;

use serde_json::Value;

use remora_testkit::paths::workspace;
use remora_testkit::{paths, run};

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
#[ignore = "needs root and dpkg"]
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
