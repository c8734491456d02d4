//! TLS for clients and servers of the HTTP APIs: certificates, keys, authorities.

pub mod certificate;
pub mod client;
pub mod client_files;
pub mod client_name;
pub mod connector;
pub mod pem;
pub mod server;
