//! DNS with real clients (dig, kdig, HAProxy, the C library), and during a cluster outage.

mod bind;
mod haproxy;
mod matrix;
mod port53;
mod rate_limit;
mod stale;
