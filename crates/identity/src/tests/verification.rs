//! Verification of agents' certificates: which are accepted, by whom, and for how long.

use rcgen::{CertificateParams, IsCa, Issuer, SanType, date_time_ymd};

use remora_model::{Digest, NodeId, Role};
use remora_tls::validity;

use super::{day, member, seconds, short, slices};
use crate::{
    BootstrapAuthority, CertificateAuthority, CertificateRejected, Holder, JoinToken, Key,
    Lifetimes, OfflineTokens, Trust, VerifiedCertificate, is_due, verify_chain, verify_for_renewal,
};

fn root(authority: &CertificateAuthority) -> Trust {
    Trust::Root { root: authority.root(), cluster: authority.cluster() }
}

fn verified(chain: &[Vec<u8>], trust: &Trust) -> Result<VerifiedCertificate, CertificateRejected> {
    verify_chain(&slices(chain), trust, day(), short().grace)
}

#[test]
fn verification_returns_the_holder_of_a_certificate() {
    let authority = CertificateAuthority::generate(7, None).unwrap();
    for (role, node) in [(Role::Server, 1), (Role::Edge, u64::MAX), (Role::Relay, 3)] {
        let leaf = member(&authority, role, node);
        let verdict = verified(leaf.chain(), &root(&authority)).unwrap();
        let holder = Holder { cluster: 7, role, node: NodeId(node) };
        let expected = VerifiedCertificate {
            holder,
            ends: day() + short().leaf,
            roots: vec![authority.root()],
        };
        assert_eq!(verdict, expected);
        assert_eq!(verified(leaf.chain(), &Trust::Token(authority.root())), Ok(expected));
    }
}

#[test]
fn the_bootstrap_key_certifies_the_root_until_it_is_retired() {
    let tokens = OfflineTokens::generate().unwrap();
    let bootstrap = BootstrapAuthority::of(&tokens.server).unwrap().unwrap();
    let mut authority = CertificateAuthority::generate(7, Some(&bootstrap)).unwrap();
    let offline = Trust::Token(tokens.edge.digest());
    let online = Trust::Token(authority.root());
    let leaf = member(&authority, Role::Server, 1);
    for trust in [offline, online, root(&authority)] {
        let verdict = verified(leaf.chain(), &trust).unwrap();
        assert_eq!(verdict.roots, [authority.root()], "{trust:?}");
    }
    authority.retire_bootstrap_key();
    let leaf = member(&authority, Role::Server, 1);
    assert_eq!(verified(leaf.chain(), &offline), Err(CertificateRejected::UnknownAuthority));
    for trust in [online, root(&authority)] {
        verified(leaf.chain(), &trust).unwrap();
    }
}

#[test]
fn a_candidate_is_verified_by_the_bootstrap_key_and_is_not_a_member() {
    let tokens = OfflineTokens::generate().unwrap();
    let bootstrap = BootstrapAuthority::of(&tokens.server).unwrap().unwrap();
    let key = Key::generate().unwrap();
    let chain = bootstrap.candidate(&key, &short(), day()).unwrap();
    let verdict = verified(&chain, &Trust::Token(tokens.server.digest())).unwrap();
    let holder = Holder { cluster: 0, role: Role::Server, node: NodeId(0) };
    assert_eq!((verdict.holder, verdict.roots), (holder, Vec::new()));

    let authority = CertificateAuthority::generate(7, Some(&bootstrap)).unwrap();
    assert_eq!(verified(&chain, &root(&authority)), Err(CertificateRejected::UnknownAuthority));
    // Adding the cluster's certificates does not help: its root did not certify the candidate.
    let mut mixed = chain.clone();
    mixed.extend_from_slice(&member(&authority, Role::Server, 1).chain()[1..]);
    assert_eq!(verified(&mixed, &root(&authority)), Err(CertificateRejected::UnknownAuthority));
    let other = OfflineTokens::generate().unwrap();
    assert_eq!(
        verified(&chain, &Trust::Token(other.server.digest())),
        Err(CertificateRejected::UnknownAuthority)
    );
}

#[test]
fn another_authority_is_unknown_even_with_our_root_beside_it() {
    let (ours, theirs) = (
        CertificateAuthority::generate(7, None).unwrap(),
        CertificateAuthority::generate(7, None).unwrap(),
    );
    let (good, bad) = (member(&ours, Role::Server, 1), member(&theirs, Role::Server, 1));
    assert_eq!(verified(bad.chain(), &root(&ours)), Err(CertificateRejected::UnknownAuthority));
    assert_eq!(
        verified(bad.chain(), &Trust::Token(Digest([1; 32]))),
        Err(CertificateRejected::UnknownAuthority)
    );
    // The names match, so the library tries this path. Only the signature is wrong.
    let mut mixed = vec![bad.chain()[0].clone()];
    mixed.extend_from_slice(&good.chain()[1..]);
    assert_eq!(verified(&mixed, &root(&ours)), Err(CertificateRejected::UnknownAuthority));
}

