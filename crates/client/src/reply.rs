//! An agent's response, and its conversion into a value or an error.

use std::time::Duration;

use http::{HeaderMap, StatusCode};
use serde::de::DeserializeOwned;

use remora_admin_api::Referral;

use crate::rejection::{Rejection, body_message};
use crate::{Client, Error, Result, Visibility};

/// The result of a read of Consul's API, with what its headers say.
#[derive(Debug)]
pub struct Listing<T> {
    pub items: T,
    /// The index for the next blocking query.
    pub index: Option<u64>,
    /// Number of keys that the agent omitted because they are not UTF-8.
    pub omitted: u64,
    pub visibility: Visibility,
    /// The age of the data, if its source is unreachable.
    pub age: Option<Duration>,
}

/// An HTTP response whose body has been read.
pub(crate) struct Reply<'a> {
    client: &'a Client,
    pub(crate) status: StatusCode,
    pub(crate) body: Vec<u8>,
    pub(crate) headers: HeaderMap,
    /// The path of the request, without its query.
    path: String,
}

impl<'a> Reply<'a> {
    /// Returns a reply with the status and headers of a response, and no body yet.
    pub(crate) fn from_head(client: &'a Client, response: &reqwest::Response) -> Self {
        Reply {
            client,
            status: response.status(),
            body: Vec::new(),
            headers: response.headers().clone(),
            path: response.url().path().to_owned(),
        }
    }

    /// Fails unless the status is 2xx.
    pub(crate) fn check(&self) -> Result {
        if self.status.is_success() { Ok(()) } else { Err(self.error()) }
    }

    pub(crate) fn error(&self) -> Error {
        let Reply { client, status, path, .. } = self;
        let agent = &client.agents.current().label;
        let has_token = client.has_credentials();
        let message = body_message(&self.body);
        let rejection = Rejection { agent, path, has_token, status: *status, message: &message };
        let explanation = match Referral::from_headers(&self.headers) {
            Some(server) => (client.explain_referral)(agent, &server),
            None => rejection.explain(),
        };
        Error::Rejected { status: *status, message, explanation }
    }

    /// Decodes the body, whatever the status.
    pub(crate) fn decode<T: DeserializeOwned>(&self) -> Result<T> {
        serde_json::from_slice(&self.body).map_err(|_| self.client.unexpected_response())
    }

    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T> {
        self.check()?;
        self.decode()
    }

    /// Decodes a response whose status 404 means that there is nothing.
    pub(crate) fn json_or_default<T: DeserializeOwned + Default>(&self) -> Result<T> {
        if self.status == StatusCode::NOT_FOUND { Ok(T::default()) } else { self.json() }
    }

    pub(crate) fn listing<T: DeserializeOwned>(&self) -> Result<Listing<T>> {
        Ok(self.with_headers(self.json()?))
    }

    /// Decodes a listing whose status 404 means that there is nothing.
    pub(crate) fn listing_or_default<T: DeserializeOwned + Default>(&self) -> Result<Listing<T>> {
        Ok(self.with_headers(self.json_or_default()?))
    }

    fn with_headers<T>(&self, items: T) -> Listing<T> {
        Listing {
            items,
            index: self.number("x-consul-index"),
            omitted: self.number("x-remora-omitted").unwrap_or(0),
            visibility: Visibility::of(&self.headers, self.client.has_credentials()),
            age: self.number("x-consul-lastcontact").map(Duration::from_millis).filter(|_| {
                self.headers.get("x-consul-knownleader").is_some_and(|it| it == "false")
            }),
        }
    }

    fn number(&self, header: &str) -> Option<u64> {
        self.headers.get(header)?.to_str().ok()?.parse().ok()
    }
}
