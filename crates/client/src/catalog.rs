//! Consul's catalog, health and transactions.

use std::collections::BTreeMap;
use std::time::Duration;

use http::{Method, StatusCode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::{Check, Client, Document, Error, Listing, Result, ServiceEntry, escape};

/// Wait time of one blocking query. It is shorter than the timeout of a request.
const BLOCKING_WAIT: &str = "20s";
/// Timeout of a request for all data of a kind.
const READ_ALL_TIMEOUT: Duration = Duration::from_secs(360);

/// How current a read has to be.
#[derive(Debug, Clone, Copy)]
pub enum Consistency {
    Default,
    /// The agent's own state is sufficient, also without a leader.
    Stale,
    Consistent,
    /// Waits for a change after this index, or for a while.
    After(u64),
}

impl Consistency {
    pub(crate) fn query(self) -> String {
        match self {
            Consistency::Default => String::new(),
            Consistency::Stale => "stale".to_owned(),
            Consistency::Consistent => "consistent".to_owned(),
            Consistency::After(index) => format!("index={index}&wait={BLOCKING_WAIT}"),
        }
    }
}

/// A node with its instances by ID.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct CatalogNode {
    pub node: Map<String, Value>,
    pub services: Option<BTreeMap<String, Value>>,
}

impl Client {
    /// Returns the names of the services, with their tags.
    pub async fn services(&self, mode: Consistency) -> Result<Listing<Map<String, Value>>> {
        self.fetch(&format!("/v1/catalog/services?{}", mode.query())).await?.listing()
    }

    pub async fn nodes(&self, mode: Consistency) -> Result<Listing<Vec<Value>>> {
        self.fetch(&format!("/v1/catalog/nodes?{}", mode.query())).await?.listing()
    }

    pub async fn node(
        &self,
        name: &str,
        mode: Consistency,
    ) -> Result<Listing<Option<CatalogNode>>> {
        self.fetch(&format!("/v1/catalog/node/{}?{}", escape(name), mode.query())).await?.listing()
    }

    pub async fn deregister_check(&self, node: &str, id: &str) -> Result {
        let body = json!({ "Node": node, "CheckID": id });
        self.send_json(Method::PUT, "/v1/catalog/deregister", &body).await?.check()
    }

    /// Returns all instances of a service, healthy or not.
    pub async fn instances(
        &self,
        service: &str,
        tag: Option<&str>,
        mode: Consistency,
    ) -> Result<Listing<Vec<Document<ServiceEntry>>>> {
        let tag = tag.map(|tag| format!("&tag={}", escape(tag))).unwrap_or_default();
        let path = format!("/v1/health/service/{}?{}{tag}", escape(service), mode.query());
        self.fetch(&path).await?.listing()
    }

    /// Returns the checks of a node and of its instances.
    pub async fn node_checks(
        &self,
        node: &str,
        mode: Consistency,
    ) -> Result<Listing<Vec<Document<Check>>>> {
        self.fetch(&format!("/v1/health/node/{}?{}", escape(node), mode.query())).await?.listing()
    }

    pub async fn failing_checks(&self) -> Result<Listing<Vec<Document<Check>>>> {
        let filter = escape("Status != passing");
        self.fetch(&format!("/v1/health/state/any?filter={filter}")).await?.listing()
    }

    /// Applies all operations or none. If one fails, the rejection has the status 409 and its reason.
    pub async fn transact(&self, operations: &[impl Serialize]) -> Result {
        let reply = self.send_json(Method::PUT, "/v1/txn", &operations).await?;
        if reply.status != StatusCode::CONFLICT {
            return reply.check();
        }
        let outcome: Value = reply.decode()?;
        let message = outcome["Errors"][0]["What"].as_str().unwrap_or_default().to_owned();
        let explanation = remora_text::printable(&message);
        Err(Error::Rejected { status: reply.status, message, explanation })
    }

    /// Reads a route that an import also reads from Consul, in the import's own types. Only the
    /// cluster's quota bounds the size of the response. The status 404 means that there is nothing.
    pub async fn read_all<T: DeserializeOwned + Default>(&self, path: &str) -> Result<Listing<T>> {
        let request = self.request(Method::GET, path).await?.timeout(READ_ALL_TIMEOUT);
        self.read(self.start(request).await?, usize::MAX).await?.listing_or_default()
    }
}
