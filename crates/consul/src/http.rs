//! HTTP support for all of Consul's endpoints: parameters, responses, errors, Go-compatible JSON.

pub mod acl_filter;
pub mod cached_body;
pub mod decode;
pub mod error;
pub mod go_json;
pub mod gzip;
pub mod params;
pub mod response;
pub mod scope;