#[test]
fn another_cluster_under_the_same_root_is_rejected() {
    let authority = CertificateAuthority::generate(7, None).unwrap();
    let leaf = member(&authority, Role::Edge, 4);
    let trust = Trust::Root { root: authority.root(), cluster: 8 };
    let expected = CertificateRejected::WrongCluster { theirs: 7, ours: 8 };
    assert_eq!(verified(leaf.chain(), &trust), Err(expected));
}

#[test]
fn dates_count_to_the_second_and_grace_is_for_renewal_only() {
    let authority = CertificateAuthority::generate(7, None).unwrap();
    let leaf = member(&authority, Role::Edge, 4);
    let (begins, ends) = (leaf.begins(), leaf.ends());
    assert_eq!((begins, ends), (day() - short().skew, day() + short().leaf));
    let chain = slices(leaf.chain());
    let at = |now| verify_chain(&chain, &root(&authority), now, short().grace);
    let renewal = |now| verify_for_renewal(&chain, &root(&authority), now, short().grace);
    assert_eq!(at(begins - seconds(1)), Err(CertificateRejected::NotYetValid));
    let good = at(begins).unwrap();
    assert_eq!(renewal(begins - seconds(1)), Ok(good.clone()));
    assert_eq!(at(ends), Ok(good.clone()));
    for late in [seconds(1), seconds(5), short().grace] {
        assert_eq!(at(ends + late), Err(CertificateRejected::InGrace(good.clone())), "{late:?}");
        assert_eq!(renewal(ends + late), Ok(good.clone()), "{late:?}");
    }
    let over = ends + short().grace + seconds(1);
    assert_eq!(
        (at(over), renewal(over)),
        (Err(CertificateRejected::Expired), Err(CertificateRejected::Expired))
    );
}

#[test]
fn a_chain_identifies_its_holder_whatever_the_clocks_of_issuer_and_verifier() {
    let authority = CertificateAuthority::generate(7, None).unwrap();
    let other = CertificateAuthority::generate(7, None).unwrap();
    let request = Key::generate().unwrap().request().unwrap();
    let year = seconds(365 * 86_400);
    let clocks = [std::time::UNIX_EPOCH, day() - year, day(), day() + year];
    for issued in clocks {
        let chain = authority.issue(&request, Role::Edge, NodeId(4), &short(), issued).unwrap();
        let chain = slices(&chain);
        for now in clocks {
            let ours = verify_for_renewal(&chain, &root(&authority), now, year * 100);
            assert_eq!(ours.map(|it| it.holder.node), Ok(NodeId(4)), "{issued:?}, {now:?}");
            let foreign = verify_for_renewal(&chain, &root(&other), now, year * 100);
            assert_eq!(foreign, Err(CertificateRejected::UnknownAuthority), "{issued:?}, {now:?}");
        }
    }
}

/// The grace time concerns only dates. Every other error is still one.
#[test]
fn an_expired_certificate_of_another_authority_gets_no_grace() {
    let (ours, theirs) = (
        CertificateAuthority::generate(7, None).unwrap(),
        CertificateAuthority::generate(7, None).unwrap(),
    );
    let bad = member(&theirs, Role::Server, 1);
    let late = bad.ends() + seconds(5);
    let verdict = verify_for_renewal(&slices(bad.chain()), &root(&ours), late, short().grace);
    assert_eq!(verdict, Err(CertificateRejected::UnknownAuthority));
}

#[test]
fn a_server_that_was_off_for_a_month_signs_its_own() {
    let original = CertificateAuthority::generate(7, None).unwrap();
    let bundle = original.to_bundle().unwrap();
    let leaf = member(&original, Role::Server, 1);
    let later = day() + seconds(31 * 24 * 3600);
    let old = verify_for_renewal(&slices(leaf.chain()), &root(&original), later, short().grace);
    assert_eq!(old, Err(CertificateRejected::Expired));
    let back = CertificateAuthority::from_bundle(&bundle).unwrap();
    let request = leaf.key().request().unwrap();
    let chain = back.issue(&request, Role::Server, NodeId(1), &short(), later).unwrap();
    let verdict = verify_chain(&slices(&chain), &root(&original), later, short().grace).unwrap();
    assert_eq!(verdict.ends, later + short().leaf);
}

