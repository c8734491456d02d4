//! `remora etcd`, started as etcd is, with etcd's own client.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;

use remora_testkit::paths::program;
use remora_testkit::{Client, Loopback, Process, eventually, run};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The files and addresses of one member. Its program is called `etcd`.
struct Member {
    name: &'static str,
    dir: TempDir,
    address: Loopback,
}

impl Member {
    fn new(name: &'static str) -> Member {
        let dir = tempfile::tempdir().unwrap();
        symlink(program(), dir.path().join("etcd")).unwrap();
        Member { name, dir, address: Loopback::new() }
    }

    fn peer_url(&self) -> String {
        format!("http://{}", self.address.peer())
    }

    fn command(&self) -> Command {
        let mut command = Command::new(self.dir.path().join("etcd"));
        command.current_dir(&self.dir).env("ETCD_NAME", self.name);
        command.env("ETCD_PORT", "tcp://192.0.2.1:2379");
        command.env("ETCD_LISTEN_CLIENT_URLS", format!("http://{}", self.address.http()));
        command.args(["-listen-peer-urls", &self.peer_url()]);
        command
    }

    fn etcdctl(&self, line: &str) -> Result<String, String> {
        let line = format!("--command-timeout=20s --endpoints={} {line}", self.address.http());
        run("etcdctl", &line.split(' ').collect::<Vec<_>>())
    }

    fn wait_for(&self, line: &str, expected: &str) {
        eventually(line, TIMEOUT, || match self.etcdctl(line)? {
            output if output.contains(expected) => Ok(()),
            output => Err(output),
        });
    }
}

/// Returns the message of a command that exits with a usage error.
fn refusal(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
#[ignore = "needs etcdctl"]
fn members_form_a_cluster_and_are_added_promoted_and_moved() {
    let members = ["a", "b", "c"].map(Member::new);
    let initial = members.each_ref().map(|member| format!("{}={}", member.name, member.peer_url()));
    let initial = format!("--initial-cluster={}", initial.join(","));
    assert!(refusal(members[0].command().arg(&initial)).contains("remora join-token --offline"));
    let tokens = run(program(), &["join-token", "--offline"]).unwrap();
    let token = tokens.lines().next().unwrap();
    let _servers = members.each_ref().map(|member| {
        Process::spawn(member.command().arg(&initial).env("REMORA_JOIN_TOKEN", token))
    });
    let [first, _, third] = &members;
    first.wait_for("put key value", "OK");
    third.wait_for("get key", "value");

    let mut new = Member::new("d");
    let added = first.etcdctl(&format!("member add d --learner --peer-urls={}", new.peer_url()));
    let added = added.unwrap();
    let id = added.split_whitespace().nth(1).unwrap();
    let variables = added.lines().filter_map(|line| line.split_once('='));
    let variables: Vec<_> = variables.map(|(name, text)| (name, text.trim_matches('"'))).collect();
    let promote = format!("member promote {id}");
    assert!(first.etcdctl(&promote).unwrap_err().contains("in sync with leader"));
    assert!(refusal(new.command().envs(variables.clone())).contains("join-token --role server"));
    let server = Process::spawn(new.command().envs(variables).env("REMORA_JOIN_TOKEN", token));
    third.wait_for(&promote, "promoted");
    first.wait_for("member list", &format!("{}, false", new.address.http()));

    new.address = Loopback::new();
    first.etcdctl(&format!("member update {id} --peer-urls={}", new.peer_url())).unwrap();
    drop(server);
    let _server = Process::spawn(new.command().arg("--initial-cluster-state=existing"));
    first.wait_for("member list", &new.address.peer());
    new.wait_for("get key", "value");
}

#[test]
#[ignore = "needs etcdctl"]
fn a_root_password_protects_everything_that_is_served() {
    let member = Member::new("a");
    let version = member.command().arg("--version").output().unwrap();
    assert!(version.stdout.starts_with(b"etcd Version: 3."), "{version:?}");
    let etcd_data = member.dir.path().join("a.etcd/member");
    fs::create_dir_all(&etcd_data).unwrap();
    assert!(refusal(&mut member.command()).contains("remora snapshot restore"));
    fs::remove_dir(etcd_data).unwrap();

    let _server = Process::spawn(member.command().env("ETCD_ROOT_PASSWORD", "secret"));
    member.wait_for("--user=root:secret put key value", "OK");
    assert!(member.etcdctl("get key").unwrap_err().contains("user name is empty"));
    let client = Client::new(&member.address.http());
    assert_eq!(client.put("/v1/agent/service/register", r#"{"Name":"a"}"#).unwrap().status, 403);
}

#[test]
#[ignore = "needs etcdctl"]
fn a_certificate_is_a_login_only_with_client_cert_auth() {
    let member = Member::new("a");
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new([member.address.0.to_string()]).unwrap();
    params.distinguished_name.push(rcgen::DnType::CommonName, "root");
    let [cert_file, key_file] = ["cert", "key"].map(|name| member.dir.path().join(name));
    fs::write(&cert_file, params.self_signed(&key).unwrap().pem()).unwrap();
    fs::write(&key_file, key.serialize_pem()).unwrap();
    fs::set_permissions(&key_file, fs::Permissions::from_mode(0o600)).unwrap();
    let start = |login: &str| {
        let mut command = member.command();
        command.arg(format!("--listen-client-urls=https://{}", member.address.http()));
        command.args(["--cert-file=cert", "--key-file=key", "--trusted-ca-file=cert", login]);
        Process::spawn(command.env("ETCD_ROOT_PASSWORD", "secret"))
    };
    let tls = format!("--cacert={0} --cert={0} --key={1}", cert_file.display(), key_file.display());

    let server = start("--client-cert-auth");
    member.wait_for(&format!("{tls} put key value"), "OK");
    drop(server);
    let _server = start("--client-cert-auth=false");
    member.wait_for(&format!("{tls} --user=root:secret get key"), "value");
    assert!(member.etcdctl(&format!("{tls} get key")).unwrap_err().contains("user name is empty"));
}
