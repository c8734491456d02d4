//! Whom an authority and its successors accept, and what their keys decrypt.

use std::time::Duration;

use remora_model::{Digest, Role, limits};

use super::{day, member, slices};
use crate::ca::{certify, key_params};
use crate::{
    BootstrapAuthority, CertificateAuthority, CertificateRejected, Key, KeyRing, LoginToken,
    OfflineTokens, Trust, verify_chain,
};

const CLUSTER: u128 = 7;

/// Returns the successor as another server receives it.
fn successor(authority: &CertificateAuthority) -> CertificateAuthority {
    authority.successor(Key::generate().unwrap()).unwrap().try_clone().unwrap()
}

fn finished(authority: &CertificateAuthority) -> CertificateAuthority {
    let mut finished = authority.try_clone().unwrap();
    finished.retire_predecessors_of(authority.root()).unwrap();
    finished.try_clone().unwrap()
}

fn pinned(root: Digest) -> Trust {
    Trust::Root { root, cluster: CLUSTER }
}

fn roots_of(chain: &[Vec<u8>], trust: Trust) -> Result<Vec<Digest>, CertificateRejected> {
    verify_chain(&slices(chain), &trust, day(), Duration::ZERO).map(|verified| verified.roots)
}

fn roots(issuer: &CertificateAuthority, trust: Trust) -> Result<Vec<Digest>, CertificateRejected> {
    roots_of(member(issuer, Role::Server, 1).chain(), trust)
}

#[test]
fn trust_leads_to_every_successor_and_to_no_predecessor() {
    let tokens = OfflineTokens::generate().unwrap();
    let bootstrap = BootstrapAuthority::of(&tokens.server).unwrap();
    let mut all = vec![CertificateAuthority::generate(CLUSTER, bootstrap.as_ref()).unwrap()];
    for _ in 0..3 {
        all.push(finished(&successor(all.last().unwrap())));
    }
    let digests: Vec<Digest> = all.iter().map(CertificateAuthority::root).collect();
    for (issued, issuer) in all.iter().enumerate() {
        for (trusted, root) in digests.iter().enumerate() {
            let expected = if trusted <= issued {
                Ok(digests[trusted..=issued].to_vec())
            } else {
                Err(CertificateRejected::UnknownAuthority)
            };
            for trust in [pinned(*root), Trust::Token(*root)] {
                assert_eq!(roots(issuer, trust), expected, "{issued} for {trust:?}");
            }
        }
        let offline = Trust::Token(tokens.edge.digest());
        assert_eq!(roots(issuer, offline), Ok(digests[..=issued].to_vec()));
    }
}

#[test]
fn a_successor_accepts_the_old_root_until_it_is_retired() {
    let old = CertificateAuthority::generate(CLUSTER, None).unwrap();
    let new = successor(&old);
    assert_eq!(new.trust(), pinned(old.root()));

    let mut new = finished(&new);
    // What a restored backup would ask for.
    new.retire_predecessors_of(old.root()).unwrap();
    assert_eq!(new.trust(), pinned(new.root()));
    // Whoever has the old key can also create a successor of their own.
    for issuer in [&old, &successor(&old)] {
        assert_eq!(roots(issuer, new.trust()), Err(CertificateRejected::UnknownAuthority));
    }
}

#[test]
fn only_a_root_can_name_a_successor() {
    let real = CertificateAuthority::generate(CLUSTER, None).unwrap();
    let edge = member(&real, Role::Edge, 2);
    let fake_root = Key::generate().unwrap();
    let name = key_params(format!("remora root {CLUSTER:032x}"), 1);
    let by_edge = certify(&name, &fake_root, &name, edge.key()).unwrap();
    let fake = CertificateAuthority::generate(CLUSTER, None).unwrap().successor(fake_root).unwrap();
    let forged = member(&fake, Role::Server, 1);
    let (own, link) = (&forged.chain()[..3], [by_edge]);
    for (case, chain) in [
        ("a link by a member's key", [own, &link, edge.chain()].concat()),
        ("a link that the root has not signed", [own, &link, &edge.chain()[2..]].concat()),
        ("no link", [own, &edge.chain()[2..]].concat()),
    ] {
        assert!(roots_of(&chain, real.trust()).is_err(), "{case}");
    }
}

#[test]
fn a_key_is_a_root_only_once() {
    let key = Key::generate().unwrap();
    let copy = || Key::from_der(&key.pkcs8().unwrap()).unwrap();
    let second = CertificateAuthority::generate(CLUSTER, None).unwrap().successor(copy()).unwrap();
    assert!(second.successor(copy()).is_err());
    assert!(successor(&second).successor(copy()).is_err());
}

#[test]
fn the_oldest_roots_are_forgotten_at_the_limit() {
    let mut authority = CertificateAuthority::generate(CLUSTER, None).unwrap();
    let mut digests = Vec::new();
    for _ in 0..=limits::FORMER_ROOTS {
        digests.push(authority.root());
        authority = finished(&successor(&authority));
    }
    assert!(roots(&authority, Trust::Token(digests[0])).is_err());
    let known = roots(&authority, Trust::Token(digests[1])).unwrap();
    assert_eq!(known.len(), limits::FORMER_ROOTS + 1);
}

#[test]
fn servers_in_adjacent_phases_understand_each_other() {
    let old = CertificateAuthority::generate(CLUSTER, None).unwrap();
    let during = successor(&old);
    let phases = [&old, &during, &finished(&during)].map(CertificateAuthority::cluster_keys);
    let login = LoginToken { user: "bob".to_owned(), generation: 1, ends: day() };
    // For each phase that signs or encrypts: the phases that verify, and those that decrypt.
    for (writer, verifies, decrypts) in [
        (0, [true, true, false], [true, true, true]),
        (1, [true, true, false], [true, true, true]),
        (2, [false, true, true], [false, true, true]),
    ] {
        let token = phases[writer].sign(&login);
        assert_eq!(phases.each_ref().map(|it| it.verify(&token).is_some()), verifies, "{writer}");
        let sealed = phases[writer].sealing.current().seal_deterministic(b"secret").unwrap();
        assert_eq!(phases.each_ref().map(|it| it.sealing.open(&sealed).is_some()), decrypts);
        assert_eq!(phases[2].sealing.open_outdated(&sealed).is_some(), writer < 2);
    }

    let node = |phase: usize| KeyRing::of_node(&phases[phase].sealing.node_secrets(b"e1").unwrap());
    let (before, after) = (node(0).unwrap(), node(2).unwrap());
    assert!(after.open(&before.current().seal_deterministic(b"secret").unwrap()).is_some());
    assert!(before.open(&after.current().seal_deterministic(b"secret").unwrap()).is_none());
}
