//! `/status`, the probes and the metrics.

use http::Method;
use serde::Deserialize;

use remora_admin_api::{AgentStatus, CallerInfo, Permission, Report, ServiceSummary};

use crate::{Client, Document, Error, Result, escape};

/// What a probe of `/readyz` checks.
#[derive(Debug, Clone, Copy)]
pub enum Probe {
    /// Everything that needs no leader.
    WithoutLeader,
    Registered,
    /// The agent's instances have been healthy since its start.
    Instances,
    /// The agent has everything that was acknowledged before. This needs a quorum.
    LinearizableRead,
    /// Another server may stop without the loss of the quorum.
    Startup,
}

/// An instance in the catalog, with what decides whether its deregistration lasts.
#[derive(Debug, Deserialize)]
pub struct Placement {
    pub node: String,
    /// `config`, `api` or `catalog`.
    pub source: String,
    /// The state of the node's agent; none on an external node.
    pub agent: Option<String>,
}

impl Client {
    pub async fn status(&self) -> Result<Document<AgentStatus>> {
        self.get("/status").await
    }

    /// Returns the services that the caller may see, worst first. The list is empty if the agent's
    /// release has no such route.
    pub async fn service_summaries(&self) -> Result<Vec<ServiceSummary>> {
        let mut services: Vec<ServiceSummary> =
            self.fetch("/status/services").await?.json_or_default()?;
        // Older releases report only the counts.
        for service in &mut services {
            service.status = service.instances.service_status();
        }
        services.sort_by_cached_key(|service| (service.status, service.name.to_lowercase()));
        Ok(services)
    }

    /// Returns none if the agent's release has no diagnosis.
    pub async fn problems(&self) -> Result<Option<Report>> {
        self.fetch("/status/problems").await?.json_or_default()
    }

    pub async fn caller(&self) -> Result<CallerInfo> {
        self.get("/status/caller").await
    }

    /// Returns the CA certificate of the servers' API, in PEM.
    pub async fn api_authority(&self) -> Result<Vec<u8>> {
        let reply = self.fetch("/status/ca").await?;
        reply.check()?;
        if reply.body.starts_with(b"-----BEGIN") {
            Ok(reply.body)
        } else {
            Err(self.unexpected_response())
        }
    }

    pub async fn has_permission(&self, permission: Permission) -> Result<bool> {
        let [is_allowed] =
            self.send_json(Method::POST, "/status/caller", &[permission]).await?.json()?;
        Ok(is_allowed)
    }

    /// Returns the instances with this ID, on one node or on any.
    pub async fn placements(&self, id: &str, node: Option<&str>) -> Result<Vec<Placement>> {
        #[derive(Deserialize)]
        struct Page {
            rows: Vec<Placement>,
        }
        let node = node.map(|node| format!("&node={}", escape(node))).unwrap_or_default();
        let path = format!("/status/catalog/instances?id={}{node}", escape(id));
        Ok(self.get::<Page>(&path).await?.rows)
    }

    pub async fn probe(&self, probe: Probe) -> Result {
        let path = match probe {
            Probe::WithoutLeader => "/readyz?exclude=linearizable_read",
            Probe::Registered => "/readyz/registered",
            Probe::Instances => "/readyz/instances",
            Probe::LinearizableRead => "/readyz/linearizable_read",
            Probe::Startup => "/readyz?startup",
        };
        self.fetch(path).await?.check()
    }

    /// Returns the checks of a probe that have failed, or none if the probe passes.
    pub async fn probe_failures(&self, probe: Probe) -> Result<Option<Vec<String>>> {
        match self.probe(probe).await {
            Ok(()) => Ok(None),
            Err(Error::Rejected { message, .. }) => {
                let failed = message.lines().filter_map(|line| line.strip_prefix("[-]"));
                Ok(Some(failed.map(str::to_owned).collect()))
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the metrics in the text format.
    pub async fn metrics(&self) -> Result<String> {
        let reply = self.fetch("/metrics").await?;
        reply.check()?;
        Ok(String::from_utf8_lossy(&reply.body).into_owned())
    }
}
