//! Responses that arrive line by line.

use std::time::Duration;

use anyhow::anyhow;
use http::Method;

use crate::cli::Result;
use crate::model::limits;

use super::{Api, Reply, unanswered};

/// Effectively no timeout: a stream lasts until its reader drops it.
const FOR_EVER: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// A streaming response that is read line by line.
pub(in crate::cli) struct Lines<'a> {
    api: &'a Api,
    answer: reqwest::Response,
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
        let request = self.client.request(method, format!("{}{path}", self.place.base));
        let answer = request.timeout(FOR_EVER).body(body).send().await;
        let answer = answer.map_err(|error| unanswered(&self.place.shown, &error))?;
        let status = answer.status();
        let mut lines = Lines { api: self, answer, rest: Vec::new() };
        if !status.is_success() {
            let body = lines.next().await?.unwrap_or_default();
            let shown = self.place.shown.clone();
            Reply::new(status, body, shown).success()?;
        }
        Ok(lines)
    }
}

impl Lines<'_> {
    /// Returns the next line with its newline, or none at the end of the stream.
    pub(in crate::cli) async fn next(&mut self) -> Result<Option<Vec<u8>>> {
        let shown = &self.api.place.shown;
        loop {
            if let Some(end) = self.rest.iter().position(|byte| *byte == b'\n') {
                let rest = self.rest.split_off(end + 1);
                return Ok(Some(std::mem::replace(&mut self.rest, rest)));
            }
            let piece = self.answer.chunk().await.map_err(|error| unanswered(shown, &error))?;
            match piece {
                Some(piece) => self.rest.extend_from_slice(&piece),
                None if self.rest.is_empty() => return Ok(None),
                None => return Ok(Some(std::mem::take(&mut self.rest))),
            }
            if self.rest.len() > limits::CLI_ANSWER {
                let most = limits::CLI_ANSWER;
                return Err(anyhow!("a line of {shown} has more than {most} bytes").into());
            }
        }
    }
}
