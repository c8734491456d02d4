//! How an edge or relay refers an operator to a server.

use std::net::IpAddr;

use http::{HeaderMap, HeaderName, HeaderValue};
use serde::{Deserialize, Serialize};
use url::{Host, Url};

pub const REFERRAL_HEADER: HeaderName = HeaderName::from_static("x-remora-server");

/// A live server, as JSON in the header `X-Remora-Server` of a response with status 421.
#[derive(Debug, Serialize, Deserialize)]
pub struct Referral {
    pub name: String,
    /// The address at which other agents reach the server.
    pub host: IpAddr,
    /// None if the server listens for HTTP on unix sockets only.
    pub url: Option<String>,
}

impl Referral {
    pub fn from_headers(headers: &HeaderMap) -> Option<Referral> {
        serde_json::from_slice(headers.get(REFERRAL_HEADER)?.as_bytes()).ok()
    }

    /// Returns whether the URL can work from another host.
    pub fn is_remotely_reachable(&self) -> bool {
        let url = self.url.as_deref().and_then(|url| Url::parse(url).ok());
        match url.as_ref().and_then(Url::host) {
            Some(Host::Domain(name)) => name != "localhost",
            Some(Host::Ipv4(ip)) => !ip.is_loopback(),
            Some(Host::Ipv6(ip)) => !ip.is_loopback(),
            None => false,
        }
    }

    pub fn to_header(&self) -> Option<HeaderValue> {
        HeaderValue::from_bytes(&serde_json::to_vec(self).ok()?).ok()
    }
}
