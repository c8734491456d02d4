//! The load-balancing frontend: local listeners in front of services.
//!
//! Each upstream has a set of healthy instances, which is replaced as a whole when the state
//! changes. Without a connection to the cluster, the last set stays in use. If no instance is
//! healthy, the set is empty, and clients get a 503 or a reset. Using instances that are known to
//! be dead would not help, and would hide the reason.
//!
//! Every HTTP request takes the same path (`forward`), whatever versions its client and its
//! instance use: `http1` and `http2` only translate between the wire and `message`. TCP, `CONNECT`
//! and upgraded connections are a `tunnel`. `policy` has the rules that all of them and `udp` share.

mod accept;
mod attempts;
mod balance;
mod body;
mod config;
mod connect;
mod departure;
mod endpoint;
mod endpoint_watch;
mod error;
mod exchange;
mod failure;
mod forward;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod grpc;
mod hash_key;
mod head;
mod http1;
mod http2;
mod idle_timeout;
mod instance;
mod instance_series;
mod listener;
mod manual_ejection;
mod message;
mod metrics;
mod observation;
mod policy;
mod pool;
mod queue;
mod reload;
mod services;
mod socket;
mod starter;
mod status;
mod stream;
mod tcp;
#[cfg(test)]
mod tests;
mod traced;
mod traffic;
mod transfer;
mod tunnel;
mod udp;
mod upstream;

pub use balance::Policy;
pub use config::{
    Config, EVERY_SERVICE, HashOn, InstanceTls, Listen, Protocol, Timeouts, UpstreamConfig,
};
pub use error::Error;
pub use manual_ejection::EjectionError;
pub use reload::{BoundUpstreams, ListenerResources, Proxy, bind, start};
pub use services::DnsZone;
pub use traffic::Traffic;
