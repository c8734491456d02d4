//! The options that link a token or a role to policies and identities.

use serde_json::{Value, json};

use remora_client::{Client, Object};

use super::presets::Preset;
use crate::cli::Result;

/// The flags that link policies and identities. A given list replaces the existing one.
#[derive(clap::Args)]
pub(super) struct LinkArgs {
    /// Name of a policy; may be repeated
    #[arg(long, value_name = "NAME")]
    policy_name: Vec<String>,
    /// ID of a policy; may be repeated
    #[arg(long, value_name = "ID")]
    policy_id: Vec<String>,
    /// Ready policy, created as remora-NAME: `monitoring` reads health and metrics, `operator` also
    /// servers, sessions and ACLs, and `backup` saves backups; may be repeated
    #[arg(long, value_name = "NAME")]
    preset: Vec<Preset>,
    /// Service that may be registered and may find others; may be repeated
    #[arg(long, value_name = "SERVICE")]
    service_identity: Vec<String>,
    /// Node that may be registered; may be repeated
    #[arg(long, value_name = "NODE")]
    node_identity: Vec<String>,
}

impl LinkArgs {
    /// Adds the lists that were given to the body of a request.
    pub(super) async fn add_to(&self, entry: &mut Object, api: &Client) -> Result {
        let mut policies = self.policy_name.clone();
        for preset in &self.preset {
            policies.push(preset.install(api).await?);
        }
        add_list(entry, "Policies", named(&policies, &self.policy_id));
        // Consul's command line takes the datacenters after a colon.
        let service = |text: &String| match text.split_once(':') {
            Some((name, datacenters)) => {
                let datacenters: Vec<&str> = datacenters.split(',').collect();
                json!({ "ServiceName": name, "Datacenters": datacenters })
            }
            None => json!({ "ServiceName": text }),
        };
        add_list(entry, "ServiceIdentities", self.service_identity.iter().map(service).collect());
        let mut nodes = Vec::new();
        for text in &self.node_identity {
            let (name, datacenter) = match text.split_once(':') {
                Some((name, datacenter)) => (name, datacenter.to_owned()),
                None => (&**text, api.status().await?.value.datacenter),
            };
            nodes.push(json!({ "NodeName": name, "Datacenter": datacenter }));
        }
        add_list(entry, "NodeIdentities", nodes);
        Ok(())
    }
}

/// Returns links by name and by ID.
pub(super) fn named(names: &[String], ids: &[String]) -> Vec<Value> {
    let names = names.iter().map(|name| json!({ "Name": name }));
    names.chain(ids.iter().map(|id| json!({ "ID": id }))).collect()
}

/// Adds a list unless it is empty.
pub(super) fn add_list(entry: &mut Object, field: &str, items: Vec<Value>) {
    if !items.is_empty() {
        entry.insert(field.to_owned(), items.into());
    }
}

/// Adds a string field if its flag was given.
pub(super) fn add_text(entry: &mut Object, field: &str, text: Option<&String>) {
    if let Some(text) = text {
        entry.insert(field.to_owned(), text.clone().into());
    }
}
