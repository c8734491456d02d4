//! Password hashing and verification.

use crate::{dummy_hash, hash_password, is_password};

#[test]
fn a_hash_matches_only_its_own_password() {
    let hash = hash_password("secret", &[7; 16]).unwrap();
    assert!(hash.starts_with("$argon2id$v=19$m=7168,t=5,p=1$"), "{hash}");
    assert!(!hash.contains("secret"));
    assert!(is_password("secret", &hash));
    for other in ["", "Secret", "secret ", "secre"] {
        assert!(!is_password(other, &hash), "{other:?}");
    }
    let salted = hash_password("secret", &[8; 16]).unwrap();
    assert_ne!(hash, salted);
    assert!(is_password("secret", &salted));
    let none = hash_password("", &[7; 16]).unwrap();
    assert!(is_password("", &none) && !is_password(" ", &none));
}

#[test]
fn an_invalid_hash_matches_no_password() {
    let hash = hash_password("secret", &[7; 16]).unwrap();
    let cut = &hash[..hash.len() - 1];
    let weaker = hash.replace("t=5", "t=4");
    let longer = format!("{hash}AAAA");
    for other in ["", "secret", cut, &weaker, &longer, &hash.replace("argon2id", "argon2i")] {
        assert!(!is_password("secret", other), "{other}");
    }
    for password in ["", "secret"] {
        assert!(!is_password(password, &dummy_hash()));
    }
    // Verifying it takes as long as verifying a user's hash.
    let cost = |hash: &str| hash.split('$').take(4).collect::<Vec<_>>().join("$");
    assert_eq!(cost(&dummy_hash()), cost(&hash));
}
