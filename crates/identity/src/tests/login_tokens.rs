//! Tokens of etcd's users: valid, expired, forged.

use std::time::Duration;

use super::day;
use crate::login_token::LoginTokenKey;
use crate::{CertificateAuthority, LoginToken};

fn pass() -> LoginToken {
    LoginToken { user: "bob".to_owned(), generation: 7, ends: day() + Duration::from_secs(300) }
}

#[test]
fn a_signed_token_round_trips() {
    let key = LoginTokenKey::derive(&[1; 32]).unwrap();
    let token = key.sign(&pass());
    assert_eq!(key.verify(&token), Some(pass()));
    let odd = LoginToken { user: "b.o b/\u{e9}".to_owned(), ..pass() };
    assert_eq!(key.verify(&key.sign(&odd)), Some(odd));
}

#[test]
fn only_servers_of_the_same_cluster_verify_a_token() {
    let authority = CertificateAuthority::generate(1, None).unwrap();
    let other = CertificateAuthority::from_bundle(&authority.to_bundle().unwrap()).unwrap();
    let token = authority.cluster_keys().sign(&pass());
    assert_eq!(other.cluster_keys().verify(&token), Some(pass()));
    let stranger = CertificateAuthority::generate(1, None).unwrap().cluster_keys();
    assert_eq!(stranger.verify(&token), None);
    // A key that is derived from other bytes does not verify the token.
    let raw = LoginTokenKey::derive(&[1; 32]).unwrap();
    assert_eq!(raw.verify(&token), None);
}

#[test]
fn no_letter_of_a_token_can_be_changed() {
    let key = LoginTokenKey::derive(&[1; 32]).unwrap();
    let token = key.sign(&pass());
    for at in 0..token.len() {
        let mut other = token.clone().into_bytes();
        other[at] = if other[at] == b'A' { b'B' } else { b'A' };
        let other = String::from_utf8(other).unwrap();
        // The last letter of each half has unused bits, which must be zero.
        assert_eq!(key.verify(&other), None, "letter {at}");
    }
    let long = "A".repeat(5000);
    for other in ["", ".", "a.b", "A", &token[1..], &format!("{token}."), &long] {
        assert_eq!(key.verify(other), None, "{other}");
    }
}
