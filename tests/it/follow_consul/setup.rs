//! Consul agents with TLS and default-deny ACLs, a Remora server, and the import between them.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use jsonwebtoken::{Algorithm, EncodingKey, Header};
use serde_json::{Value, json};
use tempfile::TempDir;

use remora_testkit::{
    Agent, AgentSpec, Client, Loopback, Process, eventually, paths, run, wait_until,
};

pub const TIMEOUT: Duration = Duration::from_secs(60);
/// The management token of Consul, and of Remora once it is imported.
pub const TOKEN: &str = "11111111-2222-3333-4444-555555555555";
const REMORA_TOKEN: &str = "99999999-2222-3333-4444-555555555555";

pub struct Setup {
    pub dir: TempDir,
    pub address: Loopback,
    pub server: Agent,
    pub consul: Client,
    pub remora: Client,
    pub consul_has_acls: bool,
}

pub fn put(client: &Client, path: &str, body: impl ToString) -> Value {
    let answer = client.put(path, body.to_string()).unwrap();
    assert_eq!(answer.status, 200, "{path}: {}", answer.text());
    serde_json::from_str(&answer.text()).unwrap_or_default()
}

pub fn value(client: &Client, key: &str) -> Option<String> {
    let answer = client.get(&format!("/v1/kv/{key}?raw")).unwrap();
    assert!(matches!(answer.status, 200 | 404), "{}", answer.text());
    (answer.status == 200).then(|| answer.text())
}

pub fn passing(client: &Client, service: &str) -> usize {
    let instances = client.get(&format!("/v1/health/service/{service}?passing")).unwrap().json();
    instances.as_array().unwrap().len()
}

/// Creates an auth method with one binding rule, and returns the body of a valid login.
pub fn add_auth_method(client: &Client, bind_type: &str, bind_name: &str) -> String {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let config =
        json!({ "JWTValidationPubKeys": [key.public_key_pem()], "JWTSupportedAlgs": ["ES256"] });
    put(client, "/v1/acl/auth-method", json!({ "Name": "tasks", "Type": "jwt", "Config": config }));
    let rule = json!({ "AuthMethod": "tasks", "BindType": bind_type, "BindName": bind_name });
    put(client, "/v1/acl/binding-rule", rule);
    let now = jsonwebtoken::get_current_timestamp();
    let claims = json!({ "iat": now, "nbf": now, "exp": now + 3600 });
    let key = EncodingKey::from_ec_der(&key.serialize_der());
    let jwt = jsonwebtoken::encode(&Header::new(Algorithm::ES256), &claims, &key).unwrap();
    json!({ "AuthMethod": "tasks", "BearerToken": jwt }).to_string()
}

fn consul_program() -> PathBuf {
    paths::workspace().join("target/peers/consul")
}

impl Setup {
    /// Starts Remora.
    pub fn new() -> Setup {
        assert!(
            consul_program().exists(),
            "{:?}: scripts/test-system installs it",
            consul_program()
        );
        let dir = tempfile::tempdir().unwrap();
        let address = Loopback::new();
        let ip = format!("-additional-ipaddress={}", address.0);
        for args in [&["ca", "create"][..], &["cert", "create", "-server", &ip]] {
            let mut command = Command::new(consul_program());
            assert!(
                command.arg("tls").args(args).current_dir(&dir).output().unwrap().status.success()
            );
        }
        let acl = "acl: { enabled: true, default_policy: deny }";
        let server = Agent::start(AgentSpec::server("server").with(acl));
        put(&server.client(), "/v1/acl/bootstrap", json!({ "BootstrapSecret": REMORA_TOKEN }));
        let remora = server.client().with_token(REMORA_TOKEN);
        let consul = Client::new(&address.http()).with_token(TOKEN);
        Setup { dir, address, server, consul, remora, consul_has_acls: true }
    }

