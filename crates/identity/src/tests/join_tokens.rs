//! Join tokens: parsing, printing, redaction in logs, derived keys.

use proptest::prelude::*;

use remora_model::{Digest, Role};

use crate::{BootstrapAuthority, JoinToken, Key, OfflineTokens, TokenError, prove, verify_proof};

fn token(role: Role) -> JoinToken {
    JoinToken::generate(role, Digest([0x5a; 32])).unwrap()
}

#[test]
fn a_revealed_token_parses_to_itself() {
    for role in [Role::Server, Role::Edge, Role::Relay] {
        let token = token(role);
        let text = token.reveal();
        assert!(text.starts_with(&format!("rmr1-{}-5a5a", role.as_str())), "{}", *text);
        let read = JoinToken::parse(&format!("\n {}\n", *text)).unwrap();
        assert_eq!(read.reveal(), text);
        assert_eq!((read.role(), read.digest(), read.id()), (role, Digest([0x5a; 32]), token.id()));
        assert_eq!(read.key().unwrap().public(), token.key().unwrap().public());
    }
}

#[test]
fn an_error_says_which_part_is_wrong_and_nothing_of_the_secret() {
    let text = token(Role::Edge).reveal();
    let secret = text.rsplit('-').next().unwrap();
    let parts: Vec<&str> = text.split('-').collect();
    let with = |at: usize, part: &str| {
        let mut parts = parts.clone();
        parts[at] = part;
        parts.join("-")
    };
    let upper = secret.to_uppercase();
    for (text, expected) in [
        (String::new(), TokenError::Empty),
        (" \n".to_owned(), TokenError::Empty),
        ("hello".to_owned(), TokenError::Prefix),
        (with(0, "rmr2"), TokenError::Prefix),
        (format!("{}-more", *text), TokenError::Parts(6)),
        (parts[..4].join("-"), TokenError::Parts(4)),
        (with(1, "voter"), TokenError::Role),
        (with(1, "Server"), TokenError::Role),
        (with(2, "5a5a"), TokenError::Digest),
        (with(3, "0"), TokenError::Id),
        (with(3, "+000000000000000"), TokenError::Id),
        (with(4, &secret[..63]), TokenError::Secret),
        (with(4, &format!("{secret}0")), TokenError::Secret),
        (with(4, &upper), TokenError::Secret),
        (with(1, "server"), TokenError::Mixed),
        (with(2, &"5b".repeat(32)), TokenError::Mixed),
        (with(3, "0123456789abcdef"), TokenError::Mixed),
        (with(4, &"0".repeat(64)), TokenError::Mixed),
    ] {
        let error = JoinToken::parse(&text).unwrap_err();
        assert_eq!(error, expected, "{text}");
        let shown = format!("{error} {error:?}");
        assert!(!shown.contains(secret) && !shown.contains(&upper), "{shown}");
    }
}

#[test]
fn debug_shows_no_secret() {
    let offline = OfflineTokens::generate().unwrap();
    let shown = format!("{offline:?} {:?} {:?}", offline.server.key(), offline.edge);
    for token in offline.all() {
        let text = token.reveal();
        let secret = text.rsplit('-').next().unwrap();
        assert!(!shown.contains(&secret[..16]), "{shown}");
        assert!(shown.contains(&token.id().to_string()), "{shown}");
    }
}

#[test]
fn offline_tokens_follow_from_the_servers_and_not_the_reverse() {
    let made = OfflineTokens::generate().unwrap();
    let server = JoinToken::parse(&made.server.reveal()).unwrap();
    let again = server.offline_tokens().unwrap().unwrap();
    for (one, other) in made.all().into_iter().zip(again.all()) {
        assert_eq!(one.reveal(), other.reveal());
        assert_eq!(one.digest(), server.bootstrap_key().unwrap().unwrap().digest());
    }
    let roles: Vec<Role> = made.all().iter().map(|token| token.role()).collect();
    assert_eq!(roles, [Role::Server, Role::Edge, Role::Relay]);
    for below in [&made.edge, &made.relay] {
        assert!(below.bootstrap_key().unwrap().is_none());
        assert!(below.offline_tokens().unwrap().is_none());
        assert!(BootstrapAuthority::of(below).unwrap().is_none());
    }
    // The key that signs proofs is not the bootstrap key.
    assert_ne!(server.key().unwrap().digest(), server.digest());
    // A token that was created by a cluster cannot bootstrap one.
    assert!(BootstrapAuthority::of(&token(Role::Server)).unwrap().is_none());
    assert!(token(Role::Server).offline_tokens().unwrap().is_none());
}

