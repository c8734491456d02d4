//! gRPC's health service.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{self, BoxFuture, FutureExt as _};
use futures::stream::{self, StreamExt as _};
use tokio::time::sleep;
use tonic::{Request, Response, Status};

use remora_cluster::Consistency;
use remora_etcd_proto::healthpb::health_check_response::ServingStatus;
use remora_etcd_proto::healthpb::health_server::Health;
use remora_etcd_proto::healthpb::{HealthCheckRequest, HealthCheckResponse};

use super::{Answers, Reply, Services, answers};
use crate::EtcdContext;
use crate::error::{Code, EtcdError};

/// How often the status is checked for a watch.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the status: an agent that has a state is serving. Only the status of the whole server is
/// known, as in etcd.
async fn serving(frontend: &EtcdContext, service: &str) -> ServingStatus {
    if !service.is_empty() {
        return ServingStatus::ServiceUnknown;
    }
    match frontend.cluster.read(Consistency::Local).await {
        Ok(_) => ServingStatus::Serving,
        Err(_) => ServingStatus::NotServing,
    }
}

fn response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}

// Written by hand instead of with `async_trait`, for compile time: see `service!` in `services.rs`.
impl Health for Services {
    fn check<'a, 'r>(
        &'a self,
        request: Request<HealthCheckRequest>,
    ) -> BoxFuture<'r, Result<Response<HealthCheckResponse>, Status>>
    where
        'a: 'r,
        Self: 'r,
    {
        check(self.clone(), request.into_inner().service)
    }

    type WatchStream = Answers<HealthCheckResponse>;

    fn watch<'a, 'r>(
        &'a self,
        request: Request<HealthCheckRequest>,
    ) -> BoxFuture<'r, Result<Response<Self::WatchStream>, Status>>
    where
        'a: 'r,
        Self: 'r,
    {
        watch(self.clone(), request.into_inner().service)
    }
}

fn check(services: Services, service: String) -> Reply<HealthCheckResponse> {
    async move {
        services.answered(match serving(&services.frontend, &service).await {
            ServingStatus::ServiceUnknown => Err(EtcdError::new(Code::NotFound, "unknown service")),
            status => Ok(response(status)),
        })
    }
    .boxed()
}

/// Streams the current status and then every change.
fn watch(services: Services, service: String) -> Reply<Answers<HealthCheckResponse>> {
    let frontend = services.frontend.clone();
    let changes = stream::unfold((frontend, service, None), async |(frontend, service, last)| {
        let status = changed(&frontend, &service, last).await?;
        Some((Ok(response(status)), (frontend, service, Some(status))))
    });
    future::ready(services.answered(Ok(answers(changes.boxed())))).boxed()
}

/// Returns the status once it differs from the last one; none at shutdown.
async fn changed(
    frontend: &Arc<EtcdContext>,
    service: &str,
    last: Option<ServingStatus>,
) -> Option<ServingStatus> {
    loop {
        let status = serving(frontend, service).await;
        if Some(status) != last {
            return Some(status);
        }
        tokio::select! {
            () = sleep(CHECK_INTERVAL) => {}
            () = frontend.context.shutdown.begun() => return None,
        }
    }
}
