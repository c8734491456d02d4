//! `/v1/agent/template-data`: the rows behind one read of a template.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use remora_model::Revision;
use remora_state::{CheckRow, InstanceKey, InstanceRow, KeyRow, Lock, NodeRow};

/// The response to a request without a subject: the names that templates take from their agent.
#[derive(Debug, Serialize, Deserialize)]
pub struct TemplateAgent {
    pub node: String,
    pub datacenter: String,
    /// The linked datacenters, and whether their catalogs can be read.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub links: BTreeMap<Arc<str>, bool>,
}

/// The response to one read. It has nothing that Consul's routes hide from the same caller.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TemplateData {
    pub keys: Vec<TemplateKey>,
    pub services: Vec<TemplateService>,
    pub nodes: Vec<NodeRow>,
    pub instances: Vec<Arc<InstanceRow>>,
    pub checks: Vec<CheckRow>,
}

/// A key with the fields that templates can read. `key` and `value` are encoded as base64.
#[derive(Debug, Serialize, Deserialize)]
pub struct TemplateKey {
    #[serde(serialize_with = "encode", deserialize_with = "decode")]
    pub key: Bytes,
    #[serde(serialize_with = "encode", deserialize_with = "decode")]
    pub value: Bytes,
    pub flags: u64,
    pub create: Revision,
    pub modified: Revision,
    pub lock: Option<Arc<Lock>>,
}

/// An entry of the list of services.
#[derive(Debug, Serialize, Deserialize)]
pub struct TemplateService {
    pub name: Arc<str>,
    pub tags: Vec<Arc<str>>,
    /// The instances on the nodes that the caller may read.
    pub instances: Vec<InstanceKey>,
}

fn encode<S: Serializer>(bytes: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&STANDARD.encode(bytes))
}

fn decode<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    let text = String::deserialize(deserializer)?;
    STANDARD.decode(text).map(Bytes::from).map_err(serde::de::Error::custom)
}

impl TemplateKey {
    pub fn new(key: &Bytes, row: &KeyRow) -> TemplateKey {
        TemplateKey {
            key: key.clone(),
            value: row.value.clone(),
            flags: row.flags,
            create: row.create,
            modified: row.modified,
            lock: row.lock.clone(),
        }
    }
}
