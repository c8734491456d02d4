//! The load-balancing frontend: local listeners in front of services.
//!
//! Each upstream has a set of healthy instances, which is replaced as a whole when the state
//! changes. Without a connection to the cluster, the last set stays in use. If no instance is
//! healthy, the set is empty, and clients get a 503 or a reset. Using instances that are known to
//! be dead would not help, and would hide the reason.
//!
//! The modules are ordered, and each uses only those before it:
//!
//! | module | job |
//! |---|---|
//! | `balance`, `config` | load balancing and passive health (pure); the settings |
//! | `message` | heads and bodies in one form for both versions of HTTP; local responses |
//! | `policy` | which failures count against an endpoint, and which are retried (pure) |
//! | `transport` | sockets, dialing, idle timeouts |
//! | `upstream` | the endpoints of a service: discovery, picking, outlier detection, pools |
//! | `exchange` | one attempt: moves a request and its response, or the bytes of a tunnel |
//! | `router` | one request or connection: attempts until one succeeds, then reports |
//! | `listener` | accepts clients, and parses HTTP/1, HTTP/2 and UDP |
//! | `manager` | starts and stops listeners and upstreams when the config changes |
//!
//! A request enters at `listener` and goes up the table. An *instance* is a row of the catalog,
//! and an *endpoint* is the address at which the proxy reaches it.

mod balance;
mod config;
mod exchange;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod listener;
mod manager;
mod message;
mod policy;
mod router;
#[cfg(test)]
mod tests;
mod transport;
mod upstream;

pub use balance::Policy;
pub use config::{
    Config, EVERY_SERVICE, HashOn, HeaderRules, INSTANCE_HOST, InstanceTls, Listen, Protocol,
    RetryOn, Target, Timeouts, UpstreamConfig,
};
pub use listener::services::DnsZone;
pub use manager::{BoundUpstreams, EjectionError, Error, ListenerResources, Proxy, bind, start};
pub use message::head::is_reserved_header;
pub use upstream::traffic::Traffic;