/// The derivations are part of the protocol: every release must derive the same keys and tokens.
#[test]
fn derivations_are_frozen() {
    let fixture = include_str!("../../../../tests/fixtures/join-token-1.txt");
    let mut lines = fixture.lines();
    let server = JoinToken::parse(lines.next().unwrap()).unwrap();
    let offline_tokens = server.offline_tokens().unwrap().expect("the fixture was made offline");
    assert_eq!(*offline_tokens.edge.reveal(), lines.next().unwrap());
    assert_eq!(*offline_tokens.relay.reveal(), lines.next().unwrap());
    let digest = server.key().unwrap().digest().to_string();
    assert_eq!(digest, lines.next().unwrap());
}

#[test]
fn a_proof_is_good_for_one_token_one_connection_and_one_key() {
    let token = token(Role::Edge);
    let (key, other) = (token.key().unwrap(), Key::generate().unwrap());
    let (mine, theirs) = (Key::generate().unwrap().spki(), Key::generate().unwrap().spki());
    let proof = prove(&key, &[1; 32], &mine).unwrap();
    assert!(verify_proof(key.public(), &[1; 32], &mine, &proof));
    assert!(!verify_proof(key.public(), &[2; 32], &mine, &proof), "another connection");
    assert!(!verify_proof(key.public(), &[1; 32], &theirs, &proof), "another key");
    assert!(!verify_proof(other.public(), &[1; 32], &mine, &proof), "another token");
    assert!(!verify_proof(&[], &[1; 32], &mine, &proof), "no public key at all");
    for at in 0..proof.len() {
        let mut bent = proof.clone();
        bent[at] ^= 1;
        assert!(!verify_proof(key.public(), &[1; 32], &mine, &bent), "byte {at}");
    }
}

proptest! {
    #[test]
    fn no_text_makes_the_parser_panic(text in "\\PC*") {
        let _ = JoinToken::parse(&text);
        let _ = JoinToken::parse(&format!("rmr1-{text}"));
    }

    #[test]
    fn a_token_changed_anywhere_is_refused(at in 0usize..160, to in "[0-9a-f-]") {
        let text = token(Role::Edge).reveal();
        let at = at % text.len();
        let mut bent = text.to_string();
        bent.replace_range(at..=at, &to);
        prop_assume!(bent != *text);
        prop_assert!(JoinToken::parse(&bent).is_err());
    }

    #[test]
    fn a_token_cut_anywhere_is_refused(at in 0usize..160) {
        let text = token(Role::Server).reveal();
        let at = at % text.len();
        prop_assert!(JoinToken::parse(&text[..at]).is_err());
        prop_assert!(at == 0 || JoinToken::parse(&text[at..]).is_err());
    }
}

#[test]
fn the_first_servers_share_the_bootstrap_key_and_nothing_else() {
    let tokens = JoinToken::for_first_servers(2).unwrap();
    let [one, other] = [0, 1].map(|nth| JoinToken::parse(&tokens[nth].reveal()).unwrap());
    for token in [&one, &other] {
        assert_eq!(token.bootstrap_key().unwrap().unwrap().digest(), one.digest());
        assert!(token.offline_tokens().unwrap().is_none(), "it would yield tokens for edges");
        let public = token.public().unwrap();
        assert_eq!(crate::PublicToken::parse(&public.to_string()), Some(public));
    }
    assert_ne!(one.id(), other.id());
    assert_ne!(one.public().unwrap().key, other.public().unwrap().key);
}
