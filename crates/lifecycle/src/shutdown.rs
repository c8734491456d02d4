//! The signal to stop, handed down to every task.

use tokio_util::sync::CancellationToken;

/// A shutdown signal. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Shutdown {
    token: CancellationToken,
}

impl Shutdown {
    pub fn begin(&self) {
        self.token.cancel();
    }

    pub fn has_begun(&self) -> bool {
        self.token.is_cancelled()
    }

    pub async fn begun(&self) {
        self.token.cancelled().await;
    }

    /// Returns a shutdown that begins with this one, or earlier on its own.
    pub fn child(&self) -> Shutdown {
        Shutdown { token: self.token.child_token() }
    }

    /// Returns the future's result, or none if the shutdown begins first.
    pub async fn or<F: Future>(&self, future: F) -> Option<F::Output> {
        tokio::select! {
            biased;
            () = self.token.cancelled() => None,
            output = future => Some(output),
        }
    }
}
