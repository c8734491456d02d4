//! Translates the configuration of a Consul agent.
//!
//! Every key is either translated or reported. Where a setting cannot be translated exactly, the
//! result is the more restrictive one: it is never more open than the Consul agent was.

mod acl;
mod cluster;
mod config;
mod dns;
mod http;
mod layout;
mod listeners;
mod reasons;
mod secrets;
mod service_yaml;
mod services;
mod settings;

use super::output::Migrated;
use super::settings::Block;
use config::Config;
pub(super) use layout::{configures_agent, is_agent_config, load};
use settings::Settings;

/// What differs whatever the settings are.
const DIFFERENCES: [&str; 3] = [
    "Remora's agents do not join Consul's: copy the data with `remora import consul`.",
    "An agent needs a join token to join: see `remora join-token`, and set `cluster.token_file`.",
    "Flags of `consul agent`, such as -server or -bind, are not in these files: add their keys.",
];

/// Keys whose values need no conversion, with their names in Remora.
const TEXTS: [(&str, &str); 7] = [
    ("node_name", "node"),
    ("node_id", "node_id"),
    ("datacenter", "datacenter"),
    ("locality.region", "locality.region"),
    ("locality.zone", "locality.zone"),
    ("limits.kv_max_value_size", "limits.value"),
    ("limits.txn_max_req_len", "limits.txn"),
];

/// Translates the files of one agent, given in the order in which Consul reads them.
pub(super) fn translate(files: Vec<Block>, migrated: &mut Migrated) {
    let mut settings = Settings::new(files);
    let mut config = Config::default();
    node(&mut settings, &mut config);
    let is_server = cluster::translate(&mut settings, &mut config);
    let acl = acl::translate(&mut settings, &mut config, is_server);
    http::translate(&mut settings, &mut config, &acl);
    dns::translate(&mut settings, &mut config);
    // The listeners of HTTP and DNS share this default, so neither has taken it.
    settings.text("client_addr");
    services::translate(&mut settings, &mut config);
    migrated.differences.extend(DIFFERENCES);
    migrated.agent = Some(config.to_yaml());
    migrated.notes.extend(settings.finish());
    migrated.notes.extend(config.notes);
}

fn node(settings: &mut Settings, config: &mut Config) {
    for (from, to) in TEXTS {
        if let Some(found) = settings.text(from) {
            config.copy(&found.place, to, found.value);
        }
    }
    for (name, found) in settings.map("node_meta") {
        config.copy_entry(&found.place, "meta", &name, found.value);
    }
    if let Some(found) = settings.duration("session_ttl_min") {
        config.copy(&found.place, "sessions.ttl_min", found.value);
    }
}
