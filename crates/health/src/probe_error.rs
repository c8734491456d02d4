//! Why a probe has failed. The text is the check's output, in the words of Consul and Go.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use remora_text::errors::os_error_text;

#[derive(Debug, thiserror::Error)]
pub(super) enum ProbeError {
    #[error(transparent)]
    Dial(#[from] remora_net::dial::DialError),
    #[error(transparent)]
    Fetch(#[from] super::http::FetchError),
    #[error("dial tcp {0}: i/o timeout")]
    Timeout(String),
    #[error("dial udp {to}: connect: {}", os_error_text(error))]
    UdpSend { to: SocketAddr, error: io::Error },
    #[error("read udp {to}: read: {}", os_error_text(error))]
    UdpRead { to: SocketAddr, error: io::Error },
    #[error("http2: {0}")]
    Http2(#[from] h2::Error),
    #[error("http2: cannot send a PING on this connection")]
    NoPing,
    /// The name of a gRPC code, and the message.
    #[error("rpc error: code = {name} desc = {1}", name = go_name(.0))]
    Rpc(&'static str, String),
    #[error("rpc error: code = DeadlineExceeded desc = context deadline exceeded")]
    RpcTimeout,
    #[error("{}", super::exec::timed_out(*.0))]
    ExecTimeout(Duration),
}

impl ProbeError {
    /// Returns whether the target has given no answer at all, not even a refusal.
    pub(super) fn is_timeout(&self) -> bool {
        match self {
            ProbeError::Timeout(_) | ProbeError::RpcTimeout | ProbeError::ExecTimeout(_) => true,
            ProbeError::Fetch(error) => error.is_timeout(),
            _ => false,
        }
    }
}

/// Returns one of [`remora_http::GRPC_CODES`] as Go spells it.
fn go_name(code: &str) -> String {
    match code {
        "OK" => code.to_owned(),
        "CANCELLED" => "Canceled".to_owned(),
        _ => code.split('_').map(|it| format!("{}{}", &it[..1], it[1..].to_lowercase())).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_codes_are_spelled_as_in_go() {
        for (code, name) in
            [("OK", "OK"), ("CANCELLED", "Canceled"), ("OUT_OF_RANGE", "OutOfRange")]
        {
            let text = ProbeError::Rpc(code, "why".to_owned()).to_string();
            assert_eq!(text, format!("rpc error: code = {name} desc = why"));
        }
    }
}
