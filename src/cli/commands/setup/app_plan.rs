//! Turns the descriptions of a host's apps into their policies and their edge's config.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use remora_config::{Advertise, Flags, Service, TemplateSection, UpstreamSection};
use remora_model::validate_service_name;

use crate::cli::commands::agent::entries::{
    parse_section, service_json, template_json, upstream_json,
};
use crate::cli::connection::CONTROL_SOCKET;

/// Read-only or private for the packaged unit, or emptied at boot.
const UNWRITABLE: [&str; 9] =
    ["/usr", "/boot", "/home", "/root", "/tmp", "/var/tmp", "/dev", "/run", "/var/run"];

/// What an app registers, calls and reads.
#[derive(clap::Args, serde::Deserialize, Default)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Description {
    /// Service that the app registers: web:8080/healthz has an HTTP check, web:8080 a TCP check, and
    /// web none. Append :interval=TIME or :timeout=TIME to replace 1s and 25s
    #[arg(required_unless_present = "file")]
    service: Option<String>,
    /// Service that the app calls through a local port, such as db:5432 or api:9000/http; may be
    /// repeated
    #[arg(long, value_name = "SERVICE:PORT")]
    upstream: Vec<String>,
    /// Service that the app finds by DNS or in a template; may be repeated
    #[arg(long, value_name = "SERVICE")]
    lookup: Vec<String>,
    /// Folder of keys that the app's templates read, such as web/; may be repeated
    #[arg(long, value_name = "PREFIX")]
    keys: Vec<String>,
    /// Template on this machine, its destination on the app's host, and optionally :COMMAND to run
    /// after a change; may be repeated
    #[arg(long, value_name = "SOURCE:FILE")]
    template: Vec<String>,
}

#[derive(Default)]
pub(super) struct Plan {
    /// The rules of each app, by the name of its service.
    pub rules: BTreeMap<String, String>,
    /// The contents of the templates, by file name.
    pub sources: BTreeMap<String, Vec<u8>>,
    /// The directories of the rendered files, each with a line break.
    pub directories: BTreeSet<String>,
    /// The lists of the config, by key.
    entries: BTreeMap<&'static str, Vec<Value>>,
    /// The templates with their sources on this machine.
    templates: Vec<TemplateSection>,
    app_ports: BTreeSet<i32>,
    /// Each with the argument that specifies it.
    upstream_ports: BTreeMap<i32, String>,
}

