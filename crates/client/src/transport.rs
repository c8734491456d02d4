//! Explains a request that got no response, without the words of the HTTP and TLS libraries.

use std::error::Error;
use std::io::{self, ErrorKind};

use rustls::Error::{AlertReceived, InvalidCertificate};
use rustls::{AlertDescription as Alert, CertificateError};

use remora_http::is_not_http;
use remora_text::errors::find_cause;
use remora_tls::{certificate_fault, is_not_tls};

/// Why a request got no response.
#[derive(Debug, PartialEq, Eq)]
pub enum TransportFailure {
    Unresolved,
    Connect(ErrorKind),
    NotTls,
    NotHttp,
    UnknownCa,
    /// What is wrong with the agent's certificate.
    AgentCertificate(String),
    ClientCertificateRequired,
    ClientCertificateRejected,
    Handshake,
    Timeout,
    Closed,
}

impl TransportFailure {
    pub fn classify(error: &reqwest::Error) -> TransportFailure {
        let causes = || std::iter::successors(error.source(), |&cause| cause.source());
        if is_not_tls(error) {
            return TransportFailure::NotTls;
        }
        if is_not_http(error) {
            return TransportFailure::NotHttp;
        }
        if let Some(cause) = find_cause(error) {
            return TransportFailure::classify_tls(cause);
        }
        if !error.is_connect() {
            return if error.is_timeout() { Self::Timeout } else { Self::Closed };
        }
        // The connector's error type is private, so only its text identifies a failed lookup.
        if causes().any(|cause| cause.to_string().starts_with("dns error")) {
            return TransportFailure::Unresolved;
        }
        if error.is_timeout() {
            return TransportFailure::Connect(ErrorKind::TimedOut);
        }
        let kind = causes().filter_map(|cause| cause.downcast_ref().map(io::Error::kind)).last();
        TransportFailure::Connect(kind.unwrap_or(ErrorKind::Other))
    }

    fn classify_tls(error: &rustls::Error) -> TransportFailure {
        match error {
            AlertReceived(Alert::CertificateRequired) => Self::ClientCertificateRequired,
            AlertReceived(
                Alert::NoCertificate
                | Alert::BadCertificate
                | Alert::UnsupportedCertificate
                | Alert::CertificateRevoked
                | Alert::CertificateExpired
                | Alert::CertificateUnknown
                | Alert::CertificateUnobtainable
                | Alert::BadCertificateStatusResponse
                | Alert::BadCertificateHashValue
                | Alert::UnknownCA
                | Alert::DecryptError,
            ) => Self::ClientCertificateRejected,
            InvalidCertificate(CertificateError::UnknownIssuer) => Self::UnknownCa,
            _ => certificate_fault(error)
                .map_or(Self::Handshake, |text| Self::AgentCertificate(unwrap_host_names(&text))),
        }
    }

    /// Returns the cause and the remedy. `agent` is the address that the request was sent to.
    pub(super) fn explain(&self, agent: &str) -> String {
        let handshake = |why: &str| format!("the TLS handshake with {agent} failed: {why}");
        match self {
            Self::Unresolved => format!(
                "cannot resolve the host name of {agent}: check --http-addr or REMORA_HTTP_ADDR"
            ),
            Self::Connect(kind) => {
                format!("cannot connect to the agent at {agent}: {}", explain_connect(*kind))
            }
            Self::NotTls => format!(
                "the agent at {agent} does not use TLS on this port: try {}",
                agent.replacen("https://", "http://", 1)
            ),
            Self::NotHttp => format!(
                "the response of {agent} is not HTTP: if the port uses TLS, try {}; the port of \
                 `cluster.bind` is for agents only",
                agent.replacen("http://", "https://", 1)
            ),
            Self::UnknownCa => handshake(
                "the agent's certificate is signed by an unknown authority; specify its CA with \
                 --ca-file",
            ),
            Self::AgentCertificate(why) => {
                handshake(&format!("{why}; check --http-addr, and the agent's `http.tls.cert`"))
            }
            Self::ClientCertificateRequired => handshake(
                "the agent requires a client certificate; specify one with --cert-file and \
                 --key-file",
            ),
            Self::ClientCertificateRejected => handshake(
                "the agent rejected the client certificate; specify a valid one from its \
                 `http.tls.client_ca` with --cert-file and --key-file",
            ),
            Self::Handshake => handshake(
                "its protocol or certificate is not supported; check that --http-addr is an \
                 address in the agent's `http.listen`",
            ),
            Self::Timeout => format!(
                "the request to the agent at {agent} timed out: the agent may be overloaded or \
                 suspended; a write may still take effect, so check before you repeat it"
            ),
            Self::Closed => format!(
                "the connection to {agent} was lost before the response was complete: the agent \
                 has stopped, or this is not its HTTP port; check its log, and --http-addr; a write may \
                 have taken effect"
            ),
        }
    }
}