#[test]
fn a_certificate_issued_by_a_leaf_is_rejected() {
    let authority = CertificateAuthority::generate(7, None).unwrap();
    let leaf = member(&authority, Role::Edge, 4);
    // The edge issues certificates with its own key.
    let params = |name: &str| {
        let mut params = CertificateParams::default();
        params.not_before = date_time_ymd(2020, 1, 1);
        params.not_after = date_time_ymd(2030, 1, 1);
        params.subject_alt_names = vec![SanType::URI(name.try_into().unwrap())];
        params
    };
    let forged = Key::generate().unwrap();
    let name = "spiffe://00000000000000000000000000000007/server/1";
    let mut above = params(name);
    // A leaf's subject is empty.
    above.distinguished_name = rcgen::DistinguishedName::new();
    above.is_ca = IsCa::ExplicitNoCa;
    let issuer = Issuer::from_params(&above, leaf.key());
    let cert = params(name).signed_by(&forged, &issuer).unwrap();
    let mut chain = vec![cert.der().to_vec()];
    chain.extend_from_slice(leaf.chain());
    let verdict = verified(&chain, &root(&authority)).unwrap_err();
    assert!(
        matches!(
            verdict,
            CertificateRejected::UnexpectedPath(_) | CertificateRejected::UnknownAuthority
        ),
        "{verdict}"
    );
}

#[test]
fn malformed_chains_are_rejected_with_a_reason() {
    let authority = CertificateAuthority::generate(7, None).unwrap();
    let leaf = member(&authority, Role::Edge, 4);
    let trust = root(&authority);
    assert_eq!(verify_chain(&[], &trust, day(), short().grace), Err(CertificateRejected::Nothing));
    assert!(matches!(
        verify_chain(&[b"no"], &trust, day(), short().grace),
        Err(CertificateRejected::Unreadable(_))
    ));
    let many = vec![leaf.chain()[0].clone(); remora_model::limits::CHAIN + 1];
    assert!(matches!(verified(&many, &trust), Err(CertificateRejected::Unreadable(_))));
    let alone = &leaf.chain()[..1];
    assert_eq!(verified(alone, &trust), Err(CertificateRejected::UnknownAuthority));
    // A certificate of the authority itself names no member.
    assert_eq!(verified(&leaf.chain()[1..], &trust), Err(CertificateRejected::NoName));
    // A leaf with any byte changed is never accepted.
    let good = verified(leaf.chain(), &trust).unwrap();
    for at in 0..leaf.chain()[0].len() {
        let mut chain = leaf.chain().to_vec();
        chain[0][at] ^= 1;
        assert!(
            verified(&chain, &trust)
                .is_err_and(|error| error != CertificateRejected::InGrace(good.clone())),
            "{at}"
        );
    }
}

#[test]
fn names_are_read_exactly() {
    let holder = Holder { cluster: 0xabc, role: Role::Relay, node: NodeId(12) };
    let uri = holder.to_string();
    assert_eq!(uri, "spiffe://00000000000000000000000000000abc/relay/12");
    assert_eq!(Holder::parse(&uri), Some(holder));
    for bad in [
        uri.replace("spiffe", "http"),
        uri.replace("relay", "voter"),
        uri.replace("12", "+12"),
        uri.replace("12", "012"),
        uri.replace("12", ""),
        uri.replace("abc", "ABC"),
        uri.replace("00abc", "abc"),
        format!("{uri}/"),
        format!("{uri}/server"),
        format!("{uri} "),
        String::new(),
    ] {
        assert_eq!(Holder::parse(&bad), None, "{bad}");
    }
}

#[test]
fn renewal_falls_into_the_second_half_of_a_life() {
    let (begins, ends) = (day(), day() + seconds(1000));
    let is_due = |after: u64, jitter: f64| is_due(begins, ends, begins + seconds(after), jitter);
    for (jitter, at) in [(0.0, 500), (0.5, 650), (1.0, 800)] {
        assert!(!is_due(at - 1, jitter) && is_due(at, jitter), "{jitter}");
    }
    for odd in [-1.0, 2.0, f64::INFINITY] {
        assert!(!is_due(499, odd) && is_due(800, odd), "{odd}");
    }
    assert_eq!(validity(b"nothing"), None);
}

#[test]
fn a_certificate_that_is_not_valid_yet_is_due() {
    let (begins, ends) = (day(), day() + seconds(1000));
    assert!(is_due(begins, ends, begins - seconds(1), 0.5));
    assert!(!is_due(begins, ends, begins, 0.5));
}

#[test]
fn the_defaults_are_what_the_docs_say() {
    let lifetimes = Lifetimes::default();
    assert_eq!(lifetimes.leaf, seconds(72 * 3600));
    let token = JoinToken::generate(Role::Edge, Digest([0; 32])).unwrap();
    assert_eq!(token.role(), Role::Edge);
}
