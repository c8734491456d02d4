//! Checks `Host` and `Origin` against requests from web pages.

use std::net::{IpAddr, Ipv6Addr, SocketAddr, SocketAddrV4};

use http::header::{HOST, ORIGIN};
use http::uri::{Authority, Scheme};
use http::{HeaderName, Method, Request};

use remora_net::is_loopback;

use crate::conn::h2_authority::is_placeholder;

/// The host names that a listener accepts.
#[derive(Debug, Clone, Default)]
pub struct HostRules {
    /// Only this host reaches the listener, so a foreign name in `Host` is a sign of DNS rebinding.
    pub loopback: bool,
    /// Names that are accepted besides IP addresses and `localhost`, without port and in any case.
    pub names: Vec<String>,
    /// True if requests of local programs get the extension [`TrustedLocalClient`].
    pub trusts_local_clients: bool,
}

/// Marks a request of a program on this host, on a listener that trusts those. It came over
/// loopback or a unix socket, and has no `Origin`, which browsers send with every write.
#[derive(Debug, Clone, Copy)]
pub struct TrustedLocalClient;

/// Marks a request of one of this agent's own health checks. Whoever registered the check wrote the
/// request and reads the response, so it gets neither the default token nor a local client's trust.
#[derive(Debug, Clone, Copy)]
pub struct FromCheck;

/// The header of such a request. It only takes rights away, so any client may send it.
pub(crate) static FROM_CHECK: HeaderName = HeaderName::from_static("x-remora-check");

/// The result of checking a request's `Host` and `Origin`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OriginVerdict {
    Allowed,
    /// Sent to a name that the listener does not accept (RFC 9110, section 15.5.20).
    Misdirected,
    /// A write from a web page of another origin.
    ForeignOrigin,
}

impl HostRules {
    pub fn new(listener: SocketAddr, names: &[String]) -> HostRules {
        HostRules {
            loopback: is_loopback(listener),
            names: names.iter().map(|name| without_trailing_dot(name).to_owned()).collect(),
            trusts_local_clients: false,
        }
    }

    pub fn verdict<B>(&self, request: &Request<B>) -> OriginVerdict {
        let headers = request.headers();
        // A value that is not text becomes empty, which matches no rule.
        let header = |name: HeaderName| Some(headers.get(name)?.to_str().unwrap_or_default());
        let authority = request.uri().authority().map(|authority| authority.as_str());
        // No web page can have sent a replaced authority, so it is not checked.
        let host = authority.filter(|it| !is_placeholder(it)).or_else(|| header(HOST));
        if self.loopback && host.is_some_and(|host| !self.is_ours(host)) {
            return OriginVerdict::Misdirected;
        }
        let writes = !matches!(*request.method(), Method::GET | Method::HEAD | Method::OPTIONS);
        match header(ORIGIN) {
            Some(origin) if writes && !may_write(origin, host) => OriginVerdict::ForeignOrigin,
            _ => OriginVerdict::Allowed,
        }
    }

    fn is_ours(&self, host: &str) -> bool {
        // The usual case, in one pass over the text.
        if host.parse::<SocketAddrV4>().is_ok() {
            return true;
        }
        let name = without_trailing_dot(without_port(host));
        let bare = name.trim_start_matches('[').trim_end_matches(']');
        name.eq_ignore_ascii_case("localhost")
            || bare.parse::<IpAddr>().is_ok()
            || self.names.iter().any(|known| known.eq_ignore_ascii_case(name))
    }
}

/// Returns whether a `Host` identifies another host or port than the `:authority` of an HTTP/2
/// request, which makes the request malformed (RFC 9113, section 8.3.1).
pub(crate) fn has_conflicting_host<B>(request: &Request<B>) -> bool {
    let uri = request.uri();
    // The text that a placeholder has replaced is unknown.
    let Some(authority) = uri.authority().filter(|it| !is_placeholder(it.as_str())) else {
        return false;
    };
    let default_port = if uri.scheme() == Some(&Scheme::HTTPS) { 443 } else { 80 };
    !request.headers().get_all(HOST).iter().all(|host| {
        Authority::try_from(host.as_bytes())
            .is_ok_and(|host| normalize(&host, default_port) == normalize(authority, default_port))
    })
}

/// Returns a host and port that are equal for equivalent spellings (RFC 3986, section 6.2.3).
fn normalize(authority: &Authority, default_port: u16) -> (String, u16) {
    let host = without_trailing_dot(authority.host());
    let host = match host.trim_matches(['[', ']']).parse::<Ipv6Addr>() {
        Ok(address) => address.to_string(),
        Err(_) => host.to_ascii_lowercase(),
    };
    (host, authority.port_u16().unwrap_or(default_port))
}

/// Returns whether a web page may write: only to the host that it came from.
fn may_write(origin: &str, host: Option<&str>) -> bool {
    let own = origin.split_once("://").map(|(_, authority)| authority);
    own.zip(host).is_some_and(|(own, host)| own.eq_ignore_ascii_case(host))
}

/// Removes the trailing dot of a DNS name, which some clients send.
fn without_trailing_dot(name: &str) -> &str {
    name.strip_suffix('.').unwrap_or(name)
}

/// Returns the host of `host:port`, with the brackets of an IPv6 address.
fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|b| b.is_ascii_digit()) => {
            // An IPv6 address without brackets has no port.
            if name.contains(':') && !name.ends_with(']') { host } else { name }
        }
        _ => host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules() -> HostRules {
        HostRules::new(([127, 0, 0, 1], 8500).into(), &["Remora.internal".to_owned()])
    }

    fn asked(host: Option<&str>, origin: Option<&str>, writes: bool) -> Request<()> {
        let mut request = Request::builder().method(if writes { Method::PUT } else { Method::GET });
        for (name, value) in [(HOST, host), (ORIGIN, origin)] {
            if let Some(value) = value {
                request = request.header(name, value);
            }
        }
        request.body(()).unwrap()
    }

    #[test]
    fn a_loopback_listener_answers_to_addresses_and_its_own_names_only() {
        let ours = ["127.0.0.1:8500", "localhost", "LOCALHOST:1", "[::1]:8500", "10.0.0.9"];
        for host in ours.into_iter().chain(["::1", "remora.internal:8500", "remora.internal.:8500"])
        {
            let verdict = rules().verdict(&asked(Some(host), None, false));
            assert_eq!(verdict, OriginVerdict::Allowed, "{host}");
        }
        for host in ["evil.example", "localhost.evil.example", "127.0.0.1.evil.example:80", ""] {
            let verdict = rules().verdict(&asked(Some(host), None, false));
            assert_eq!(verdict, OriginVerdict::Misdirected, "{host}");
        }
    }

    #[test]
    fn a_wider_listener_answers_to_any_name() {
        let wide = HostRules::new(([0, 0, 0, 0], 8500).into(), &[]);
        assert_eq!(wide.verdict(&asked(Some("web.example"), None, false)), OriginVerdict::Allowed);
    }

    #[test]
    fn only_own_pages_may_write() {
        let host = Some("127.0.0.1:8500");
        let verdict = |origin, writes| rules().verdict(&asked(host, Some(origin), writes));
        assert_eq!(verdict("http://127.0.0.1:8500", true), OriginVerdict::Allowed);
        for origin in ["http://evil.example", "null", "http://127.0.0.1:9999", ""] {
            assert_eq!(verdict(origin, true), OriginVerdict::ForeignOrigin, "{origin}");
            assert_eq!(verdict(origin, false), OriginVerdict::Allowed, "{origin}");
        }
    }
}