fn explain_connect(kind: ErrorKind) -> &'static str {
    match kind {
        ErrorKind::ConnectionRefused => {
            "connection refused; start an agent (`remora dev` for a trial), or specify another \
             with --http-addr"
        }
        ErrorKind::NotFound => {
            "the socket does not exist; start the agent, or specify another with --http-addr"
        }
        ErrorKind::PermissionDenied => {
            "permission denied; check the owner and mode of the socket, or the firewall"
        }
        ErrorKind::TimedOut => "connection timed out; check --http-addr and the firewall",
        ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable => {
            "no route to the host; check --http-addr and the network"
        }
        _ => "the connection failed; check that --http-addr is in the agent's `http.listen`",
    }
}

/// Turns `DnsName("a"), IpAddress(::1)`, as the TLS library lists a certificate's hosts, into
/// `a, ::1`.
fn unwrap_host_names(text: &str) -> String {
    let unwrap = |word: &str| match word.split_once('(') {
        Some(("DnsName" | "IpAddress", name)) => name.replace(['"', ')'], ""),
        _ => word.to_owned(),
    };
    text.split(' ').map(unwrap).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::TransportFailure::*;
    use super::*;

    #[test]
    fn every_failure_has_a_cause_and_a_remedy() {
        let tls = |error: rustls::Error| TransportFailure::classify_tls(&error);
        let other_host = InvalidCertificate(CertificateError::NotValidForNameContext {
            expected: "b".try_into().unwrap(),
            presented: vec![r#"DnsName("a")"#.to_owned(), "IpAddress(::1)".to_owned()],
        });
        for (failure, cause, remedy) in [
            (Unresolved, "cannot resolve", "--http-addr"),
            (Connect(ErrorKind::ConnectionRefused), "connection refused", "`remora dev`"),
            (Connect(ErrorKind::NotFound), "socket does not exist", "start the agent"),
            (Connect(ErrorKind::PermissionDenied), "permission denied", "owner and mode"),
            (Connect(ErrorKind::TimedOut), "timed out", "firewall"),
            (Connect(ErrorKind::HostUnreachable), "no route", "--http-addr"),
            (NotTls, "does not use TLS", "try http://a:1"),
            (NotHttp, "is not HTTP", "try https://a:1"),
            (tls(InvalidCertificate(CertificateError::UnknownIssuer)), "unknown", "--ca-file"),
            (tls(other_host), "is for a, ::1, not for b", "--http-addr"),
            (tls(AlertReceived(Alert::CertificateRequired)), "requires", "--cert-file"),
            (tls(AlertReceived(Alert::UnknownCA)), "rejected", "client_ca"),
            (tls(AlertReceived(Alert::CertificateExpired)), "rejected", "client_ca"),
            (tls(AlertReceived(Alert::HandshakeFailure)), "not supported", "http.listen"),
            (Timeout, "timed out", "before you repeat"),
            (Closed, "was lost", "its log"),
        ] {
            let text =
                failure.explain(if failure == NotTls { "https://a:1" } else { "http://a:1" });
            assert!(text.contains(cause) && text.contains(remedy), "{text}");
            assert!(text.contains("://a:1") && !text.contains("alert"), "{text}");
        }
    }
}
