//! JWT logins through an edge, as Nomad's jobs use them. The issuer publishes its keys over HTTP.

use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jsonwebtoken::jwk::{Jwk, JwkSet};
use jsonwebtoken::{Algorithm, EncodingKey, Header, encode};
use serde_json::{Value, json};

use remora_testkit::{Agent, AgentSpec, Answer, App, Client, Process, eventually};

const TIMEOUT: Duration = Duration::from_secs(60);

/// An issuer of JWTs, with the key that signs them.
struct Issuer(EncodingKey);

impl Issuer {
    fn new() -> Issuer {
        Issuer(EncodingKey::from_ec_der(
            &rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_der(),
        ))
    }

    fn keys(&self) -> String {
        let keys = vec![Jwk::from_encoding_key(&self.0, Algorithm::ES256).unwrap()];
        serde_json::to_string(&JwkSet { keys }).unwrap()
    }

    fn sign(&self, claims: &Value) -> String {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
        let mut all = json!({ "aud": "consul.io", "iat": now, "exp": now + 600 });
        all.as_object_mut().unwrap().extend(claims.as_object().unwrap().clone());
        encode(&Header::new(Algorithm::ES256), &all, &self.0).unwrap()
    }
}

fn login(client: &Client, jwt: &str) -> Answer {
    let body = json!({ "AuthMethod": "nomad-workloads", "BearerToken": jwt });
    client.post("/v1/acl/login", body.to_string()).unwrap()
}

fn ok_json(answer: &Answer) -> Value {
    assert_eq!(answer.status, 200, "{}", answer.text());
    answer.json()
}

/// Configures the cluster as `nomad setup consul` does.
fn set_up(client: &Client, keys: &str) {
    let put = |path: &str, body: Value| ok_json(&client.put(path, body.to_string()).unwrap());
    put(
        "/v1/acl/policy",
        json!({ "Name": "nomad-tasks", "Rules": r#"key_prefix "" { policy = "read" }"# }),
    );
    put(
        "/v1/acl/role",
        json!({ "Name": "nomad-tasks-default", "Policies": [{ "Name": "nomad-tasks" }] }),
    );
    let mapped = ["nomad_namespace", "nomad_job_id", "nomad_task", "nomad_service"];
    let mapped: Value = mapped
        .iter()
        .map(|name| ((*name).to_owned(), json!(name)))
        .collect::<serde_json::Map<_, _>>()
        .into();
    let config = json!({
        "JWKSURL": keys, "JWTSupportedAlgs": ["ES256"], "BoundAudiences": ["consul.io"],
        "ClaimMappings": mapped,
    });
    let method = json!({ "Name": "nomad-workloads", "Type": "jwt", "TokenLocality": "local", "Config": config });
    put("/v1/acl/auth-method", method);
    let rule = |kind: &str, name: &str, selector: &str| json!({ "AuthMethod": "nomad-workloads", "BindType": kind, "BindName": name, "Selector": selector });
    let service = r#""nomad_service" in value"#;
    put("/v1/acl/binding-rule", rule("service", "${value.nomad_service}", service));
    let task = r#""nomad_service" not in value"#;
    put("/v1/acl/binding-rule", rule("role", "nomad-tasks-${value.nomad_namespace}", task));
}

#[test]
fn jobs_log_in_by_their_own_identity_through_any_agent() {
    let server = Agent::start(AgentSpec::server("server").with("acl: { enabled: true }"));
    let edge = Agent::start(AgentSpec::edge("edge", vec![server.spec.loopback.peer()]));
    let first = ok_json(&server.client().put("/v1/acl/bootstrap", "").unwrap());
    let management = server.client().with_token(first["SecretID"].as_str().unwrap());
    let (old, new) = (Issuer::new(), Issuer::new());
    let loopback = server.spec.loopback.0;
    set_up(&management, &format!("http://{loopback}:4646/who"));
    ok_json(&management.put("/v1/kv/app/b", "kept").unwrap());
    let task = json!({ "nomad_namespace": "default", "nomad_job_id": "app" });

    // The issuer isn't running yet.
    let answer = login(&edge.client(), &old.sign(&task));
    assert_eq!(answer.status, 500);
    assert!(answer.text().contains("cannot be fetched: connection refused"), "{}", answer.text());
    let mut issuer = App::start(&old.keys(), loopback, 4646);
    let token = ok_json(&login(&edge.client(), &old.sign(&task)));
    assert_eq!(token["Roles"][0]["Name"], "nomad-tasks-default");
    // The token is valid immediately at the agent that handled the login.
    let job = edge.client().with_token(token["SecretID"].as_str().unwrap());
    assert_eq!(job.get("/v1/kv/app/b?raw").unwrap().text(), "kept");
    assert_eq!(job.put("/v1/kv/app/b", "other").unwrap().status, 403);
    let service = ok_json(&login(&edge.client(), &old.sign(&json!({ "nomad_service": "web" }))));
    assert_eq!(service["ServiceIdentities"][0]["ServiceName"], "web");

    // A JWT with an unknown signature is rejected, until the issuer publishes the new key.
    assert_eq!(login(&edge.client(), &new.sign(&task)).status, 500);
    issuer.kill();
    let _issuer = App::start(&new.keys(), loopback, 4646);
    ok_json(&login(&edge.client(), &new.sign(&task)));

    assert_eq!(job.post("/v1/acl/logout", "").unwrap().status, 200);
    eventually("the token has ended", TIMEOUT, || match job.get("/v1/kv/app/b").unwrap().status {
        403 => Ok(()),
        status => Err(status.to_string()),
    });
}

/// Serves redirects to plain HTTP over TLS. Arguments: address, file with key and certificate.
const REDIRECTING_ISSUER: &str = "
import http.server, ssl, sys
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(302)
        self.send_header('Location', f'http://{sys.argv[1]}:4647/keys')
        self.end_headers()
server = http.server.HTTPServer((sys.argv[1], 4646), Handler)
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(sys.argv[2])
server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()
";

#[test]
fn keys_are_not_fetched_without_tls_after_a_redirect_and_the_error_has_no_secret() {
    let server = Agent::start(AgentSpec::server("server").with("acl: { enabled: true }"));
    let first = ok_json(&server.client().put("/v1/acl/bootstrap", "").unwrap());
    let management = server.client().with_token(first["SecretID"].as_str().unwrap());
    let ip = server.spec.loopback.0.to_string();
    let identity = rcgen::generate_simple_self_signed([ip.clone()]).unwrap();
    let pem = server.path("issuer.pem");
    std::fs::write(&pem, identity.signing_key.serialize_pem() + &identity.cert.pem()).unwrap();
    let mut python = Command::new("python3");
    python.args(["-c", REDIRECTING_ISSUER, &ip]).arg(pem).stderr(Stdio::null());
    let _issuer = Process::spawn(&mut python);
    eventually("the issuer listens", TIMEOUT, || {
        TcpStream::connect((&*ip, 4646)).map_err(|error| error.to_string())
    });
    let config = json!({
        "JWKSURL": format!("https://{ip}:4646/keys?api_key=hidden"),
        "JWKSCACert": identity.cert.pem(),
        "BoundAudiences": ["consul.io"],
    });
    let method = json!({ "Name": "nomad-workloads", "Type": "jwt", "Config": config });
    ok_json(&management.put("/v1/acl/auth-method", method.to_string()).unwrap());
    let error = login(&server.client(), &Issuer::new().sign(&json!({}))).text();
    assert!(error.contains("redirects to a URL without TLS"), "{error}");
    assert!(!error.contains("hidden") && !server.log().contains("hidden"), "{error}");
}
