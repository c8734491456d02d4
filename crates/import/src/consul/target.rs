//! The Remora cluster that receives an import: its settings, and what stops an import.

use anyhow::{Result, ensure};
use serde::Deserialize;
use serde_json::Value;

use remora_admin_api::{AgentStatus, Permission};
use remora_client::Client;
use remora_model::Feature;
use remora_text::printable;
use remora_text::units::count;

use crate::Console;

/// Maximum number of names in a refusal.
const MAX_NAMES: usize = 10;

/// The settings of an agent that an import depends on. Consul and Remora report them alike.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Settings {
    #[serde(rename = "Datacenter")]
    pub(super) datacenter: String,
    #[serde(rename = "ACLsEnabled")]
    pub(super) has_acls: bool,
    #[serde(rename = "KVMaxValueSize")]
    pub(super) max_value: usize,
    #[serde(rename = "TxnMaxReqLen")]
    pub(super) max_txn: usize,
}

pub struct Target<'a> {
    pub(super) console: &'a dyn Console,
    pub(super) api: Client,
    pub(super) settings: Settings,
    pub(super) allows_by_default: bool,
    pub(super) key_list_policy: bool,
    pub(super) feature_level: u32,
    pub(super) node_id: Value,
}

impl<'a> Target<'a> {
    pub(super) async fn status(&self) -> Result<AgentStatus> {
        Ok(self.api.status().await?.value)
    }

    pub async fn connect(mut api: Client, console: &'a dyn Console) -> Result<Target<'a>> {
        api.retries = true;
        // Consul has no such route, so this also stops an import into Consul.
        let acl = api.acl_settings().await?;
        for resource in ["management", "key_prefix", "node", "service", "query"] {
            let permission = Permission {
                resource: resource.to_owned(),
                name: String::new(),
                level: "write".to_owned(),
            };
            ensure!(
                !acl.enabled || api.has_permission(permission).await?,
                "the token for Remora cannot write all data ({resource}): use a management token"
            );
        }
        let agent = api.describe_agent().await?;
        Ok(Target {
            settings: Settings::deserialize(field(&agent, "/DebugConfig"))?,
            allows_by_default: acl.default_policy == "allow",
            key_list_policy: acl.key_list_policy,
            feature_level: acl.feature_level.unwrap_or(Feature::AclTemplates.level() - 1),
            node_id: field(&agent, "/Config/NodeID").clone(),
            api,
            console,
        })
    }
}

/// Returns the value at a JSON pointer, or null.
pub(super) fn field<'a>(value: &'a Value, pointer: &str) -> &'a Value {
    value.pointer(pointer).unwrap_or(&Value::Null)
}

/// What the plans have found that stops the import before its first change.
#[derive(Debug, Default)]
pub(super) struct Obstacles {
    /// The names of what Remora has with other content. `--force` overwrites these.
    pub(super) conflicts: Vec<String>,
    /// What no flag overrides, each with its cause and remedy.
    pub(super) refusals: Vec<String>,
}

impl Obstacles {
    pub(super) fn check(&self, force: bool) -> Result<()> {
        ensure!(self.refusals.is_empty(), "nothing was imported:{}", lines(&self.refusals));
        ensure!(
            self.conflicts.is_empty() || force,
            "nothing was imported: Remora has {} with other content, which --force overwrites:{}",
            count(self.conflicts.len(), "item"),
            lines(&self.conflicts)
        );
        Ok(())
    }
}

pub(super) fn lines(items: &[String]) -> String {
    let shown = items.iter().take(MAX_NAMES).map(|item| format!("\n  {}", printable(item)));
    let more = items.len().saturating_sub(MAX_NAMES);
    shown.chain((more > 0).then(|| format!("\n  and {more} more"))).collect()
}
