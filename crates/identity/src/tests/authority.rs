//! The certificate authority: what it issues, and that it is the same after a restart.

use rcgen::{CertificateParams, IsCa, KeyPair, SanType};

use remora_model::{NodeId, Role};

use super::{day, member, short, slices};
use crate::{
    AgentCertificate, BootstrapAuthority, CertificateAuthority, IdentityError, Key, OfflineTokens,
    Trust, requested_spki, verify_chain,
};

fn new_authority() -> CertificateAuthority {
    let tokens = OfflineTokens::generate().unwrap();
    let bootstrap = BootstrapAuthority::of(&tokens.server).unwrap().unwrap();
    CertificateAuthority::generate(u128::MAX - 3, Some(&bootstrap)).unwrap()
}

#[test]
fn a_bundle_round_trips() {
    for shows in [true, false] {
        let mut authority = new_authority();
        if !shows {
            authority.retire_bootstrap_key();
        }
        let bundle = authority.to_bundle().unwrap();
        let back = CertificateAuthority::from_bundle(&bundle).unwrap();
        assert_eq!(back.to_bundle().unwrap(), bundle);
        assert_eq!(back.cluster(), authority.cluster());
        assert_eq!(back.root(), authority.root());
        assert_eq!(back.cluster_key(), authority.cluster_key());
        assert_eq!(back.includes_bootstrap_key(), shows);
        assert_ne!(**back.cluster_key(), [0; 32]);
        let leaf = member(&back, Role::Server, 9);
        let trust = Trust::Root { root: authority.root(), cluster: authority.cluster() };
        verify_chain(&slices(leaf.chain()), &trust, day(), short().grace).unwrap();
    }
}

#[test]
fn a_bundle_that_was_tampered_with_is_refused() {
    let authority = new_authority();
    let bundle = authority.to_bundle().unwrap();
    for at in (0..bundle.len()).step_by(7) {
        let mut bent = bundle.to_vec();
        bent[at] ^= 0x10;
        CertificateAuthority::from_bundle(&bent).unwrap_err();
    }
    for len in (0..bundle.len()).step_by(41) {
        CertificateAuthority::from_bundle(&bundle[..len]).unwrap_err();
    }
    let text = CertificateAuthority::from_bundle(&[9; 100]).unwrap_err().to_string();
    assert!(text.contains("version 9"), "{text}");
}

/// Parts of two authorities do not belong together, even if the checksum is right.
#[test]
fn a_bundle_of_two_authorities_is_refused() {
    let (one, other) = (
        CertificateAuthority::generate(1, None).unwrap(),
        CertificateAuthority::generate(1, None).unwrap(),
    );
    let (one, other) = (one.to_bundle().unwrap(), other.to_bundle().unwrap());
    // The root's private key follows the version, the cluster and its own length.
    let key = 4..4 + Key::generate().unwrap().pkcs8().unwrap().len();
    let mut mixed = one[..one.len() - 32].to_vec();
    mixed[key.clone()].copy_from_slice(&other[key]);
    let checksum = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &mixed);
    mixed.extend_from_slice(checksum.as_ref());
    let text = CertificateAuthority::from_bundle(&mixed).unwrap_err().to_string();
    assert!(!text.contains("is damaged"), "the checksum was right: {text}");
}

#[test]
fn a_request_gets_a_certificate_for_its_key_and_its_attributes_are_ignored() {
    let authority = new_authority();
    let greedy = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let mut params = CertificateParams::new(vec!["evil.example".to_owned()]).unwrap();
    let requested = "spiffe://00000000000000000000000000000001/server/1";
    params.subject_alt_names.push(SanType::URI(requested.try_into().unwrap()));
    params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let request = params.serialize_request(&greedy).unwrap();
    let chain = authority.issue(request.der(), Role::Edge, NodeId(5), &short(), day()).unwrap();
    let trust = Trust::Root { root: authority.root(), cluster: authority.cluster() };
    let holder = verify_chain(&slices(&chain), &trust, day(), short().grace).unwrap().holder;
    assert_eq!((holder.role, holder.node), (Role::Edge, NodeId(5)));
    let text = String::from_utf8_lossy(&chain[0]).into_owned();
    assert!(!text.contains("evil.example") && !text.contains(requested), "{text}");
    AgentCertificate::new(Key::from_pkcs8(&greedy.serialize_der()).unwrap(), chain).unwrap();
}

#[test]
fn a_request_that_its_key_did_not_sign_is_refused() {
    let authority = new_authority();
    let key = Key::generate().unwrap();
    let request = key.request().unwrap();
    assert_eq!(requested_spki(&request).unwrap(), key.spki());
    let issue = |request: &[u8]| authority.issue(request, Role::Edge, NodeId(5), &short(), day());
    issue(&request).unwrap();
    for at in 0..request.len() {
        let mut bent = request.clone();
        bent[at] ^= 1;
        // The encoding of the signature is not signed and may change, but never the key.
        let is_same = || requested_spki(&bent).unwrap() == key.spki();
        assert!(issue(&bent).is_err() || is_same(), "byte {at}");
    }
    for bad in [&b""[..], b"nonsense", &[0x30; 5000]] {
        assert!(matches!(issue(bad), Err(IdentityError::Request(_))));
    }
    let other = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).unwrap();
    let request = CertificateParams::default().serialize_request(&other).unwrap();
    let error = issue(request.der()).unwrap_err().to_string();
    assert!(error.contains("P-256"), "{error}");
}

#[test]
fn a_chain_belongs_to_its_key() {
    let leaf = member(&new_authority(), Role::Edge, 5);
    let other = Key::generate().unwrap();
    AgentCertificate::new(other, leaf.chain().to_vec()).unwrap_err();
    AgentCertificate::new(Key::generate().unwrap(), Vec::new()).unwrap_err();
    let key = Key::from_pkcs8(&leaf.key().pkcs8().unwrap()).unwrap();
    let back = AgentCertificate::new(key, leaf.chain().to_vec()).unwrap();
    assert_eq!((back.begins(), back.ends()), (leaf.begins(), leaf.ends()));
}