impl Plan {
    /// Adds an app. The sources of its templates are relative to `base`.
    pub fn add(&mut self, app: &Description, base: &Path) -> Result<()> {
        let service = app.service.as_ref().context("`service` is missing")?;
        let entry = if service.contains(':') {
            service_json("the service", service)?
        } else {
            json!({ "name": service })
        };
        let service: Service = parse_section("the service", &entry)?;
        let name = service.def.name.to_lowercase();
        ensure!(
            name.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c)),
            "the service {name:?}: use only letters, digits, `-` and `_`"
        );
        ensure!(!self.rules.contains_key(&name), "the service {name} is described twice");
        self.entries.entry("services").or_default().push(entry);
        // A rule applies to its service in every datacenter.
        let lookups = app.lookup.iter().filter_map(|name| name.split('@').next());
        let mut called: BTreeSet<String> = lookups.map(str::to_owned).collect();
        self.app_ports.insert(service.def.port);
        for text in &app.upstream {
            let entry = upstream_json("--upstream", text)?;
            let upstream: UpstreamSection = parse_section("--upstream", &entry)?;
            self.upstream_ports
                .extend(upstream.listen.addr().map(|it| (it.port().into(), text.clone())));
            called.insert(upstream.service);
            // Apps that call the same service share its upstream.
            let upstreams = self.entries.entry("upstreams").or_default();
            if !upstreams.contains(&entry) {
                upstreams.push(entry);
            }
        }
        for (port, text) in &self.upstream_ports {
            ensure!(
                !self.app_ports.contains(port),
                "--upstream {text}: the app has this local port"
            );
        }
        for text in &app.template {
            self.add_template(text, base)?;
        }
        self.rules.insert(name.clone(), rules(&name, &called, &app.keys)?);
        Ok(())
    }

    fn add_template(&mut self, text: &str, base: &Path) -> Result<()> {
        let mut entry = template_json("--template", text)?;
        let mut template: TemplateSection = parse_section("--template", &entry)?;
        template.source = template.source.map(|source| base.join(source));
        let directory = template.destination.parent().filter(|parent| parent.is_absolute());
        let directory = directory.with_context(|| {
            format!("--template {text}: the destination must be an absolute path")
        })?;
        ensure!(
            directory.starts_with("/run/remora")
                || !UNWRITABLE.iter().any(|top| directory.starts_with(top)),
            "--template {text}: the agent's unit cannot keep files there: use a directory under /etc, /srv, /opt, /var/lib or /run/remora"
        );
        self.templates.push(template.clone());
        self.directories.insert(format!("{}\n", directory.display()));
        let source = template.source.unwrap_or_default();
        let contents = fs::read(&source)
            .with_context(|| format!("--template: cannot read {}", source.display()))?;
        // The installer's pattern skips hidden files.
        let name = source
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .trim_start_matches('.')
            .to_owned();
        if let Some(fields) = entry.as_object_mut() {
            fields.insert("source".to_owned(), format!("/etc/remora/templates/{name}").into());
            fields.retain(|_, value| !value.is_null());
        }
        let known = self.sources.entry(name).or_insert_with(|| contents.clone());
        ensure!(*known == contents, "--template {text}: another template has this file name");
        self.entries.entry("templates").or_default().push(entry);
        Ok(())
    }

    /// Checks the config as an agent does, except for what depends on its host.
    pub fn check(&self, config: &str) -> Result<()> {
        let mut file = remora_config::parse(Path::new(super::CONFIG), config)?;
        file.templates.clone_from(&self.templates);
        file.cluster.token_file = None;
        file.data_dir = None;
        let flags = Flags {
            advertise: Some(Advertise::Ip(Ipv4Addr::LOCALHOST.into())),
            ..Flags::default()
        };
        let resolved = remora_config::resolve(file, &flags)?;
        resolved.registration.check()?;
        Ok(remora_files::check(&resolved.files)?)
    }

    pub fn config(&self, datacenter: &str, join: &[String], advertise: &str) -> Result<String> {
        Ok(format!(
            "datacenter: {datacenter}
role: edge
data_dir: /var/lib/remora
cluster:
  join: {join}
  advertise: {advertise}
  token_file: /etc/remora/join-token
http:
  control_socket: {CONTROL_SOCKET}
dns:
  ignore_acls: true
{entries}",
            datacenter = json!(datacenter),
            join = json!(join),
            advertise = json!(advertise),
            entries = serde_saphyr::to_string(&self.entries)?,
        ))
    }
}

fn rules(name: &str, called: &BTreeSet<String>, prefixes: &[String]) -> Result<String> {
    let mut rules = rule("service", name, "write");
    for service in called.iter().filter(|service| !service.eq_ignore_ascii_case(name)) {
        validate_service_name(service)?;
        ensure!(!service.contains(['*', ',', ':']), "{service:?} is not the name of one service");
        rules += &rule("service", service, "read");
    }
    for prefix in prefixes {
        ensure!(
            !prefix.is_empty() && !prefix.contains(['*', ',']),
            "--keys {prefix:?}: expected one folder, such as web/"
        );
        // Without the slash, `web` would also grant `webhooks/`.
        rules += &rule("key_prefix", &format!("{}/", prefix.trim_end_matches('/')), "read");
    }
    Ok(rules)
}

fn rule(resource: &str, name: &str, level: &str) -> String {
    format!("{resource} {} {{ policy = \"{level}\" }}\n", json!(name))
}

#[cfg(test)]
mod tests {
    use remora_access::{Resource, parse_rules};

    use super::*;

    #[test]
    fn a_prefix_grants_one_folder_and_stays_text() {
        let quoted = r#"a" { policy = "read" } acl = "write" key "b"#;
        let text = rules("web", &BTreeSet::new(), &["web".to_owned(), quoted.to_owned()]).unwrap();
        let parsed = parse_rules(&text).unwrap();
        assert!(parsed.find(Resource::Key, b"web/color").is_some());
        assert_eq!(parsed.find(Resource::Key, b"webhooks/secret"), None);
        assert_eq!(parsed.find(Resource::Acl, b""), None);
        assert!(rules("web", &BTreeSet::new(), &[String::new()]).is_err());
    }
}
