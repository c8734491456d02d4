//! Bodies that are too large to keep in memory, or that do not end.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use bytes::Bytes;
use http::Method;

use remora_model::limits;

use crate::reply::Reply;
use crate::{Client, Error, Result};

/// Effectively no timeout: a stream lasts until its reader drops it.
pub(crate) const NO_TIMEOUT: Duration = Duration::from_secs(100 * 365 * 24 * 3600);
/// Timeout of a backup's upload or download.
pub(crate) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3600);
/// Bytes that an upload reads from its file at once.
const CHUNK_SIZE: usize = 256 * 1024;

/// The body of a successful response, which is read either in chunks or in lines.
pub struct BodyStream<'a> {
    pub(crate) client: &'a Client,
    response: reqwest::Response,
    /// What follows the last line that was returned.
    rest: Vec<u8>,
}

impl Client {
    pub(crate) async fn stream(&self, request: reqwest::RequestBuilder) -> Result<BodyStream<'_>> {
        let response = self.start(request).await?;
        if !response.status().is_success() {
            return Err(self.read(response, limits::CLI_RESPONSE).await?.error());
        }
        Ok(BodyStream { client: self, response, rest: Vec::new() })
    }

    /// Sends a whole file as the body of a PUT request. `on_progress` gets the size of each chunk.
    pub(crate) async fn upload(
        &self,
        path: &str,
        file: File,
        on_progress: impl Fn(usize) + Send + 'static,
    ) -> Result<Reply<'_>> {
        let mut offset = 0;
        let chunks = std::iter::from_fn(move || {
            let mut chunk = vec![0; CHUNK_SIZE];
            let len = match file.read_at(&mut chunk, offset) {
                Ok(0) => return None,
                Ok(len) => len,
                Err(error) => return Some(Err(error)),
            };
            offset += len as u64;
            on_progress(len);
            chunk.truncate(len);
            Some(Ok(chunk))
        });
        let body = reqwest::Body::wrap_stream(futures::stream::iter(chunks));
        let request = self.request(Method::PUT, path).await?.timeout(TRANSFER_TIMEOUT);
        // A restore invalidates all login tokens.
        self.forget_login();
        self.exchange(request.body(body)).await
    }
}

impl BodyStream<'_> {
    pub async fn next_chunk(&mut self) -> Result<Option<Bytes>> {
        self.response.chunk().await.map_err(|error| self.client.failure(&error))
    }

    /// Returns the next line with its newline, or none at the end of the stream.
    pub async fn next_line(&mut self) -> Result<Option<Vec<u8>>> {
        loop {
            if let Some(end) = self.rest.iter().position(|byte| *byte == b'\n') {
                let rest = self.rest.split_off(end + 1);
                return Ok(Some(std::mem::replace(&mut self.rest, rest)));
            }
            match self.next_chunk().await? {
                Some(chunk) => self.rest.extend_from_slice(&chunk),
                None if self.rest.is_empty() => return Ok(None),
                None => return Ok(Some(std::mem::take(&mut self.rest))),
            }
            if self.rest.len() > limits::CLI_RESPONSE {
                return Err(Error::TooLarge { agent: self.client.agents.current().label.clone() });
            }
        }
    }
}
