//! Verification of TLS peers' certificates, on both sides of a connection.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CustomExtension,
    DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair,
    RevokedCertParams, SerialNumber, date_time_ymd,
};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use rustls::{HandshakeKind, ServerConfig, SupportedProtocolVersion};
use tempfile::TempDir;
use tokio::io::duplex;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::pem::Pem;
use crate::verify::Verifier;
use crate::{ClientFiles, Trust, client_tls, tls_error_text};

/// Returns what `openssl req -x509 -addext subjectAltName=DNS:localhost,IP:127.0.0.1` creates.
fn tutorial() -> CertificateParams {
    let names = vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
    let mut params = CertificateParams::new(names).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, "ann");
    params
}

/// Adds `certificatePolicies=critical,1.2.3.4`.
fn with_policies(mut params: CertificateParams) -> CertificateParams {
    let policies = vec![0x30, 0x07, 0x30, 0x05, 0x06, 0x03, 0x2a, 0x03, 0x04];
    let mut extension = CustomExtension::from_oid_content(&[2, 5, 29, 32], policies);
    extension.set_criticality(true);
    params.custom_extensions.push(extension);
    params
}

/// Certificates, keys and authorities as files.
struct Files(TempDir);

impl Files {
    fn new() -> Files {
        Files(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> std::path::PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).unwrap();
    }

    /// Writes `NAME.crt`, which is self-signed, and `NAME.key`.
    fn own(&self, name: &str, params: CertificateParams) -> Issuer<'static, KeyPair> {
        let key = KeyPair::generate().unwrap();
        self.write(&format!("{name}.crt"), &params.self_signed(&key).unwrap().pem());
        self.write(&format!("{name}.key"), &key.serialize_pem());
        Issuer::new(params, key)
    }

    fn issued(&self, name: &str, params: &CertificateParams, by: &Issuer<'static, KeyPair>) {
        let key = KeyPair::generate().unwrap();
        self.write(&format!("{name}.crt"), &params.signed_by(&key, by).unwrap().pem());
        self.write(&format!("{name}.key"), &key.serialize_pem());
    }

    fn pem(&self, name: &str) -> Pem {
        Pem::read(name, &self.path(name)).unwrap()
    }

    /// Performs a handshake. Both sides present the certificate `name` and trust that of
    /// `authority`; the client expects `host`. Returns the result of the client, then that of the
    /// server.
    async fn agree(
        &self,
        name: &str,
        authority: &str,
        host: &str,
        version: &'static SupportedProtocolVersion,
    ) -> [Result<(), String>; 2] {
        let (cert, key) = (format!("{name}.crt"), format!("{name}.key"));
        let authority = format!("{authority}.crt");
        let provider = Arc::new(aws_lc_rs::default_provider());
        let shown = self.pem(&cert).certified(&self.pem(&key), &provider).unwrap();
        let authorities = self.pem(&authority).authorities().unwrap();
        let revocations = match Path::exists(&self.path("crl")) {
            true => self.pem("crl").revocations(&authorities).unwrap(),
            false => Default::default(),
        };
        let verifier = Verifier::new(authorities, revocations);
        let server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[version])
            .unwrap()
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(shown)));
        let file = |name: &str| (name.to_owned(), self.path(name));
        let ca = Some(file(&authority));
        let client = ClientFiles { ca, pair: Some([file(&cert), file(&key)]), skip_verify: false }
            .config()
            .unwrap();
        let (near, far) = duplex(64 * 1024);
        let name = ServerName::try_from(host.to_owned()).unwrap();
        let connected = TlsConnector::from(Arc::new(client)).connect(name, near);
        let accepted = TlsAcceptor::from(Arc::new(server)).accept(far);
        // A side that received no alert has no TLS error.
        let error_text = |error: std::io::Error| tls_error_text(&error).unwrap_or_default();
        // Neither stream is dropped before both are done: a server writes session tickets at the
        // end.
        let (connected, accepted) = tokio::join!(connected, accepted);
        [connected.map(drop).map_err(error_text), accepted.map(drop).map_err(error_text)]
    }
}

const VERSIONS: [&SupportedProtocolVersion; 2] = [&rustls::version::TLS12, &rustls::version::TLS13];

#[tokio::test]
async fn one_self_signed_certificate_serves_server_client_and_authority() {
    let files = Files::new();
    files.own("all", tutorial());
    files.own("policies", with_policies(tutorial()));
    // Most tutorials put the host only into the common name.
    let mut common = CertificateParams::new(vec![]).unwrap();
    common.distinguished_name = DistinguishedName::new();
    common.distinguished_name.push(DnType::CommonName, "localhost");
    files.own("common", common);
    for version in VERSIONS {
        for (name, host) in [
            ("all", "localhost"),
            ("all", "127.0.0.1"),
            ("policies", "localhost"),
            ("common", "localhost"),
        ] {
            let agreed = files.agree(name, name, host, version).await;
            assert_eq!(agreed, [Ok(()), Ok(())], "{name} {host}");
        }
    }
    let refused = |agreed: [Result<(), String>; 2]| agreed[0].clone().unwrap_err();
    let other = refused(files.agree("all", "all", "example.com", VERSIONS[1]).await);
    assert_eq!(other, "the certificate is for localhost, 127.0.0.1, not for example.com");
    let other = refused(files.agree("common", "common", "127.0.0.1", VERSIONS[1]).await);
    assert_eq!(other, "the certificate is for localhost, not for 127.0.0.1");
    let stranger = refused(files.agree("all", "common", "localhost", VERSIONS[1]).await);
    assert_eq!(stranger, "the certificate is signed by an unknown authority");
}

