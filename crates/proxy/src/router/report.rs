//! Reports a request in the metrics, its trace and the access log.

use tokio::time::Instant;

use remora_telemetry::excerpt;

use super::{Caller, traced};
use crate::message::failure::Failure;
use crate::message::grpc;
use crate::message::head::Request;
use crate::upstream::Upstream;
use crate::upstream::endpoint::EndpointTarget;

pub(super) struct Report<'r> {
    pub upstream: &'r Upstream,
    pub caller: &'r Caller,
    /// None if the request could not be parsed, or names no service.
    pub request: Option<&'r Request>,
    pub begun: Instant,
}

impl Report<'_> {
    /// Reports the beginning of the response. `target`: none if the proxy responds itself.
    pub(super) fn response(&self, status: u16, target: Option<&EndpointTarget>) {
        self.upstream.meter.request(status);
        if let Some(span) = self.request.and_then(|request| request.span.as_ref()) {
            traced::record(span, status, target.map(EndpointTarget::address).as_deref());
        }
    }

    pub(super) fn grpc_status(&self, status: &'static str) {
        self.upstream.meter.grpc_call(status);
        if let Some(span) = self.request.and_then(|request| request.span.as_ref()) {
            traced::record_grpc(span, status);
        }
    }

    /// Reports a request that the proxy answers itself.
    pub(super) fn failure(&self, failure: &Failure, is_grpc: bool) {
        let service = &self.upstream.label;
        let client = self.caller.addr.client.ip();
        if matches!(failure, Failure::Malformed(_) | Failure::Unsupported(_)) {
            tracing::warn!(%service, %client, %failure, "request not forwarded");
        } else {
            tracing::debug!(%service, %client, %failure, "request not forwarded");
        }
        let status = if is_grpc { 200 } else { failure.status().as_u16() };
        self.response(status, None);
        if is_grpc {
            self.grpc_status(grpc::name(grpc::code_of_failure(failure)));
        }
        self.log(status, None);
    }

    /// Writes the line of the access log, if the upstream has one.
    pub(super) fn log(&self, status: u16, target: Option<&EndpointTarget>) {
        if !self.upstream.config.access_log {
            return;
        }
        let service = &self.upstream.label;
        let client = self.caller.addr.client.ip();
        let line = self.request.map_or_else(|| "-".to_owned(), Request::line);
        let request: &str = &excerpt(&line);
        let instance = target.map(EndpointTarget::address);
        let instance = instance.as_deref().unwrap_or("-");
        let ms = self.begun.elapsed().as_secs_f64() * 1000.0;
        tracing::info!(
            target: "remora::access",
            %service, %client, request, status, instance, ms = format_args!("{ms:.1}"), "request"
        );
    }
}
