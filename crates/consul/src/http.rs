//! HTTP support for all of Consul's endpoints: requests, responses, errors, Go-compatible JSON.

pub mod auth;
pub mod decode;
pub mod error;
pub mod forward;
pub mod go_json;
pub mod gzip;
pub mod params;
pub mod request;
pub mod response;
pub mod scope;
