//! The HTTP/1 and HTTP/2 server: accept loop, TLS, limits, graceful shutdown.
//! Also the defaults of outgoing requests.

mod audit_log;
mod blocking_body;
mod body;
mod conn;
mod date;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
pub mod grpc_framing;
mod grpc_status;
mod handler;
mod http2_limits;
mod listener;
mod metrics;
mod origin_check;
mod outgoing;
mod read_ahead;
mod response;
mod routes;
mod server;
mod target;
mod token;
mod traced;
mod tunnel;
pub mod url;

#[cfg(test)]
mod tests;

pub use audit_log::{AuditEntry, AuditLog};
pub use blocking_body::written;
pub use body::{BodyError, collect, pieces};
pub use conn::batch_writes::batch_writes;
pub use conn::h2_authority::is_placeholder as is_placeholder_authority;
pub use conn::h2_path::EscapePaths;
pub use date::with_date;
pub use grpc_status::{GRPC_CODES, GRPC_STATUS, grpc_status};
pub use handler::Handler;
pub use http2_limits::Http2Limits;
pub use listener::{ControlSocket, HttpListener, UnixSocketListener};
pub use metrics::{HttpMetrics, RequestTotals, RouteMetrics};
pub use origin_check::{FromCheck, HostRules, OriginVerdict, TrustedLocalClient};
pub use outgoing::{
    ACCEPT_JSON, client_builder, is_not_http, mark_from_check, proxied_client_builder,
};
pub use read_ahead::{Buffered, ReadAhead};
pub use response::encoder::{
    BodyWriter, NoMemory, encode_body, encode_read, reserve_copies, reserve_response, reserve_rows,
};
pub use response::prefetch::{Charge, OverBudget, prefetch};
pub use response::turns::{has_missed_turn, in_turn, in_turn_with_rows};
pub use response::{max_response_size, spare_response_size};
pub use routes::{Refusal, RequestKind, RouteRules, Routes};
pub use server::{Limits, serve};
pub use token::token;
pub use traced::{Traced, known_method};
pub use tunnel::{ReadOnly, Streamed, TunnelSender, serve_tunnel};
