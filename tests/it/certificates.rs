//! Certificates that are created with openssl, and certificate revocation lists.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use remora_testkit::{Agent, AgentSpec, Process, eventually, paths, run};

/// Time for the agent to check the files several times, on a loaded machine.
const RELOAD: Duration = Duration::from_secs(60);

/// An agent whose certificate is also the authority of its clients, with the directory of the
/// certificates and the agent's HTTPS URL.
struct TlsFixture {
    dir: tempfile::TempDir,
    agent: Agent,
    https: String,
}

impl TlsFixture {
    /// Starts the agent. The script `make` creates `all.crt` and `all.key` for the address `$ip`.
    fn new(name: &str, make: &str, more: &str) -> TlsFixture {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let mut spec = AgentSpec::server(name);
        let (ip, at) = (spec.loopback.0, dir.path().display());
        run("sh", &["-ec", &format!("cd {at}; ip={ip}; {make}")]).unwrap();
        let key = fs::Permissions::from_mode(0o600);
        fs::set_permissions(dir.path().join("all.key"), key).unwrap();
        let files = format!("cert: {at}/all.crt, key: {at}/all.key, client_ca: {at}/all.crt");
        let tls = format!("tls: {{ {files}{} }}", more.replace("$dir", &at.to_string()));
        spec.http = format!("listen: [\"{ip}:8500\", \"https://{ip}:8501\"], {tls}");
        let https = format!("https://{ip}:8501");
        TlsFixture { agent: Agent::start(spec), dir, https }
    }

    fn file(&self, name: &str) -> String {
        self.dir.path().join(name).to_str().unwrap().to_owned()
    }

    /// Sends a request with curl and the client certificate `NAME.crt`.
    fn curl(&self, name: &str) -> Result<String, String> {
        let (ca, url) = (self.file("all.crt"), format!("{}/v1/status/leader", self.https));
        let (cert, key) = (self.file(&format!("{name}.crt")), self.file(&format!("{name}.key")));
        let tls_args = ["--cacert", &ca, "--cert", &cert, "--key", &key];
        run("curl", &[&["-sS", "--max-time", "20"], &tls_args[..], &[&url]].concat())
    }
}

#[test]
#[ignore = "needs curl and OpenSSL"]
fn one_self_signed_certificate_works_for_server_client_and_ca() {
    let request = "openssl req -newkey rsa:2048 -nodes -keyout all.key -subj /CN=$ip";
    let itself = format!("{request} -x509 -out all.crt -addext subjectAltName=IP:$ip");
    for (name, make) in [
        ("authority", itself.clone()),
        ("policies", format!("{itself} -addext certificatePolicies=critical,1.2.3.4")),
        // A certificate without extensions has X.509 version 1.
        (
            "old",
            format!(
                "{request} -out all.csr; \
                 openssl x509 -req -in all.csr -signkey all.key -out all.crt"
            ),
        ),
    ] {
        let fixture = TlsFixture::new(name, &make, "");
        let output = fixture.curl("all");
        assert!(output.as_ref().is_ok_and(|output| output.contains(":8300")), "{name}: {output:?}");
        let (cert, key) = (fixture.file("all.crt"), fixture.file("all.key"));
        let files = ["--ca-file", &cert, "--cert-file", &cert, "--key-file", &key];
        let args = [&["members", "--http-addr", &fixture.https], &files[..]].concat();
        let output = run(paths::program(), &args);
        assert!(output.as_ref().is_ok_and(|output| output.contains(name)), "{name}: {output:?}");
    }
}

/// A check without verification accepts even a certificate that webpki can't parse: one of X.509
/// version 1.
#[test]
#[ignore = "needs OpenSSL"]
fn a_check_without_verification_takes_any_certificate() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let agent = Agent::start(AgentSpec::server("unverified"));
    let ip = agent.spec.loopback.0;
    let script = format!(
        "cd {dir}; openssl req -newkey rsa:1024 -nodes -keyout k -subj /CN=x -out r 2>&1; \
         openssl x509 -req -in r -signkey k -out c 2>&1; \
         exec openssl s_server -accept {ip}:8443 -cert c -key k -www -cipher ALL:@SECLEVEL=0",
        dir = dir.path().display()
    );
    let _app = Process::spawn(std::process::Command::new("sh").args(["-ec", &script]));
    let check = format!(
        r#"{{"Name":"old","HTTP":"https://{ip}:8443/","TLSSkipVerify":true,"Interval":"1s"}}"#
    );
    let client = agent.client();
    assert_eq!(client.put("/v1/agent/check/register", check).unwrap().status, 200);
    let passes = || {
        let checks = client.get("/v1/agent/checks")?.json();
        let check = &checks["old"];
        if check["Status"] == "passing" { Ok(()) } else { Err(check.to_string()) }
    };
    eventually("the check passes", RELOAD, passes);
}

#[test]
#[ignore = "needs curl and OpenSSL"]
fn a_client_is_rejected_once_its_certificate_is_revoked() {
    // An authority as in openssl's manual. `openssl ca` records the issued certificates in `index`.
    let make = "openssl req -x509 -newkey rsa:2048 -nodes -keyout all.key -subj /CN=$ip \
                    -addext subjectAltName=IP:$ip -out all.crt; \
                touch index; echo 01 > serial; mkdir certs; \
                printf '[ca]\\ndefault_ca=x\\n[x]\\ndatabase=index\\nserial=serial\\n\
                    new_certs_dir=certs\\ndefault_md=sha256\\npolicy=p\\ndefault_days=30\\n\
                    default_crl_days=30\\n[p]\\ncommonName=supplied\\n' > ca.cnf; \
                ca='openssl ca -config ca.cnf -cert all.crt -keyfile all.key -batch'; \
                openssl req -newkey rsa:2048 -nodes -keyout ann.key -subj /CN=ann -out ann.csr; \
                $ca -in ann.csr -out ann.crt; $ca -gencrl -out crl";
    let fixture = TlsFixture::new("revoking", make, ", client_crl: $dir/crl");
    fixture.curl("ann").unwrap();
    // Resumes the session of the previous call with this version of TLS, if there is one.
    let is_served = |version: &str| {
        let script = format!(
            "cd {dir}; if [ -s {version} ]; then resume='-sess_in {version}'; fi; \
             printf 'GET /livez HTTP/1.0\\r\\n\\r\\n' | openssl s_client -ign_eof -{version} \
             -connect {address} -cert ann.crt -key ann.key -sess_out {version} $resume",
            dir = fixture.dir.path().display(),
            address = fixture.https.trim_start_matches("https://"),
        );
        run("sh", &["-c", &script]).unwrap_or_else(|output| output).contains(" 200 OK")
    };
    assert!(is_served("tls1_2") && is_served("tls1_3"));
    let revoke = "ca='openssl ca -config ca.cnf -cert all.crt -keyfile all.key'; \
                  $ca -revoke ann.crt; $ca -gencrl -out next; mv next crl";
    run("sh", &["-ec", &format!("cd {}; {revoke}", fixture.dir.path().display())]).unwrap();
    eventually("ann is refused", RELOAD, || match fixture.curl("ann") {
        Err(output) if output.contains("revoked") => Ok(()),
        other => Err(format!("{other:?}")),
    });
    assert!(!is_served("tls1_2") && !is_served("tls1_3"), "a resumed session is served");
    fixture.curl("all").unwrap();
    assert!(!fixture.agent.log().contains("the last good files stay in use"));
}
