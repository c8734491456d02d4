//! Responses that arrive line by line.

use std::time::Duration;

use anyhow::anyhow;
use http::Method;

use remora_model::limits;

use super::Api;
use crate::cli::Result;

/// Effectively no timeout: a stream lasts until its reader drops it.
const NO_TIMEOUT: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// A streaming response that is read line by line.
pub(in crate::cli) struct Lines<'a> {
    api: &'a Api,
    response: reqwest::Response,
    rest: Vec<u8>,
}

impl Api {
    /// Sends a request without a timeout, and returns the response as a stream of lines.
    pub(in crate::cli) async fn lines(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
    ) -> Result<Lines<'_>> {
        let request = self.request(method, path).await?;
        let response = self.start(request.timeout(NO_TIMEOUT).body(body)).await?;
        Ok(Lines { api: self, response, rest: Vec::new() })
    }
}

impl Lines<'_> {
    /// Returns the next line with its newline, or none at the end of the stream.
    pub(in crate::cli) async fn next(&mut self) -> Result<Option<Vec<u8>>> {
        let label = &self.api.endpoint.label;
        loop {
            if let Some(end) = self.rest.iter().position(|byte| *byte == b'\n') {
                let rest = self.rest.split_off(end + 1);
                return Ok(Some(std::mem::replace(&mut self.rest, rest)));
            }
            let chunk = self.response.chunk().await.map_err(|error| self.api.failure(&error))?;
            match chunk {
                Some(chunk) => self.rest.extend_from_slice(&chunk),
                None if self.rest.is_empty() => return Ok(None),
                None => return Ok(Some(std::mem::take(&mut self.rest))),
            }
            if self.rest.len() > limits::CLI_RESPONSE {
                let max_bytes = limits::CLI_RESPONSE;
                return Err(anyhow!("a line of {label} has more than {max_bytes} bytes").into());
            }
        }
    }
}
