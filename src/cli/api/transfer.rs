//! Uploads and downloads of bodies that are too large to keep in memory.

use std::io::Read as _;
use std::time::Duration;

use http::Method;

use super::{Api, Reply};
use crate::cli::Result;
use crate::cli::progress::Progress;
use crate::cli::signals::{Signals, interrupted};

/// Timeout of a backup's upload or download.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3600);
/// Bytes that an upload reads from its file at once.
const CHUNK_SIZE: u64 = 256 * 1024;

impl Api {
    /// Like `download`, but installs no signal handlers. They would stay, and keep signals from
    /// ending the rest of the command.
    pub(in crate::cli) fn stream(
        &self,
        path: &str,
        on_chunk: impl FnMut(&[u8]) -> Result,
    ) -> Result {
        self.runtime.block_on(self.stream_body(path, on_chunk))
    }

    /// Streams the response body to a callback, chunk by chunk. An error status is an error. So is
    /// a termination signal, which lets the caller clean up.
    pub(in crate::cli) fn download(
        &self,
        path: &str,
        on_chunk: impl FnMut(&[u8]) -> Result,
    ) -> Result {
        self.runtime.block_on(async {
            let mut signals = Signals::listen()?;
            tokio::select! {
                done = self.stream_body(path, on_chunk) => done,
                signal = signals.next() => Err(interrupted(signal, "receiving the response")),
            }
        })
    }

    async fn stream_body(&self, path: &str, mut on_chunk: impl FnMut(&[u8]) -> Result) -> Result {
        let request = self.request(Method::GET, path).await?.timeout(TRANSFER_TIMEOUT);
        let mut response = self.start(request).await?;
        while let Some(chunk) = response.chunk().await.map_err(|error| self.failure(&error))? {
            on_chunk(&chunk)?;
        }
        Ok(())
    }

    /// Streams a file as the body of a PUT request.
    pub(in crate::cli) fn upload(
        &self,
        path: &str,
        mut file: std::fs::File,
        progress: &Progress,
    ) -> Result<Reply> {
        let progress = progress.clone();
        let chunks = std::iter::from_fn(move || {
            let mut chunk = Vec::new();
            match file.by_ref().take(CHUNK_SIZE).read_to_end(&mut chunk) {
                Ok(0) => None,
                Ok(len) => {
                    progress.add(len);
                    Some(Ok(chunk))
                }
                Err(error) => Some(Err(error)),
            }
        });
        self.runtime.block_on(async {
            let body = reqwest::Body::wrap_stream(futures::stream::iter(chunks));
            let request = self.request(Method::PUT, path).await?.timeout(TRANSFER_TIMEOUT);
            // A restore invalidates all login tokens.
            self.forget_login();
            self.exchange(request.body(body)).await
        })
    }
}