    /// Starts Consul's server, without any data.
    pub fn start_consul(&self) -> Process {
        let process = self.start_agent("consul", self.address, &["-dev"]);
        wait_until("Consul has registered itself", || {
            let nodes = self.consul.get("/v1/health/service/consul");
            nodes.is_ok_and(|nodes| nodes.status == 200 && nodes.text().contains("serfHealth"))
        });
        process
    }

    pub fn start_agent(&self, name: &str, address: Loopback, args: &[&str]) -> Process {
        let config = json!({
            "node_name": name, "bind_addr": address.0, "client_addr": address.0,
            "ports": { "https": 8501 }, "disable_update_check": true, "disable_host_node_id": true,
            "ca_file": "consul-agent-ca.pem", "verify_incoming_https": true,
            "cert_file": "dc1-server-consul-0.pem", "key_file": "dc1-server-consul-0-key.pem",
            "acl": {
                "enabled": self.consul_has_acls, "default_policy": "deny", "enable_key_list_policy": true,
                "tokens": { "master": TOKEN, "agent": TOKEN },
            },
        });
        let file = self.dir.path().join(format!("{name}.json"));
        fs::write(&file, config.to_string()).unwrap();
        let mut command = Command::new(consul_program());
        command.arg("agent").arg("-config-file").arg(&file).args(args).current_dir(&self.dir);
        Process::spawn(command.stdout(File::create(file.with_extension("log")).unwrap()))
    }

    /// Creates a policy in Consul, and returns its id.
    pub fn create_policy(&self, name: &str, rules: &str) -> String {
        let policy = put(&self.consul, "/v1/acl/policy", json!({ "Name": name, "Rules": rules }));
        policy["ID"].as_str().unwrap().to_owned()
    }

    pub fn import(&self, token: &str, args: &[&str]) -> Import {
        self.import_from(&format!("https://{}:8501", self.address.0), token, args)
    }

    pub fn import_from(&self, url: &str, token: &str, args: &[&str]) -> Import {
        let log = self.dir.path().join("import.log");
        let output = File::create(&log).unwrap();
        let mut command = Command::new(paths::program());
        command.args(["import", "consul", "--from", url]);
        command.args(args).current_dir(&self.dir).envs([
            ("CONSUL_HTTP_TOKEN", token),
            ("CONSUL_CACERT", "consul-agent-ca.pem"),
            ("CONSUL_CLIENT_CERT", "dc1-server-consul-0.pem"),
            ("CONSUL_CLIENT_KEY", "dc1-server-consul-0-key.pem"),
            ("REMORA_HTTP_ADDR", self.server.spec.loopback.http().as_str()),
            ("REMORA_TOKEN", REMORA_TOKEN),
        ]);
        command.stderr(output.try_clone().unwrap()).stdout(output);
        Import { process: Process::spawn(&mut command), log }
    }

    pub fn follow(&self, token: &str) -> Import {
        let mut args = vec!["--follow", "--accept=sessions", "--accept=mesh"];
        args.extend((!self.consul_has_acls).then_some("--accept=access"));
        let import = self.import(token, &args);
        import.wait_for("following Consul");
        import
    }
}

pub struct Import {
    process: Process,
    log: PathBuf,
}

impl Import {
    pub fn wait_for(&self, text: &str) {
        eventually(text, TIMEOUT, || {
            let log = fs::read_to_string(&self.log).unwrap();
            if log.contains(text) { Ok(()) } else { Err(log) }
        });
    }

    /// Waits for the end, and returns the output: as an error if the command failed.
    pub fn finish(mut self) -> Result<String, String> {
        let status = self.process.wait().unwrap();
        let log = fs::read_to_string(&self.log).unwrap();
        if status.success() { Ok(log) } else { Err(log) }
    }

    pub fn stop(self) -> Result<String, String> {
        run("sh", &["-c", &format!("kill {}", self.process.id())]).unwrap();
        self.finish()
    }
}
