//! Shares the status without exposing the lock of its channel.
//!
//! A caller that held a `watch::Ref` could take another lock under it. Once the publisher waits for
//! that reader, all other readers wait too, and one of them may hold that other lock.

use std::sync::Arc;

use tokio::sync::watch::{self, error::RecvError};

use super::status::Status;

/// A subscription to this server's status. Waits fail once Raft has ended.
#[derive(Clone)]
pub struct StatusWatch(pub(super) watch::Receiver<Arc<Status>>);

impl StatusWatch {
    pub fn get(&self) -> Arc<Status> {
        self.0.borrow().clone()
    }

    pub async fn changed(&mut self) -> Result<(), RecvError> {
        self.0.changed().await
    }

    /// Returns the first status that meets the condition, which may take locks.
    pub async fn wait_for(
        &mut self,
        condition: impl Fn(&Status) -> bool,
    ) -> Result<Arc<Status>, RecvError> {
        loop {
            let status = self.0.borrow_and_update().clone();
            if condition(&status) {
                return Ok(status);
            }
            self.changed().await?;
        }
    }
}
