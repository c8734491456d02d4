//! What Remora asks of Kubernetes' API server, against a mock: Secrets, and the keys for logins.

mod join;
mod sync;

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use jsonwebtoken::jwk::{Jwk, JwkSet};
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use parking_lot::Mutex;
use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::{Value, json};
use tempfile::TempDir;

use remora_testkit::{Agent, AgentSpec, Answer, JoinToken, paths, run, tokens};

const SECRETS: &str = "/api/v1/namespaces/prod/secrets";
const KEYS: &str = "/openid/v1/jwks";
const MANAGEMENT: &str = "0b1d6f1e-52c7-4a0e-9d53-7c1f3a9e8b24";

/// The contents of the mock.
#[derive(Default)]
struct Objects {
    /// The only valid token.
    token: String,
    secrets: BTreeMap<String, Value>,
    /// Secrets that another client creates just before the next request to create one.
    racing: BTreeMap<String, Value>,
    /// `None`: the keys have moved.
    keys: Option<String>,
    paths: Vec<String>,
    /// The statuses of the next responses, last first.
    failures: Vec<u16>,
    /// The last applied object.
    applied: Value,
    slices: sync::Slices,
}

impl Objects {
    fn respond(&mut self, head: &str, body: &[u8]) -> (u16, String) {
        let path = head.split(' ').nth(1).unwrap();
        self.paths.push(path.to_owned());
        if !head.contains(&format!("Bearer {}\r\n", self.token)) {
            return (401, json!({ "message": "Unauthorized" }).to_string());
        }
        if let Some(status) = self.failures.pop() {
            return (status, String::new());
        }
        if ["prod", "v1"].iter().any(|scope| {
            path.contains(&format!("/{scope}/endpointslices?labelSelector=remora.io%2Fservice"))
        }) {
            return self.slices.respond(path);
        }
        if head.starts_with("PATCH /api/v1/namespaces/shop/configmaps/") {
            self.applied = serde_json::from_slice(body).unwrap();
            return (200, String::new());
        }
        if path == KEYS && !head.contains("application/jwk-set+json") {
            return (406, String::new());
        }
        if path == KEYS {
            return self.keys.clone().map_or((307, String::new()), |keys| (200, keys));
        }
        if head.starts_with("POST") && path == SECRETS {
            self.secrets.append(&mut self.racing);
            let secret: Value = serde_json::from_slice(body).unwrap();
            let name = secret["metadata"]["name"].as_str().unwrap().to_owned();
            let status = if self.secrets.contains_key(&name) { 409 } else { 201 };
            return (status, self.secrets.entry(name).or_insert(secret).to_string());
        }
        let name = path.strip_prefix(&format!("{SECRETS}/")).filter(|_| head.starts_with("GET"));
        let secret = name.and_then(|name| self.secrets.get(name));
        secret.map_or((404, String::new()), |secret| (200, secret.to_string()))
    }
}

/// A mock API server, and the service account of a pod that uses it.
struct Mock {
    objects: Arc<Mutex<Objects>>,
    account: TempDir,
    port: u16,
}

impl Mock {
    fn start() -> Mock {
        let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let key = PrivateKeyDer::try_from(identity.signing_key.serialize_der()).unwrap();
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let tls =
            ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let tls = tls.unwrap().with_no_client_auth();
        let tls = Arc::new(tls.with_single_cert(vec![identity.cert.der().clone()], key).unwrap());
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let mock = Mock { objects: Arc::default(), account: tempfile::tempdir().unwrap(), port };
        fs::write(mock.account.path().join("ca.crt"), identity.cert.pem()).unwrap();
        fs::write(mock.account.path().join("namespace"), "prod").unwrap();
        mock.rotate_token("first");
        let objects = mock.objects.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                // The client reports a failed exchange.
                let _ = serve(stream, tls.clone(), &objects);
            }
        });
        mock
    }

    fn rotate_token(&self, token: &str) {
        fs::write(self.account.path().join("token"), format!("{token}\n")).unwrap();
        self.objects.lock().token = token.to_owned();
    }

    fn environment(&self) -> [String; 3] {
        [
            "KUBERNETES_SERVICE_HOST=127.0.0.1".to_owned(),
            format!("KUBERNETES_SERVICE_PORT={}", self.port),
            format!("REMORA_SERVICE_ACCOUNT_DIR={}", self.account.path().display()),
        ]
    }

    fn create_secrets(&self, args: &str) -> Result<String, String> {
        let environment = self.environment();
        let mut all: Vec<&str> = environment.iter().map(String::as_str).collect();
        all.extend([paths::program(), "kubernetes", "secrets"]);
        all.extend(args.split(' '));
        run("env", &all)
    }

    fn value(&self, name: &str, key: &str) -> String {
        let objects = self.objects.lock();
        let encoded = objects.secrets[name]["data"][key].as_str().unwrap();
        String::from_utf8(BASE64.decode(encoded).unwrap()).unwrap()
    }
}

