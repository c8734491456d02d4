//! Hashes and verifies passwords, a few at a time.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use zeroize::Zeroizing;

use remora_access::{BCRYPT_COST_MAX, PasswordHash};
use remora_lifecycle::{rng, run_blocking};
use remora_model::limits;

use crate::peer::messages::auth::LoginError;

/// Hashes passwords on blocking threads. All clients of this agent share its limits.
pub struct PasswordHasher {
    hashing: Arc<Semaphore>,
    waiting: Arc<Semaphore>,
}

impl Default for PasswordHasher {
    fn default() -> PasswordHasher {
        PasswordHasher {
            hashing: Arc::new(Semaphore::new(limits::HASHES_AT_ONCE)),
            waiting: Arc::new(Semaphore::new(limits::HASHES_AT_ONCE + limits::HASHES_WAITING)),
        }
    }
}

impl PasswordHasher {
    /// Hashes a new password.
    pub async fn hash(&self, password: Zeroizing<String>) -> Result<PasswordHash, LoginError> {
        let len = password.len();
        let max = limits::PASSWORD;
        if len > max {
            return Err(LoginError::TooLong { len, max });
        }
        let salt: remora_identity::Salt = rng::random();
        let _permit = self.hash_permit().await?;
        let hash = run_blocking(move || remora_identity::hash_password(&password, &salt)).await;
        match hash {
            Ok(Some(hash)) => Ok(PasswordHash(hash.into())),
            Ok(None) => Err(LoginError::Failed("not enough memory".to_owned())),
            Err(error) => Err(LoginError::Failed(error.to_string())),
        }
    }

    /// Returns whether `hash` is that of the password.
    pub async fn verify(
        &self,
        password: Zeroizing<String>,
        hash: PasswordHash,
    ) -> Result<bool, LoginError> {
        let permit = self.hash_permit().await?;
        let verify = move || {
            // The thread holds the permit, because it continues if the client disconnects.
            let _permit = permit;
            is_password(&password, &hash)
        };
        run_blocking(verify).await.map_err(|error| LoginError::Failed(error.to_string()))
    }

    /// Waits until a password may be hashed. The number of concurrent hashes is limited, because
    /// each takes a core and some memory.
    async fn hash_permit(&self) -> Result<[OwnedSemaphorePermit; 2], LoginError> {
        let waiting = self.waiting.clone().try_acquire_owned().map_err(|_| LoginError::Busy)?;
        let hash_permit =
            self.hashing.clone().acquire_owned().await.map_err(|_| LoginError::Busy)?;
        Ok([waiting, hash_permit])
    }
}

fn is_password(password: &str, hash: &PasswordHash) -> bool {
    match hash.bcrypt_cost() {
        Some(..=BCRYPT_COST_MAX) => remora_identity::is_bcrypt_password(password, &hash.0),
        Some(_) => false,
        None => remora_identity::is_password(password, &hash.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bcrypt_hashes_are_verified_up_to_the_maximum_cost() {
        // From the C library's crypt(3).
        let hash = "$2a$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW";
        assert!(is_password("secret", &PasswordHash(hash.into())));
        assert!(!is_password("secret2", &PasswordHash(hash.into())));
        // Verifying this one would take days.
        assert!(!is_password("secret", &PasswordHash(hash.replace("$04$", "$31$").into())));
        assert!(!is_password("secret", &PasswordHash("$2a$05$".into())));
    }
}
