//! Agent identity: join tokens, the certificate authority, certificates, and identity files.
//!
//! Nothing here opens a socket, and every decision takes the time as an argument. The chain of trust: a
//! *root* key, pinned by members, certifies a *signing* key, which signs the *leaf* certificates of
//! members. If the cluster was bootstrapped with an offline server token, the *bootstrap* key
//! (`founding` in the state) is derived from that token, and certifies the root as well. So agents
//! that know only the token's digest can verify the chain. After a rotation, each former root
//! certifies its successor in the same way (`succession`).

mod agent_cert;
mod api_certificates;
mod ca;
pub mod checksum;
mod cluster_keys;
mod data_dir;
mod error;
mod join_proof;
mod join_token;
mod key;
mod key_derivation;
mod login_token;
mod password;
mod secret_encryption;
mod sha256;
mod spiffe;
mod succession;
#[cfg(test)]
mod tests;
mod verify;

use std::time::Duration;

pub use agent_cert::{AgentCertificate, is_due};
pub use api_certificates::{ApiAuthority, ApiIssuer};
pub use ca::{BootstrapAuthority, CertificateAuthority, requested_spki};
pub use cluster_keys::{ClusterKeys, KeyRing};
pub use data_dir::{
    BootstrapPledge, BootstrapPromise, DataDir, Identity, LocalMember, LostMembership,
};
pub use error::IdentityError;
pub use join_proof::{Proof, prove, verify_proof};
pub use join_token::{JoinToken, OfflineTokens, PublicToken, TokenError};
pub use key::{Key, certified_key, digest_of};
pub use key_derivation::Secret;
pub use login_token::LoginToken;
pub use password::{Salt, dummy_hash, hash_password, is_bcrypt_password, is_password};
pub use secret_encryption::{SealingKey, digest_of_secret};
pub use sha256::Sha256;
pub use spiffe::Holder;
pub use verify::{
    CertificateRejected, Trust, VerifiedCertificate, stated_holder, verify_chain,
    verify_for_renewal,
};

/// Validity periods of the agents' certificates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lifetimes {
    /// How long a member's certificate is valid after it was issued.
    pub leaf: Duration,
    /// How long an expired certificate can still be renewed.
    pub grace: Duration,
    /// How long before its issue a certificate becomes valid, because clocks differ.
    pub skew: Duration,
}

impl Default for Lifetimes {
    fn default() -> Lifetimes {
        Lifetimes {
            leaf: Duration::from_secs(72 * 3600),
            grace: Duration::from_secs(72 * 3600),
            skew: Duration::from_secs(10 * 60),
        }
    }
}
