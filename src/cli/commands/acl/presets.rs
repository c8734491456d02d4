//! Ready policies for common jobs, each with the least rights.

use anyhow::anyhow;

use remora_client::{Client, Object, ObjectKind};

use crate::cli::Result;

const MONITORING: &str = r#"agent_prefix "" { policy = "read" }
node_prefix "" { policy = "read" }
service_prefix "" { policy = "read" }
"#;

const OPERATOR: &str = r#"session_prefix "" { policy = "read" }
query_prefix "" { policy = "read" }
operator = "read"
acl = "read"
"#;

#[derive(Clone, Copy, clap::ValueEnum)]
pub(super) enum Preset {
    Operator,
    Monitoring,
    Backup,
}

impl Preset {
    /// Creates the policy unless it exists, and returns its name.
    pub(super) async fn install(self, api: &Client) -> Result<String> {
        let (name, description, rules) = match self {
            Preset::Operator => (
                "remora-operator",
                "Inspects the cluster, without keys",
                [MONITORING, OPERATOR].concat(),
            ),
            Preset::Monitoring => {
                ("remora-monitoring", "Reads health and metrics", MONITORING.to_owned())
            }
            Preset::Backup => ("remora-backup", "Saves backups", "backup = \"read\"\n".to_owned()),
        };
        match api.find_policy(name).await? {
            None => {
                _ = api
                    .create_object(ObjectKind::Policy, &policy(name, description, &rules))
                    .await?
            }
            Some(found) if found.get("Rules").is_some_and(|found| *found == rules) => {}
            Some(_) => {
                let remedy = format!("delete it, or link it as it is with --policy-name {name}");
                return Err(
                    anyhow!("the policy {name} has other rules than the preset: {remedy}").into()
                );
            }
        }
        Ok(name.to_owned())
    }
}

pub(in crate::cli::commands) fn policy(name: &str, description: &str, rules: &str) -> Object {
    let fields = [("Name", name), ("Description", description), ("Rules", rules)];
    fields.into_iter().map(|(field, text)| (field.to_owned(), text.into())).collect()
}
