//! Certificate chains, which a peer sends before it is authenticated: to an API, or to another agent.

use std::sync::LazyLock;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer,
    CustomExtension, DnType, GeneralSubtree, IsCa, KeyIdMethod, KeyPair, NameConstraints,
    RevokedCertParams,
};

use remora_identity::{
    BootstrapAuthority, CertificateAuthority, Key, Lifetimes, OfflineTokens, Trust, stated_holder,
    verify_chain,
};
use remora_model::{Digest, NodeId, Role};
use remora_tls::fuzzing::accepts_chain;
use remora_tls::validity;

use super::{SEPARATOR, Target, split_parts};

pub const API_CHAIN: Target =
    Target { name: "certificate", run: verify_api_chain, seeds: api_seeds, words: "" };

pub const AGENT_CHAIN: Target =
    Target { name: "agent-certificate", run: verify_agent_chain, seeds: agent_seeds, words: "" };

const HOST: &str = "app.example";
/// The start of an Ed25519 key in PKCS#8 (RFC 8410, section 10.3).
const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\0\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// Ed25519 signs deterministically, so every process has the same samples.
struct Samples {
    root: Vec<u8>,
    intermediate: Vec<u8>,
    leaves: [Vec<u8>; 2],
    revoked: Vec<u8>,
    list: Vec<u8>,
}

static SAMPLES: LazyLock<Samples> = LazyLock::new(|| {
    let key = |seed: u8| KeyPair::try_from([PKCS8_PREFIX, &[seed; 32]].concat()).unwrap();
    let params = |name: &str, serial: u64, is_ca: IsCa| {
        let mut params = CertificateParams::new([HOST.to_owned(), "127.0.0.1".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        (params.serial_number, params.is_ca) = (Some(serial.into()), is_ca);
        params
    };
    let authority = |name, serial| params(name, serial, IsCa::Ca(BasicConstraints::Unconstrained));
    let root = CertifiedIssuer::self_signed(authority("root", 1), key(1)).unwrap();
    let mut constrained = authority("intermediate", 2);
    constrained.name_constraints = Some(NameConstraints {
        permitted_subtrees: vec![GeneralSubtree::DnsName("example".to_owned())],
        excluded_subtrees: Vec::new(),
    });
    let intermediate = CertifiedIssuer::signed_by(constrained, key(2), &root).unwrap();
    let leaf = |params: CertificateParams, issuer: &CertifiedIssuer<'_, KeyPair>| {
        params.signed_by(&key(3), issuer).unwrap().der().to_vec()
    };
    // A critical `certificatePolicies`, which the verifier clears in a copy.
    let mut policies = CustomExtension::from_oid_content(
        &[2, 5, 29, 32],
        b"\x30\x08\x30\x06\x06\x04\x55\x1d\x20\0".into(),
    );
    policies.set_criticality(true);
    let mut with_policies = params("ann", 3, IsCa::ExplicitNoCa);
    with_policies.custom_extensions.push(policies);
    let time = rcgen::date_time_ymd(2026, 1, 1);
    let list = CertificateRevocationListParams {
        this_update: time,
        next_update: rcgen::date_time_ymd(2030, 1, 1),
        crl_number: 1_u64.into(),
        issuing_distribution_point: None,
        revoked_certs: vec![RevokedCertParams {
            serial_number: 5_u64.into(),
            revocation_time: time,
            reason_code: None,
            invalidity_date: None,
        }],
        key_identifier_method: KeyIdMethod::Sha256,
    };
    Samples {
        leaves: [leaf(with_policies, &root), leaf(params("bob", 4, IsCa::NoCa), &intermediate)],
        revoked: leaf(params("eve", 5, IsCa::NoCa), &root),
        list: list.signed_by(&root).unwrap().der().to_vec(),
        root: root.der().to_vec(),
        intermediate: intermediate.der().to_vec(),
    }
});

/// The parts are a chain. No mutation of a leaf may be accepted, since the fuzzer cannot sign.
fn verify_api_chain(input: &[u8]) -> Option<()> {
    let chain = split_parts(input);
    let (leaf, others) = chain.split_first()?;
    // As a configured certificate, the leaf reaches the code behind the check of its signature.
    accepts_chain(leaf, others, &chain, HOST);
    let Samples { root, leaves, list, .. } = &*SAMPLES;
    accepts_chain(root, &[list], &chain, HOST).filter(|is_accepted| *is_accepted)?;
    let mut genuine = leaves.iter().chain([root]).map(|der| signed_part(der));
    assert!(genuine.any(|part| part == signed_part(leaf)), "a forged or revoked leaf is accepted");
    Some(())
}

fn signed_part(der: &[u8]) -> Vec<u8> {
    x509_parser::parse_x509_certificate(der).unwrap().1.tbs_certificate.as_ref().to_vec()
}

fn api_seeds() -> Vec<Vec<u8>> {
    let Samples { root, intermediate, leaves: [direct, below], revoked, list } = &*SAMPLES;
    let chains: [&[&[u8]]; 5] =
        [&[direct], &[below, intermediate, root], &[root], &[root, list], &[revoked]];
    chains.map(|chain| chain.join(SEPARATOR)).into()
}

/// The parts are the digest of the trusted key, and a chain.
fn verify_agent_chain(input: &[u8]) -> Option<()> {
    let parts = split_parts(input);
    let (digest, chain) = parts.split_first()?;
    let root = Digest((*digest).try_into().ok()?);
    let stated = stated_holder(chain.first()?);
    let (begins, ends) = validity(chain[0])?;
    let grace = Lifetimes::default().grace;
    let late = ends + Duration::from_secs(1);
    assert!(verify_chain(chain, &Trust::Root { root, cluster: 1 }, late, grace).is_err());
    let verified = verify_chain(chain, &Trust::Token(root), begins, grace).ok()?;
    assert_eq!(Some(verified.holder), stated);
    Some(())
}

fn agent_seeds() -> Vec<Vec<u8>> {
    let (lifetimes, now) = (Lifetimes::default(), SystemTime::now());
    let token = OfflineTokens::generate().unwrap().server;
    let bootstrap = BootstrapAuthority::of(&token).unwrap().unwrap();
    let authority = CertificateAuthority::generate(1, Some(&bootstrap)).unwrap();
    let key = Key::generate().unwrap();
    let candidate = bootstrap.candidate(&key, &lifetimes, now).unwrap();
    let request = key.request().unwrap();
    let member = authority.issue(&request, Role::Edge, NodeId(7), &lifetimes, now).unwrap();
    let chains =
        [(token.digest(), &candidate), (token.digest(), &member), (authority.root(), &member)];
    chains.map(|(digest, chain)| [&digest.0[..], &chain.join(SEPARATOR)].join(SEPARATOR)).into()
}
