//! Consul's `/v1/agent/`: what is registered with one agent, and its life cycle.

use std::collections::BTreeMap;

use http::Method;
use serde_json::{Value, json};

use remora_admin_api::{TemplateAgent, TemplateData};
use remora_model::{CheckDef, Health, ServiceDef};

use crate::reply::Reply;
use crate::stream::NO_TIMEOUT;
use crate::{BodyStream, Check, Client, Listing, Result, escape, registration};

const TEMPLATE_DATA: &str = "/v1/agent/template-data";

/// The definitions of instances, by ID.
pub type Definitions = BTreeMap<String, Value>;

/// How far a change of an agent's registrations has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Delivery {
    /// The cluster has it.
    Done,
    /// The agent has it, and sends it once the cluster is available.
    Pending,
}

impl Delivery {
    fn of(reply: &Reply<'_>) -> Result<Delivery> {
        reply.check()?;
        let is_pending = reply.headers.contains_key("x-remora-pending");
        Ok(if is_pending { Delivery::Pending } else { Delivery::Done })
    }
}

/// What a template reads.
#[derive(Debug, Clone, Copy)]
pub enum TemplateSubject<'a> {
    Key(&'a str),
    Prefix(&'a str),
    Service(&'a str),
    Services,
    Nodes,
}

impl Client {
    /// Returns the agent's configuration, as Consul reports it.
    pub async fn describe_agent(&self) -> Result<Value> {
        self.get("/v1/agent/self").await
    }

    pub async fn local_instances(&self) -> Result<Listing<Definitions>> {
        self.fetch("/v1/agent/services").await?.listing()
    }

    /// Fails with the status 404 unless the instance is registered with this agent.
    pub async fn local_instance(&self, id: &str) -> Result<Value> {
        self.get(&format!("/v1/agent/service/{}", escape(id))).await
    }

    pub async fn local_checks(&self) -> Result<Listing<BTreeMap<String, crate::Document<Check>>>> {
        self.fetch("/v1/agent/checks").await?.listing()
    }

    pub async fn register_service(
        &self,
        def: &ServiceDef,
        checks: &[CheckDef],
    ) -> Result<Delivery> {
        let body = registration::service(def, checks);
        Delivery::of(&self.send_json(Method::PUT, "/v1/agent/service/register", &body).await?)
    }

    pub async fn register_check(&self, def: &CheckDef) -> Result<Delivery> {
        let body = registration::check(def);
        Delivery::of(&self.send_json(Method::PUT, "/v1/agent/check/register", &body).await?)
    }

    /// Reports the result of a TTL check.
    pub async fn update_check(&self, id: &str, status: Health, output: &str) -> Result {
        let path = format!("/v1/agent/check/update/{}", escape(id));
        let body = json!({ "Status": status.as_str(), "Output": output });
        self.send_json(Method::PUT, &path, &body).await?.check()
    }

    pub async fn deregister_service(&self, id: &str) -> Result<Delivery> {
        let path = format!("/v1/agent/service/deregister/{}", escape(id));
        Delivery::of(&self.send(Method::PUT, &path, Vec::new()).await?)
    }

    /// Enables or disables maintenance of an instance, or else of the agent's node.
    pub async fn set_maintenance(
        &self,
        instance: Option<&str>,
        enable: bool,
        reason: &str,
    ) -> Result<Delivery> {
        let subject = match instance {
            Some(id) => format!("service/maintenance/{}", escape(id)),
            None => "maintenance".to_owned(),
        };
        let path = format!("/v1/agent/{subject}?enable={enable}&reason={}", escape(reason));
        Delivery::of(&self.send(Method::PUT, &path, Vec::new()).await?)
    }

    pub async fn reload(&self) -> Result<Delivery> {
        Delivery::of(&self.send(Method::PUT, "/v1/agent/reload", Vec::new()).await?)
    }

    pub async fn leave(&self) -> Result {
        self.put("/v1/agent/leave").await
    }

    pub async fn force_leave(&self, node: &str, prune: bool) -> Result {
        let query = if prune { "?prune" } else { "" };
        self.put(&format!("/v1/agent/force-leave/{}{query}", escape(node))).await
    }

    /// Streams the agent's log. `recent` begins with its last lines.
    pub async fn monitor(&self, level: &str, json: bool, recent: bool) -> Result<BodyStream<'_>> {
        let json = if json { "&logjson" } else { "" };
        let recent = if recent { "&recent" } else { "" };
        let path = format!("/v1/agent/monitor?loglevel={}{json}{recent}", escape(level));
        self.stream(self.request(Method::GET, &path).await?.timeout(NO_TIMEOUT)).await
    }

    pub async fn template_agent(&self) -> Result<TemplateAgent> {
        self.get(TEMPLATE_DATA).await
    }

    pub async fn template_data(
        &self,
        subject: TemplateSubject<'_>,
        datacenter: Option<&str>,
    ) -> Result<Listing<TemplateData>> {
        // Names are sent in the query, where no parser removes dots or slashes from them.
        let query = match subject {
            TemplateSubject::Key(key) => format!("key={}", escape(key)),
            TemplateSubject::Prefix(prefix) => format!("prefix={}", escape(prefix)),
            TemplateSubject::Service(name) => format!("service={}", escape(name)),
            TemplateSubject::Services => "services".to_owned(),
            TemplateSubject::Nodes => "nodes".to_owned(),
        };
        let datacenter = datacenter.map(|name| format!("&dc={}", escape(name))).unwrap_or_default();
        self.fetch(&format!("{TEMPLATE_DATA}?{query}{datacenter}")).await?.listing()
    }

    async fn put(&self, path: &str) -> Result {
        self.send(Method::PUT, path, Vec::new()).await?.check()
    }
}
