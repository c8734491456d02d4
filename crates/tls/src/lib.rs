//! TLS for the clients and servers of the HTTP APIs: keys, certificates and their verification.

mod certificate;
mod client;
mod client_files;
mod client_name;
mod connector;
mod error_text;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod pem;
mod revocation_watch;
mod server;
mod verify;

#[cfg(test)]
mod tests;

pub use certificate::{expiry_warning, validity};
pub use client::{Trust, client_tls};
pub use client_files::ClientFiles;
pub use client_name::ClientName;
pub use connector::{HandshakeError, TlsConnector};
pub use error_text::{certificate_fault, is_alert, is_not_tls, tls_error_text};
pub use pem::{PemError, certified_keys, read_private_key, read_secret};
pub use revocation_watch::RevocationWatch;
pub use server::{AcceptError, CertificateSource, ServerTls, TlsFiles};
