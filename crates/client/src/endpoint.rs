//! Parses the address of an agent.

use std::path::PathBuf;

const DEFAULT_PORT: u16 = 8500;

/// The parsed address of an agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// The base URL, without a trailing slash.
    pub base: String,
    /// The address as error messages show it.
    pub label: String,
    pub socket: Option<PathBuf>,
}

/// Why a text is not the address of an agent. Each variant holds the text.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum EndpointError {
    #[error("{0:?}: a unix socket is written like unix:/run/remora.sock")]
    Socket(String),
    #[error("{0:?}: the scheme must be http, https or unix")]
    Scheme(String),
    #[error("{0:?} is not a valid agent address: write it like host:port")]
    Syntax(String),
    #[error("{0:?}: an address of an agent has no path")]
    Path(String),
}

/// Parses `host:port`, with or without a scheme, or `unix:/path`. If `ssl` is true, the default
/// scheme is https.
pub fn parse_endpoint(address: &str, ssl: bool) -> Result<Endpoint, EndpointError> {
    let Some(path) = address.trim().strip_prefix("unix:") else {
        let base = base(address, if ssl { "https" } else { "http" })?;
        return Ok(Endpoint { label: base.clone(), base, socket: None });
    };
    let path = path.strip_prefix("//").unwrap_or(path);
    if !path.starts_with('/') {
        return Err(EndpointError::Socket(address.to_owned()));
    }
    let base = "http://localhost".to_owned();
    let label = format!("unix:{path}");
    Ok(Endpoint { base, label, socket: Some(PathBuf::from(path)) })
}

/// Converts `host:port`, with or without a scheme, into a base URL.
fn base(address: &str, scheme: &str) -> Result<String, EndpointError> {
    let address = address.trim().trim_end_matches('/');
    let with_scheme = match address.split_once("://") {
        Some(("http" | "https", _)) => address.to_owned(),
        Some(_) => return Err(EndpointError::Scheme(address.to_owned())),
        None if address.parse::<std::net::Ipv6Addr>().is_ok() => {
            format!("{scheme}://[{address}]:{DEFAULT_PORT}")
        }
        None => format!("{scheme}://{address}"),
    };
    let url =
        reqwest::Url::parse(&with_scheme).map_err(|_| EndpointError::Syntax(address.to_owned()))?;
    if url.path() != "/" || url.query().is_some() || url.fragment().is_some() {
        return Err(EndpointError::Path(address.to_owned()));
    }
    let bare = address.split_once("://").is_none();
    // `Url::port` is none for the scheme's default port, even if the address names that port.
    let own = format!(":{}", url.port_or_known_default().unwrap_or_default());
    if bare && url.port().is_none() && !with_scheme.ends_with(&own) {
        return Ok(format!("{with_scheme}:{DEFAULT_PORT}"));
    }
    Ok(with_scheme)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_parsed_with_and_without_its_scheme() {
        for (given, expected) in [
            ("127.0.0.1:8500", "http://127.0.0.1:8500"),
            ("http://127.0.0.1:8500/", "http://127.0.0.1:8500"),
            ("https://agent.example:8501", "https://agent.example:8501"),
            ("agent.example", "http://agent.example:8500"),
            ("agent.example:80", "http://agent.example:80"),
            ("http://agent.example", "http://agent.example"),
            ("[::1]:8500", "http://[::1]:8500"),
            ("::1", "http://[::1]:8500"),
        ] {
            assert_eq!(base(given, "http"), Ok(expected.to_owned()), "{given}");
        }
        for (given, expected) in [
            ("agent.example", "https://agent.example:8500"),
            ("agent.example:8501", "https://agent.example:8501"),
            ("http://agent.example:8501", "http://agent.example:8501"),
        ] {
            let endpoint = parse_endpoint(given, true).map(|endpoint| endpoint.base);
            assert_eq!(endpoint, Ok(expected.to_owned()), "{given}");
        }
        for given in ["unix:/run/remora.sock", "unix:///run/remora.sock"] {
            let endpoint = parse_endpoint(given, true).expect("a socket");
            assert_eq!(endpoint.socket, Some(PathBuf::from("/run/remora.sock")), "{given}");
            assert_eq!(endpoint.label, "unix:/run/remora.sock");
        }
    }

    #[test]
    fn invalid_addresses_are_rejected() {
        for given in ["unix:remora.sock", "ftp://a", "", "host:port", "http://a:1/v1", "a b"] {
            assert!(parse_endpoint(given, false).is_err(), "{given:?}");
        }
    }
}