#[tokio::test]
async fn dates_and_purposes_of_an_authoritys_certificate_are_checked() {
    let files = Files::new();
    let mut old = tutorial();
    (old.not_before, old.not_after) = (date_time_ymd(2020, 1, 1), date_time_ymd(2021, 1, 1));
    files.own("old", old);
    let mut early = tutorial();
    early.not_before = (SystemTime::now() + Duration::from_secs(3600)).into();
    files.own("early", early);
    let mut serving = tutorial();
    serving.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    files.own("serving", serving);
    let error_text = |agreed: &Result<(), String>| agreed.clone().unwrap_err();
    let agreed = files.agree("old", "old", "localhost", VERSIONS[1]).await;
    assert_eq!(error_text(&agreed[0]), "the certificate has expired at 2021-01-01T00:00:00Z");
    let agreed = files.agree("early", "early", "localhost", VERSIONS[1]).await;
    assert!(error_text(&agreed[0]).contains("is not valid before"), "{agreed:?}");
    let agreed = files.agree("serving", "serving", "localhost", VERSIONS[1]).await;
    assert!(error_text(&agreed[1]).contains("extendedKeyUsage"), "{agreed:?}");
}

#[tokio::test]
async fn critical_policies_are_no_reason_to_refuse_a_chain() {
    let files = Files::new();
    let authority = files.own("ca", with_policies(tutorial()));
    let leaf = with_policies(CertificateParams::new(vec!["localhost".to_owned()]).unwrap());
    files.issued("leaf", &leaf, &authority);
    for version in VERSIONS {
        assert_eq!(files.agree("leaf", "ca", "localhost", version).await, [Ok(()), Ok(())]);
    }
    let agreed = files.agree("leaf", "ca", "example.com", VERSIONS[1]).await;
    assert!(agreed[0].is_err(), "{agreed:?}");
    // Another authority with the same name has not signed it.
    files.own("ca", with_policies(tutorial()));
    let agreed = files.agree("leaf", "ca", "localhost", VERSIONS[1]).await;
    assert!(agreed[0].is_err(), "{agreed:?}");
}

#[tokio::test]
async fn a_revoked_certificate_is_refused() {
    let files = Files::new();
    let mut params = tutorial();
    params.key_usages = vec![rcgen::KeyUsagePurpose::KeyCertSign, rcgen::KeyUsagePurpose::CrlSign];
    let authority = files.own("ca", params);
    let mut leaf = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    for serial in [7, 8] {
        leaf.serial_number = Some(SerialNumber::from(serial));
        files.issued(&serial.to_string(), &leaf, &authority);
    }
    let revoked = RevokedCertParams {
        serial_number: SerialNumber::from(7),
        revocation_time: date_time_ymd(2024, 1, 1),
        reason_code: None,
        invalidity_date: None,
    };
    let list = CertificateRevocationListParams {
        this_update: date_time_ymd(2024, 1, 1),
        next_update: date_time_ymd(2024, 2, 1),
        crl_number: SerialNumber::from(1),
        issuing_distribution_point: None,
        revoked_certs: vec![revoked],
        key_identifier_method: KeyIdMethod::Sha256,
    };
    let list = list.signed_by(&authority).unwrap();
    files.write("crl", &list.pem().unwrap());
    for form in ["PEM", "DER"] {
        let agreed = files.agree("7", "ca", "localhost", VERSIONS[1]).await;
        assert_eq!(agreed[1], Err("the certificate has been revoked".to_owned()), "{form}");
        let agreed = files.agree("8", "ca", "localhost", VERSIONS[1]).await;
        assert_eq!(agreed, [Ok(()), Ok(())], "{form}");
        fs::write(files.path("crl"), list.der()).unwrap();
    }
    files.write("crl", "-----BEGIN X509 CRL-----\nAAAA\n-----END X509 CRL-----\n");
    let error_text = files.pem("crl").revocations(&Default::default()).unwrap_err().to_string();
    assert!(error_text.ends_with("crl:1: is not a revocation list"), "{error_text}");
    files.write("crl", "");
    let error_text = files.pem("crl").revocations(&Default::default()).unwrap_err().to_string();
    assert!(error_text.contains("crl:1: holds no revocation list"), "{error_text}");
}

#[tokio::test]
async fn a_check_verifies_the_certificate_in_every_handshake() {
    let files = Files::new();
    files.own("all", tutorial());
    let provider = Arc::new(aws_lc_rs::default_provider());
    let presented = files.pem("all.crt").certified(&files.pem("all.key"), &provider).unwrap();
    // In TLS 1.2 the client has the session as soon as the handshake is complete.
    let server = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[VERSIONS[0]])
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(presented)));
    let server = TlsAcceptor::from(Arc::new(server));
    let authority = fs::read_to_string(files.path("all.crt")).unwrap();
    let client = TlsConnector::from(Arc::new(client_tls(Trust::Only(&authority)).unwrap()));
    for _ in 0..2 {
        let (near, far) = duplex(64 * 1024);
        let name = ServerName::try_from("localhost").unwrap();
        let (connected, _accepted) = tokio::join!(client.connect(name, near), server.accept(far));
        assert_eq!(connected.unwrap().get_ref().1.handshake_kind(), Some(HandshakeKind::Full));
    }
}
