//! Tests of identities: time is an argument, files are in temporary directories.

mod authority;
mod files;
mod join_tokens;
mod login_tokens;
mod passwords;
mod rotation;
mod verification;

use std::time::{Duration, SystemTime};

use remora_lifecycle::rng;
use remora_model::{NodeId, Role};

use super::{AgentCertificate, CertificateAuthority, Key, Lifetimes, OfflineTokens};

/// A day in 2026, in whole seconds like the dates of certificates.
fn day() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(1_790_000_000)
}

fn seconds(n: u64) -> Duration {
    Duration::from_secs(n)
}

/// One hour, with ten minutes of grace and one minute of skew.
fn short() -> Lifetimes {
    Lifetimes { leaf: seconds(3600), grace: seconds(600), skew: seconds(60) }
}

/// Returns the certificate that `authority` issues to the agent `node` on that day.
fn member(authority: &CertificateAuthority, role: Role, node: u64) -> AgentCertificate {
    let key = Key::generate().unwrap();
    let request = key.request().unwrap();
    let chain = authority.issue(&request, role, NodeId(node), &short(), day()).unwrap();
    AgentCertificate::new(key, chain).unwrap()
}

fn slices(chain: &[Vec<u8>]) -> Vec<&[u8]> {
    chain.iter().map(Vec::as_slice).collect()
}

/// This holds in a simulation. Elsewhere no two keys are equal.
#[test]
fn keys_and_tokens_follow_from_a_seed() {
    let made = |seed: u64| {
        rng::seed(seed);
        let tokens = OfflineTokens::generate().unwrap();
        (Key::generate().unwrap().digest(), tokens.relay.reveal())
    };
    let fresh = (Key::generate().unwrap(), Key::generate().unwrap());
    assert_ne!(fresh.0.digest(), fresh.1.digest());
    assert_eq!(made(1), made(1));
    assert_ne!(made(1), made(2));
}
