//! An agent's response, and its conversion into a value or an error.

use anyhow::anyhow;
use http::StatusCode;
use serde::de::DeserializeOwned;

use remora_admin::Referral;

use super::rejection::{Rejection, body_message};
use super::{Visibility, referral};
use crate::cli::{CliError, Result, translated_arguments};

/// An HTTP response whose body has been read.
#[derive(Debug)]
pub(in crate::cli) struct Reply {
    pub(in crate::cli) status: StatusCode,
    pub(in crate::cli) body: Vec<u8>,
    /// The `X-Consul-Index` header: the index for the next blocking query.
    pub(in crate::cli) index: Option<u64>,
    /// Number of keys that the agent omitted because they are not UTF-8.
    pub(in crate::cli) omitted: u64,
    pub(in crate::cli) visibility: Visibility,
    /// The agent's address, as error messages show it.
    label: String,
    /// The path of the request, without its query.
    path: String,
    has_token: bool,
    referral: Option<Box<Referral>>,
}

impl Reply {
    /// Returns a reply with the status and headers of a response, and no body yet.
    pub(super) fn from_head(response: &reqwest::Response, label: &str, has_token: bool) -> Reply {
        let headers = response.headers();
        let number = |name| headers.get(name)?.to_str().ok()?.parse().ok();
        Reply {
            status: response.status(),
            body: Vec::new(),
            index: number("x-consul-index"),
            omitted: number("x-remora-omitted").unwrap_or(0),
            visibility: Visibility::of(headers, has_token),
            label: label.to_owned(),
            path: response.url().path().to_owned(),
            has_token,
            referral: Referral::from_headers(headers).map(Box::new),
        }
    }

    /// Turns a status other than 2xx into an error that states the cause and the remedy.
    pub(in crate::cli) fn success(self) -> Result<Reply> {
        if self.status.is_success() { Ok(self) } else { Err(self.error()) }
    }

    pub(super) fn error(&self) -> CliError {
        if let Some(server) = &self.referral {
            let arguments = translated_arguments();
            return anyhow!(referral::explain(&self.label, server, &arguments)).into();
        }
        let rejection = Rejection {
            agent: &self.label,
            path: &self.path,
            has_token: self.has_token,
            status: self.status,
            message: &body_message(&self.body),
        };
        anyhow!(rejection.explain()).into()
    }

    pub(in crate::cli) fn json<T: DeserializeOwned>(&self) -> Result<T> {
        let unexpected = |_| {
            anyhow!(
                "unexpected response from {}: it is not a Remora agent, or one of another \
                 release; check --http-addr",
                self.label
            )
        };
        Ok(serde_json::from_slice(&self.body).map_err(unexpected)?)
    }
}