fn serve(stream: TcpStream, tls: Arc<ServerConfig>, objects: &Mutex<Objects>) -> io::Result<()> {
    let mut stream = BufReader::new(StreamOwned::new(ServerConnection::new(tls).unwrap(), stream));
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if stream.read_line(&mut head)? == 0 {
            return Ok(());
        }
    }
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
    stream.read_exact(&mut body)?;
    let (status, body) = objects.lock().respond(&head, &body);
    if status == sync::SILENT {
        stream.get_mut().write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
        return stream.read_line(&mut head).map(drop);
    }
    let head = format!("HTTP/1.1 {status} -\r\nLocation: /moved\r\nContent-Length: {}", body.len());
    stream.get_mut().write_all(format!("{head}\r\n\r\n{body}").as_bytes())?;
    stream.get_mut().flush()
}

fn token_secret(name: &str, token: &JoinToken) -> BTreeMap<String, Value> {
    let value = BASE64.encode(format!("{}\n", token.as_str()));
    [(name.to_owned(), json!({ "data": { "token": value } }))].into()
}

#[test]
fn missing_secrets_are_created_and_existing_ones_never_change() {
    let mock = Mock::start();
    let args = "--server s --edge e --management m --root-password r --label app=a=b";
    let output = mock.create_secrets(args).unwrap();
    assert_eq!(output, "secret/s created\nsecret/e created\nsecret/m created\nsecret/r created\n");
    // A new cluster admits an edge only with the token that is derived from its server's.
    let token = JoinToken::parse(&mock.value("s", "token"));
    let server = Agent::start(AgentSpec { token, ..AgentSpec::server("server") });
    let token = JoinToken::parse(&mock.value("e", "token"));
    assert!(token.as_str().starts_with("rmr1-edge-"), "{token:?}");
    Agent::start(AgentSpec { token, ..AgentSpec::edge("edge", vec![server.spec.loopback.peer()]) });
    assert!(uuid::Uuid::try_parse(&mock.value("m", "token")).is_ok());
    assert_eq!(mock.value("r", "password").len(), 32);
    let created = mock.objects.lock().secrets.clone();
    assert_eq!(created["r"]["metadata"]["labels"], json!({ "app": "a=b" }));
    mock.objects.lock().secrets.remove("e");
    let output = mock.create_secrets(args).unwrap();
    assert_eq!(output, "secret/s exists\nsecret/e created\nsecret/m exists\nsecret/r exists\n");
    assert_eq!(mock.objects.lock().secrets, created);
}

#[test]
fn the_secrets_job_outlasts_an_overloaded_api_server_and_publishes_the_root() {
    let mock = Mock::start();
    mock.objects.lock().failures = vec![500, 404, 404, 503, 429];
    mock.create_secrets("--server s --edge e --root shop/root").unwrap();
    let server = JoinToken::parse(&mock.value("s", "token"));
    assert_eq!(mock.objects.lock().applied["data"], json!({ "root": server.digest().to_string() }));
    let error = mock.create_secrets("--server s --edge e --root gone/root").unwrap_err();
    assert!(error.contains("in the namespace gone"), "{error}");
}

#[test]
fn the_edge_token_follows_a_server_secret_that_another_client_created_first() {
    let mock = Mock::start();
    mock.objects.lock().racing = token_secret("s", &tokens().server);
    mock.create_secrets("--server s --edge e").unwrap();
    assert_eq!(mock.value("e", "token"), tokens().edge.as_str());
}

