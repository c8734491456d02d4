//! The access log: one line per request.

use std::net::IpAddr;
use std::time::Instant;

use remora_telemetry::excerpt;

/// A request that has ended.
pub(super) struct Access<'a> {
    pub client: IpAddr,
    /// Method and target.
    pub request: &'a str,
    pub status: u16,
    /// The address of the instance that responded; none if the proxy did.
    pub instance: Option<String>,
    pub begun: Instant,
}

impl Access<'_> {
    pub(super) fn log(&self, service: &str) {
        let Access { client, request, status, instance, begun } = self;
        let request = excerpt(request);
        let request: &str = &request;
        let instance = instance.as_deref().unwrap_or("-");
        let ms = begun.elapsed().as_secs_f64() * 1000.0;
        tracing::info!(
            target: "remora::access",
            %service, %client, request, status, instance, ms = format_args!("{ms:.1}"), "request"
        );
    }
}
