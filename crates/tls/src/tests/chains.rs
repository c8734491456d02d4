//! Good and bad chains that OpenSSL generates, judged by the agent and by `openssl verify`.

use std::fs;
use std::path::Path;
use std::process::Command;

use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::{ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier as _;

use crate::pem::Pem;
use crate::tls_error_text;
use crate::verify::{Revocations, Verifier};

const GENERATE: &str = include_str!("../../../../tests/fixtures/chains/generate.sh");
const CASES: &str = include_str!("../../../../tests/fixtures/chains/cases.txt");

/// Concatenates the files `NAME.EXTENSION` into the file `to`. A name may have its own extension.
fn concatenate(dir: &Path, names: &str, extension: &str, to: &str) {
    let read = |name: &str| {
        let file = if name.contains('.') { name.to_owned() } else { format!("{name}.{extension}") };
        fs::read(dir.join(&file)).unwrap_or_else(|error| panic!("{file}: {error}"))
    };
    let bytes: Vec<u8> = names.split_whitespace().flat_map(read).collect();
    fs::write(dir.join(to), bytes).unwrap();
}

/// Returns the agent's verdict on the files `chain`, `trusted` and `lists`.
fn verify(dir: &Path, side: &str, has_lists: bool) -> Result<(), String> {
    let pem = |name: &str| Pem::read(name, &dir.join(name)).unwrap();
    let authorities = pem("trusted").authorities().unwrap();
    let revocations = if has_lists {
        pem("lists").revocations(&authorities).map_err(|error| error.to_string())?
    } else {
        Revocations::default()
    };
    let verifier = Verifier::new(authorities, revocations);
    let chain = pem("chain").certificates().unwrap();
    let chain: Vec<_> = chain.into_iter().map(|(_, der)| der).collect();
    let verdict = if side == "client" {
        verifier.verify_client_cert(&chain[0], &chain[1..], UnixTime::now()).map(drop)
    } else {
        let host = ServerName::try_from("app.example").unwrap();
        verifier.verify_server_cert(&chain[0], &chain[1..], &host, &[], UnixTime::now()).map(drop)
    };
    verdict.map_err(|error| tls_error_text(&error).unwrap())
}

fn openssl_accepts(dir: &Path, side: &str, has_lists: bool) -> bool {
    let mut openssl = Command::new("openssl");
    openssl.current_dir(dir).args(["verify", "-no-CApath", "-no-CAstore", "-CAfile", "trusted"]);
    openssl.args(["-auth_level", "2", "-untrusted", "chain", "-purpose", &format!("ssl{side}")]);
    if side == "server" {
        openssl.args(["-verify_hostname", "app.example"]);
    }
    if has_lists {
        openssl.args(["-crl_check_all", "-CRLfile", "lists"]);
    }
    openssl.arg("chain").output().unwrap().status.success()
}

#[test]
#[ignore = "needs OpenSSL"]
fn chains_are_judged_as_by_openssl_but_for_the_listed_differences() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let generated = Command::new("sh").args(["-ec", GENERATE]).current_dir(dir).output().unwrap();
    assert!(generated.status.success(), "{}", String::from_utf8_lossy(&generated.stderr));
    let mut failures = Vec::new();
    for case in CASES.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let columns: Vec<&str> = case.split('|').map(str::trim).collect();
        let [sides, chain, trusted, lists, expected, difference] = columns[..] else {
            panic!("{case}: six columns are expected")
        };
        concatenate(dir, chain, "crt", "chain");
        concatenate(dir, trusted, "crt", "trusted");
        concatenate(dir, lists, "crl", "lists");
        let sides = if sides == "both" { vec!["client", "server"] } else { vec![sides] };
        for side in sides {
            let verdict = verify(dir, side, !lists.is_empty());
            let is_expected = match &verdict {
                Ok(()) => expected == "ok",
                Err(error) => expected != "ok" && error.contains(expected),
            };
            let agrees = openssl_accepts(dir, side, !lists.is_empty()) == verdict.is_ok();
            let is_as_listed = agrees == difference.is_empty() || difference.starts_with("varies:");
            if !is_expected || !is_as_listed {
                failures.push(format!("{case}\n    {side}: {verdict:?}; OpenSSL agrees: {agrees}"));
            }
        }
    }
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}
