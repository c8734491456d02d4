//! Translates the HTTP API's listeners, their TLS, `http_config` and the web UI.

use anyhow::anyhow;
use serde_json::{Value, json};

use super::acl::Acl;
use super::config::{Config, validate};
use super::listeners::Listeners;
use super::settings::{Found, Settings};

const HTTP_PORT: u16 = 8500;

pub(super) fn translate(settings: &mut Settings, config: &mut Config, acl: &Acl) {
    let mut plain = Listeners::read(settings, "http", Some(HTTP_PORT));
    let mut secure = Listeners::read(settings, "https", None);
    if !secure.is_empty() {
        match tls(settings) {
            Ok(tls) => config.set("http.tls", tls),
            Err(reason) => {
                settings.note_key("ports.https", format!("HTTPS is disabled: {reason}"));
                secure = Listeners::default();
            }
        }
    }
    let blocked = settings.list(&["http_config.block_endpoints"]);
    let limits_writes = limits_writes(settings);
    let has_bypass = !acl.denies_by_default && note_bypass(settings, &blocked);
    if limits_writes || has_bypass {
        plain.restrict_to_loopback();
        secure.restrict_to_loopback();
    }
    let mut listen: Vec<String> = plain.addresses.iter().map(ToString::to_string).collect();
    listen.extend(secure.addresses.iter().map(|address| format!("https://{address}")));
    listen.extend(plain.sockets.iter().filter_map(|path| unix_listener(settings, path)));
    config.set("http.listen", listen);
    if plain.is_exposed() {
        config.set("http.insecure", true);
    }
    let has_ui = settings.is_enabled("ui_config.enabled") | settings.is_enabled("ui");
    let blocks_ui = blocked.iter().any(|path| overlaps(&path.value, "/ui/"));
    config.set("http.ui", has_ui && !blocks_ui);
    let mut block: Vec<_> = blocked.iter().filter_map(|path| api_prefix(settings, path)).collect();
    block.extend(acl.blocks_bootstrap.then(|| "/v1/acl/bootstrap".to_owned()));
    if !block.is_empty() {
        config.set("http.block", block);
    }
}

/// Returns `http.tls`, or why HTTPS cannot be served as strictly as Consul served it.
fn tls(settings: &mut Settings) -> Result<Value, &'static str> {
    let verifies = verifies_clients(settings);
    let key_of = |settings: &Settings, name: &str| {
        let keys = ["tls.https.", "tls.defaults.", ""].map(|prefix| format!("{prefix}{name}"));
        keys.into_iter().find(|key| settings.is_set(key))
    };
    let mut files = vec![("cert", "cert_file"), ("key", "key_file")];
    if files.iter().any(|(_, name)| key_of(settings, name).is_none()) {
        return Err(
            "it needs a certificate and key in files: set `http.tls`, and add an https:// \
                    listener",
        );
    }
    if verifies {
        if key_of(settings, "ca_file").is_none() {
            return Err("client certificates cannot be verified without a `ca_file`: put the CAs \
                        in one file, set `http.tls` with `client_ca`, and add an https:// listener");
        }
        files.push(("client_ca", "ca_file"));
    }
    let mut tls = json!({});
    for (to, name) in files {
        let file = key_of(settings, name).and_then(|key| settings.text(&key));
        tls[to] = file.ok_or("one of its files is not a path")?.value.into();
    }
    Ok(tls)
}

/// Returns whether HTTPS requires client certificates. The precedence of the old spellings depends
/// on Consul's version, so any of them enables it.
fn verifies_clients(settings: &mut Settings) -> bool {
    let own = settings.flag("tls.https.verify_incoming", true);
    let mut keys = vec!["verify_incoming_https"];
    if own.is_none() {
        keys.extend(["tls.defaults.verify_incoming", "verify_incoming"]);
    }
    let flags: Vec<_> = keys.into_iter().filter_map(|key| settings.flag(key, true)).collect();
    let verifies = flags.iter().chain(&own).any(|flag| flag.value);
    for flag in flags.iter().chain(&own).filter(|flag| verifies && !flag.value) {
        let reason = "another spelling enables it: remove `http.tls.client_ca` to accept clients \
                      without a certificate";
        settings.note(&flag.place, reason);
    }
    verifies
}

/// Returns whether a blocked prefix covers `path`, or a part of it.
fn overlaps(prefix: &str, path: &str) -> bool {
    path.starts_with(prefix) || prefix.starts_with(path)
}

/// Returns the entry of `http.block` for a blocked prefix.
fn api_prefix(settings: &mut Settings, path: &Found<String>) -> Option<String> {
    if path.value.starts_with("/v1/") {
        return Some(path.value.clone());
    }
    if overlaps(&path.value, "/v1/") {
        return Some("/v1/".to_owned());
    }
    settings.note(&path.place, "`http.block` covers only paths under /v1/; `http.ui` the web UI");
    None
}

/// Reports the other APIs that reach blocked data. Returns whether keys are among that data.
fn note_bypass(settings: &mut Settings, blocked: &[Found<String>]) -> bool {
    let mut blocks_keys = false;
    for path in blocked {
        let reason = if overlaps(&path.value, "/v1/kv/") {
            blocks_keys = true;
            "etcd's API serves the same keys, so HTTP listens only on loopback: protect them with \
             ACLs, then extend `http.listen`"
        } else {
            "`http.block` does not cover /status and /admin: protect them with ACLs"
        };
        settings.note(&path.place, reason);
    }
    blocks_keys
}

/// Returns whether Consul accepted writes only from some networks, which Remora cannot enforce.
fn limits_writes(settings: &mut Settings) -> bool {
    let networks = settings.list(&["http_config.allow_write_http_from"]);
    let is_limited = networks.iter().all(|network| network.value != "0.0.0.0/0");
    let Some(first) = networks.first() else { return false };
    let reason = if is_limited {
        "writes cannot be limited by source, so HTTP listens only on loopback, where they are \
         allowed: protect them with ACLs, then extend `http.listen`"
    } else {
        "writes are not limited by source: use ACLs"
    };
    settings.note(&first.place, reason);
    is_limited
}

fn unix_listener(settings: &mut Settings, path: &str) -> Option<String> {
    let listener = format!("unix:{path}");
    let mode = match settings.peek("unix_sockets.mode") {
        Some(remora_access::hcl::Value::Text(mode)) => u32::from_str_radix(mode, 8).ok(),
        _ => None,
    };
    let checked = if mode.is_some_and(|mode| mode & 0o020 == 0) {
        Err(anyhow!("Remora's socket has mode 0660, which is wider than `unix_sockets.mode`"))
    } else {
        validate("http", json!({ "listen": [listener] }))
    };
    if let Err(reason) = &checked {
        settings.note_key("addresses.http", format!("{listener} is left out: {reason}"));
    }
    checked.ok().map(|()| listener)
}
