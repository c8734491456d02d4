//! Join tokens.

use std::fmt;

use data_encoding::HEXLOWER;
use zeroize::Zeroizing;

use remora_model::{Digest, Role, TokenId, bare, unhex};

use super::IdentityError;
use super::key::Key;
use super::key_derivation::Secret;

const PREFIX: &str = "rmr1";
const TOKEN_KEY: &str = "token";
const BOOTSTRAP_KEY: &str = "founding";

/// A join token: `rmr1-<role>-<digest>-<id>-<secret>`, with all parts but the role in hex digits.
/// `Debug` and errors never show the secret; only `reveal` does.
#[derive(Clone)]
pub struct JoinToken {
    role: Role,
    digest: Digest,
    id: TokenId,
    secret: Secret,
}

/// Why a text is not a join token. Never contains the secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error("the join token is empty")]
    Empty,
    #[error(
        "no join token: it has {0} parts between dashes, a token has 5 (rmr1-role-digest-id-secret)"
    )]
    Parts(usize),
    #[error("no join token of a kind this release knows: it must begin with {PREFIX}-")]
    Prefix,
    #[error("the join token's role (part 2) must be server, edge or relay")]
    Role,
    #[error("the join token's digest (part 3) must be 64 hex digits in lower case")]
    Digest,
    #[error("the join token's id (part 4) must be 16 hex digits in lower case")]
    Id,
    #[error("the join token's secret (part 5) must be 64 hex digits in lower case")]
    Secret,
    #[error("the join token is damaged: its parts do not belong together, copy it again")]
    Mixed,
    #[error("the join token's key cannot be derived")]
    Key,
}

impl JoinToken {
    /// Creates a token for agents of `role` that must trust the key with this digest.
    pub fn generate(role: Role, digest: Digest) -> Result<JoinToken, IdentityError> {
        JoinToken::new(role, digest, Secret::random()?)
    }

    /// Creates a token for each of the first servers of a cluster that does not exist yet. All yield
    /// the same bootstrap key, by which the servers recognize each other. But none can be computed
    /// from another, so a removed server cannot pose as one that remains.
    pub fn for_first_servers(count: usize) -> Result<Vec<JoinToken>, IdentityError> {
        let secret = Secret::random()?;
        let digest = secret.shared().key(BOOTSTRAP_KEY)?.digest();
        (0..count).map(|_| JoinToken::new(Role::Server, digest, secret.sibling()?)).collect()
    }

    fn new(role: Role, digest: Digest, secret: Secret) -> Result<JoinToken, IdentityError> {
        let id = derive_id(role, &digest, &secret)?;
        Ok(JoinToken { role, digest, id, secret })
    }

    /// Parses what `reveal` returns. Ignores white space and quotes around it.
    pub fn parse(text: &str) -> Result<JoinToken, TokenError> {
        let text = bare(text);
        if text.is_empty() {
            return Err(TokenError::Empty);
        }
        let parts: Vec<&str> = text.split('-').collect();
        if parts.first() != Some(&PREFIX) {
            return Err(TokenError::Prefix);
        }
        let &[_, role, digest, id, secret] = parts.as_slice() else {
            return Err(TokenError::Parts(parts.len()));
        };
        let roles = [Role::Server, Role::Edge, Role::Relay];
        let role =
            roles.into_iter().find(|known| known.as_str() == role).ok_or(TokenError::Role)?;
        let digest = Digest::parse(digest).ok_or(TokenError::Digest)?;
        let id = TokenId::parse(id).ok_or(TokenError::Id)?;
        let secret = Secret::parse(secret).ok_or(TokenError::Secret)?;
        let token = JoinToken::new(role, digest, secret).map_err(|_| TokenError::Key)?;
        if token.id == id { Ok(token) } else { Err(TokenError::Mixed) }
    }

    /// Returns the whole token, with its secret. It may be shown only to the client that asked for
    /// it.
    pub fn reveal(&self) -> Zeroizing<String> {
        let role = self.role.as_str();
        let secret = self.secret.reveal();
        let (digest, id) = (self.digest.to_string(), self.id.to_string());
        // `join` allocates once, so it leaves no copy of the secret in freed memory.
        Zeroizing::new([PREFIX, role, digest.as_str(), id.as_str(), secret.as_str()].join("-"))
    }

    /// Returns the highest role that an agent can get with this token. A server token also admits
    /// edges.
    pub fn role(&self) -> Role {
        self.role
    }