#[test]
fn no_secret_is_created_that_would_not_work() {
    let mock = Mock::start();
    let existing = token_secret("edge", &tokens().edge);
    mock.objects.lock().secrets = existing.clone();
    for (args, expected) in [
        ("--server s --edge edge", "the Secret edge exists, but s does not"),
        ("--server edge --edge e", "cannot derive e from the Secret edge"),
        ("--server s --edge s", "the Secret s is specified twice"),
        ("--server ../s --edge e", "lower-case letters"),
    ] {
        let error = mock.create_secrets(args).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    mock.objects.lock().token = "another".to_owned();
    let error = mock.create_secrets("--server s --edge e").unwrap_err();
    assert!(error.contains("cannot get the Secret e") && error.contains("401"), "{error}");
    assert_eq!(mock.objects.lock().secrets, existing);
}

/// Starts a server in the mock's pod, with the auth method and rule of docs/guides/kubernetes.md.
fn start_server(mock: &Mock, use_service_account: bool) -> Agent {
    let file = mock.account.path().join("management");
    fs::write(&file, MANAGEMENT).unwrap();
    let before = format!("export {}", mock.environment().join(" "));
    let spec = AgentSpec { before, in_memory: true, ..AgentSpec::server("server") };
    let server = Agent::start(spec.with(&format!(
        "acl: {{ enabled: true, management_token_file: {file:?}, \
         use_service_account: {use_service_account} }}"
    )));
    let config = json!({
        "JWKSURL": "https://kubernetes.default.svc/openid/v1/jwks",
        "JWKSUseServiceAccount": true,
        "BoundAudiences": ["remora"],
        "ClaimMappings": {
            "/kubernetes.io/namespace": "namespace",
            "/kubernetes.io/serviceaccount/name": "name",
        },
    });
    let method =
        json!({ "Name": "kubernetes", "Type": "jwt", "MaxTokenTTL": "1h", "Config": config });
    let rule = json!({
        "AuthMethod": "kubernetes",
        "Selector": "value.namespace == \"default\"",
        "BindType": "service",
        "BindName": "${value.name}",
    });
    for (path, body) in [("/v1/acl/auth-method", method), ("/v1/acl/binding-rule", rule)] {
        let answer = server.client().with_token(MANAGEMENT).put(path, body.to_string()).unwrap();
        assert_eq!(answer.status, 200, "{}", answer.text());
    }
    server
}

fn signing_key() -> EncodingKey {
    EncodingKey::from_ec_der(
        &rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_der(),
    )
}

fn publish(mock: &Mock, key: &EncodingKey) {
    let keys = vec![Jwk::from_encoding_key(key, Algorithm::ES256).unwrap()];
    mock.objects.lock().keys = Some(serde_json::to_string(&JwkSet { keys }).unwrap());
}

fn log_in(server: &Agent, key: &EncodingKey, namespace: &str) -> Answer {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let account = json!({ "namespace": namespace, "serviceaccount": { "name": "web" } });
    let claims =
        json!({ "aud": ["remora"], "iat": now, "exp": now + 600, "kubernetes.io": account });
    let jwt = jsonwebtoken::encode(&Header::new(Algorithm::ES256), &claims, key).unwrap();
    let body = json!({ "AuthMethod": "kubernetes", "BearerToken": jwt });
    server.client().post("/v1/acl/login", body.to_string()).unwrap()
}

#[test]
fn service_accounts_log_in_also_after_the_pods_token_and_the_keys_have_changed() {
    let mock = Mock::start();
    let server = start_server(&mock, true);
    for token in ["second", "third"] {
        let key = signing_key();
        publish(&mock, &key);
        mock.rotate_token(token);
        let answer = log_in(&server, &key, "default");
        assert_eq!(answer.status, 200, "{}", answer.text());
        assert_eq!(answer.json()["ServiceIdentities"][0]["ServiceName"], "web");
        assert_eq!(log_in(&server, &key, "other").status, 403);
    }
}

#[test]
fn the_pods_token_needs_the_servers_consent_and_follows_no_redirect() {
    for (is_allowed, expected, paths) in
        [(false, "needs acl.use_service_account", vec![]), (true, "returned 307", vec![KEYS])]
    {
        let mock = Mock::start();
        let error = log_in(&start_server(&mock, is_allowed), &signing_key(), "default").text();
        assert!(error.contains(expected), "{error}");
        assert_eq!(mock.objects.lock().paths, paths);
    }
}

#[test]
#[ignore = "needs curl"]
fn a_metrics_listener_serves_probes_and_nothing_else() {
    let mut spec = AgentSpec::server("one");
    let ip = spec.loopback.0;
    spec.http = format!("listen: ['{ip}:8500'], metrics_listen: ['{ip}:2381']");
    let _agent = Agent::start(spec);
    let get = |path| run("curl", &["-fsSL", "--path-as-is", &format!("http://{ip}:2381/{path}")]);
    for path in ["livez", "readyz", "health?exclude=NOSPACE&serializable=true", "metrics"] {
        get(path).unwrap();
    }
    for path in ["status", "v1/agent/self", "livez/../status", "version", "ui/"] {
        assert!(get(path).unwrap_err().contains("404"), "{path}");
    }
}
