//! Hashes and verifies passwords, a few at a time.

use tokio::sync::{Semaphore, SemaphorePermit};
use zeroize::Zeroizing;

use remora_access::PasswordHash;
use remora_lifecycle::{rng, run_blocking};
use remora_model::limits;

use crate::peer::messages::auth::LoginError;

/// Hashes passwords on blocking threads. All clients of this agent share its limits.
pub struct PasswordHasher {
    hashing: Semaphore,
    waiting: Semaphore,
}

impl Default for PasswordHasher {
    fn default() -> PasswordHasher {
        PasswordHasher {
            hashing: Semaphore::new(limits::HASHES_AT_ONCE),
            waiting: Semaphore::new(limits::HASHES_AT_ONCE + limits::HASHES_WAITING),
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
        let _permit = self.hash_permit().await?;
        let is_correct =
            run_blocking(move || remora_identity::is_password(&password, &hash.0)).await;
        is_correct.map_err(|error| LoginError::Failed(error.to_string()))
    }

    /// Waits until a password may be hashed. The number of concurrent hashes is limited, because
    /// each takes a core and some memory.
    async fn hash_permit(&self) -> Result<(SemaphorePermit<'_>, SemaphorePermit<'_>), LoginError> {
        let waiting = self.waiting.try_acquire().map_err(|_| LoginError::Busy)?;
        let hash_permit = self.hashing.acquire().await.map_err(|_| LoginError::Busy)?;
        Ok((waiting, hash_permit))
    }
}