    /// Returns the digest of the key that must be above the certificate of the server that answers.
    pub fn digest(&self) -> Digest {
        self.digest
    }

    pub fn id(&self) -> TokenId {
        self.id
    }

    /// Returns the key that signs the join proof. The cluster knows its public half.
    pub fn key(&self) -> Result<Key, IdentityError> {
        self.secret.key(TOKEN_KEY)
    }

    /// Returns the bootstrap key, if this is a server token that was created offline. Its holder
    /// may bootstrap the cluster.
    pub fn bootstrap_key(&self) -> Result<Option<Key>, IdentityError> {
        if self.role != Role::Server {
            return Ok(None);
        }
        match self.bootstrap_key_from(&self.secret)? {
            Some(key) => Ok(Some(key)),
            None => self.bootstrap_key_from(&self.secret.shared()),
        }
    }

    fn bootstrap_key_from(&self, secret: &Secret) -> Result<Option<Key>, IdentityError> {
        let key = secret.key(BOOTSTRAP_KEY)?;
        Ok((key.digest() == self.digest).then_some(key))
    }

    /// Returns what a cluster stores to verify this token.
    pub fn public(&self) -> Result<PublicToken, IdentityError> {
        Ok(PublicToken { id: self.id, key: self.key()?.public().to_vec() })
    }

    /// Returns the tokens that were created together with this one, if it is the server token of
    /// [`OfflineTokens`].
    pub fn offline_tokens(&self) -> Result<Option<OfflineTokens>, IdentityError> {
        if self.role != Role::Server || self.bootstrap_key_from(&self.secret)?.is_none() {
            return Ok(None);
        }
        let derived = |role: Role| {
            let secret = self.secret.derive::<32>(&[b"secret: ", role.as_str().as_bytes()])?;
            JoinToken::new(role, self.digest, Secret::new(*secret))
        };
        let (edge, relay) = (derived(Role::Edge)?, derived(Role::Relay)?);
        Ok(Some(OfflineTokens { server: self.clone(), edge, relay }))
    }
}

/// The part of a join token that is no secret. Its text is `<id>-<key>` in hex digits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublicToken {
    pub id: TokenId,
    /// The public half of [`JoinToken::key`].
    pub key: Vec<u8>,
}

impl PublicToken {
    /// The length of an uncompressed point of P-256.
    const KEY_LEN: usize = 65;

    pub fn parse(text: &str) -> Option<PublicToken> {
        let (id, key) = text.split_once('-')?;
        let key: [u8; PublicToken::KEY_LEN] = unhex(key)?;
        Some(PublicToken { id: TokenId::parse(id)?, key: key.to_vec() })
    }
}

impl fmt::Display for PublicToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-", self.id)?;
        HEXLOWER.encode_write(&self.key, f)
    }
}

/// Tokens that were created before there is a cluster. The edge and relay tokens are derived from
/// the server token, which cannot be computed from them.
#[derive(Debug, Clone)]
pub struct OfflineTokens {
    /// Contains the key with which the cluster is bootstrapped. Must never be given to a sidecar.
    pub server: JoinToken,
    pub edge: JoinToken,
    pub relay: JoinToken,
}

impl OfflineTokens {
    pub fn generate() -> Result<OfflineTokens, IdentityError> {
        let secret = Secret::random()?;
        let digest = secret.key(BOOTSTRAP_KEY)?.digest();
        let server = JoinToken::new(Role::Server, digest, secret)?;
        let offline_tokens = server.offline_tokens()?;
        offline_tokens.ok_or_else(|| {
            IdentityError::Crypto("the bootstrap key does not match its token".to_owned())
        })
    }

    /// Returns the tokens that a cluster knows from the start, if it is bootstrapped with the
    /// first.
    pub fn all(&self) -> [&JoinToken; 3] {
        [&self.server, &self.edge, &self.relay]
    }
}

/// Derives the token's id from all other parts, so that parsing detects a copying error. The id
/// reveals nothing about the secret.
fn derive_id(role: Role, digest: &Digest, secret: &Secret) -> Result<TokenId, IdentityError> {
    let bytes = secret.derive::<8>(&[b"id: ", role.as_str().as_bytes(), &digest.0])?;
    Ok(TokenId(u64::from_be_bytes(*bytes)))
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (role, id) = (self.role.as_str(), self.id);
        write!(f, "JoinToken({role}, id {id}, redacted)")
    }
}
