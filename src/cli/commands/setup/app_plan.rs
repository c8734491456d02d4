//! Turns the descriptions of a host's apps into their policies and their edge's config.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::{Value, json};

use remora_config::{Advertise, FilesSection, Flags, Service, TemplateSection, UpstreamSection};
use remora_model::validate_service_name;

use crate::cli::commands::agent::entries::{
    parse_section, service_json, template_json, upstream_json,
};
use crate::cli::connection::CONTROL_SOCKET;

/// Read-only or private for the packaged unit, or emptied at boot.
const UNWRITABLE: [&str; 9] =
    ["/usr", "/boot", "/home", "/root", "/tmp", "/var/tmp", "/dev", "/run", "/var/run"];
const GROUP_READS: u32 = 0o040;
const OTHERS_READ: u32 = 0o004;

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
    /// Group of the app's user on its hosts, as a name or number. Only this group and the agent can
    /// read the rendered files. Templates need this or --mode if they or the host read keys
    #[arg(long)]
    group: Option<String>,
    /// Mode of the rendered files; 0644 lets every user of the host read them [default: 0640 with
    /// --group, and 0600 with --group root]
    #[arg(long)]
    mode: Option<String>,
}

impl Description {
    pub fn has_access(&self) -> bool {
        self.group.is_some() || self.mode.is_some()
    }

    /// Takes the group and mode of the arguments, unless the app's file has either.
    pub fn with_access_of(self, arguments: &Description) -> Description {
        if self.has_access() {
            return self;
        }
        Description { group: arguments.group.clone(), mode: arguments.mode.clone(), ..self }
    }

    /// Returns the group and the mode of the rendered files.
    fn access(&self) -> Result<(Option<&str>, Option<&str>)> {
        let mode = self.mode.as_deref();
        // The config's parser reports an invalid mode.
        let bits = mode.and_then(|mode| u32::from_str_radix(mode, 8).ok());
        let Some(group) = self.group.as_deref() else {
            ensure!(
                bits.is_none_or(|bits| bits & (GROUP_READS | OTHERS_READ) != GROUP_READS),
                "--mode {}: the file would have the agent's group, so the app could not read it. \
                 Add --group with the app's group, or `group` to the app's file",
                mode.unwrap_or_default()
            );
            return Ok((None, mode));
        };
        ensure!(
            group.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_')
                && group.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c)),
            "--group {group:?}: expected the name or number of one group"
        );
        ensure!(
            group != "remora",
            "--group remora: its members may use the control socket, so specify the app's own group"
        );
        // Root reads every file, and the agent must not join its group.
        if group == "root" || group.parse::<u32>() == Ok(0) {
            return Ok((None, mode.or(Some("0600"))));
        }
        ensure!(
            bits.is_none_or(|bits| bits & GROUP_READS != 0),
            "--mode {}: the group {group} could not read the file. Use a mode such as 0640",
            mode.unwrap_or_default()
        );
        Ok((Some(group), mode.or(Some("0640"))))
    }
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
    /// True if any app may read keys, or any template tries to. The edge renders every template with
    /// the rights of all apps.
    pub reads_keys: bool,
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
        let (group, mode) = app.access()?;
        for text in &app.template {
            let mut entry = template_json("--template", text)?;
            if let Some(fields) = entry.as_object_mut() {
                fields.insert("group".to_owned(), json!(group));
                fields.insert("mode".to_owned(), json!(mode));
                fields.retain(|_, value| !value.is_null());
            }
            self.add_template(text, entry, base)?;
        }
        self.reads_keys |= !app.keys.is_empty();
        self.rules.insert(name.clone(), rules(&name, &called, &app.keys)?);
        Ok(())
    }

    fn add_template(&mut self, text: &str, mut entry: Value, base: &Path) -> Result<()> {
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
        }
        // A later `--keys` takes effect at once, but a mode only at the next installation.
        self.reads_keys |= calls_key_function(&String::from_utf8_lossy(&contents));
        let known = self.sources.entry(name).or_insert_with(|| contents.clone());
        ensure!(*known == contents, "--template {text}: another template has this file name");
        self.entries.entry("templates").or_default().push(entry);
        Ok(())
    }

    /// Fails if every user of the host could read a file that may have the values of keys.
    pub fn check_access(&self) -> Result<()> {
        if self.reads_keys
            && let Some(file) = find_exposed(&self.templates, &[])
        {
            bail!(
                "{} may hold the values of keys: specify who can read it. Add --group GROUP for the \
                 app's group, or --mode 0644 for every user of the host. In an app's file, the keys \
                 are `group` and `mode`",
                file.display()
            );
        }
        Ok(())
    }

    /// Returns a file that somebody can read by an edited config, but not by this plan.
    pub fn find_wider_access<'a>(&self, edited: &'a [TemplateSection]) -> Option<&'a Path> {
        let reads =
            |template: &TemplateSection, bit| template.mode.is_none_or(|mode| mode.0 & bit != 0);
        let is_wider = |old: &TemplateSection, new: &TemplateSection| {
            let keeps_group = reads(new, GROUP_READS) && old.group == new.group;
            !reads(new, OTHERS_READ)
                && (reads(old, OTHERS_READ) || reads(old, GROUP_READS) && !keeps_group)
        };
        let wider = edited.iter().find(|old| {
            self.templates
                .iter()
                .any(|new| new.destination == old.destination && is_wider(old, new))
        });
        wider.map(|template| template.destination.as_path())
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

/// Returns a file or directory that has no mode, so that every user can read it.
pub(super) fn find_exposed<'a>(
    templates: &'a [TemplateSection],
    files: &'a [FilesSection],
) -> Option<&'a Path> {
    if let Some(template) = templates.iter().find(|template| template.mode.is_none()) {
        return Some(template.destination.as_path());
    }
    let mut exposed = files.iter().filter(|entry| entry.mode.is_none());
    exposed.find_map(|entry| entry.directory.as_deref().or(entry.file.as_deref()))
}

/// Returns whether a template in either syntax calls a function that reads keys. A trial rendering
/// would miss those in loops and conditions, and would run the template's plugins on this machine.
fn calls_key_function(template: &str) -> bool {
    const FUNCTIONS: [&str; 12] = [
        "key",
        "key_or",
        "keyOrDefault",
        "ls",
        "safeLs",
        "tree",
        "safeTree",
        "explode",
        "get",
        "gets",
        "getv",
        "getvs",
    ];
    let mut tags = [("{{", "}}"), ("{%", "%}")].into_iter().flat_map(|(open, close)| {
        template.split(open).skip(1).filter_map(move |rest| rest.split(close).next())
    });
    let is_called = |tag: &str, name: &str| {
        tag.match_indices(name).any(|(at, _)| {
            let (before, after) = (&tag[..at], &tag[at + name.len()..]);
            let is_word = |c: char| c.is_alphanumeric() || "_.$".contains(c);
            // A variable of that name has no argument.
            let has_argument = after.trim_start().starts_with(['(', '"', '`', '$', '.'])
                || before.trim_end().ends_with('|');
            !before.ends_with(is_word) && !after.starts_with(is_word) && has_argument
        })
    };
    tags.any(|tag| FUNCTIONS.iter().any(|name| is_called(tag, name)))
}

#[cfg(test)]
mod tests {
    use remora_access::{Resource, parse_rules};

    use super::*;

    /// Returns the group and mode of each template in the config, or the error.
    fn access_of(apps: &[&str]) -> Result<String> {
        let dir = tempfile::tempdir()?;
        fs::write(dir.path().join("t"), "text")?;
        fs::write(dir.path().join("secret"), "{{ key('a/password') }}")?;
        let mut plan = Plan::default();
        for app in apps {
            let app: Description = remora_config::parse_as(Path::new("app.yaml"), app)?;
            plan.add(&app, dir.path())?;
        }
        plan.check_access()?;
        let config = remora_config::parse(Path::new("c"), &plan.config("dc1", &[], "join")?)?;
        let mut access = Vec::new();
        for template in config.templates {
            let mode = template.mode.map(|mode| format!("{:o}", mode.0));
            let group = template.group.map(|group| format!("{:?}", group.0));
            access.push(format!("{}/{}", group.unwrap_or_default(), mode.unwrap_or_default()));
        }
        Ok(access.join(" "))
    }

    #[test]
    fn a_template_needs_a_group_or_mode_only_if_its_host_reads_keys() {
        for (settings, expected) in [
            ("lookup: [db]", Some("/")),
            ("keys: [a/]", None),
            ("keys: [a/], group: www-data", Some(r#"Name("www-data")/640"#)),
            ("keys: [a/], group: 33, mode: 0440", Some("Id(33)/440")),
            ("keys: [a/], mode: '0644'", Some("/644")),
            ("keys: [a/], mode: '0600'", Some("/600")),
            ("keys: [a/], mode: '0640'", None),
            ("keys: [a/], group: www-data, mode: '0600'", None),
            ("keys: [a/], group: root, mode: '0640'", Some("/640")),
            ("keys: [a/], group: root", Some("/600")),
            ("keys: [a/], group: 0", Some("/600")),
            ("keys: [a/], group: 'a,sudo'", None),
            ("keys: [a/], group: remora", None),
            ("keys: [a/], mode: rw", None),
        ] {
            let app = format!("{{ service: web, template: ['t:/etc/web/a'], {settings} }}");
            assert_eq!(access_of(&[&app]).ok().as_deref(), expected, "{settings}");
        }

        assert!(access_of(&["{ service: web, template: ['secret:/etc/web/a'] }"]).is_err());

        let reader = "{ service: api, keys: [a/] }";
        assert_eq!(access_of(&[reader]).unwrap(), "");
        let error = access_of(&["{ service: web, template: ['t:/etc/web/a'] }", reader]);
        let error = error.unwrap_err().to_string();
        assert!(error.contains("--group") && error.contains("--mode"), "{error}");
        let apps = [
            "{ service: web, template: ['t:/etc/web/a'], group: 1 }",
            "{ service: db, template: ['t:/etc/db/a'], group: 2 }",
            reader,
        ];
        assert_eq!(access_of(&apps).unwrap(), "Id(1)/640 Id(2)/640");
    }

    #[test]
    fn the_arguments_give_what_an_apps_file_lacks() {
        let parse =
            |text| remora_config::parse_as::<Description>(Path::new("app.yaml"), text).unwrap();
        let arguments = parse("{ group: web, mode: '0644' }");
        for (file, group, mode) in [
            ("{}", Some("web"), "0644"),
            ("{ mode: '0444' }", None, "0444"),
            ("{ group: db }", Some("db"), "0640"),
        ] {
            let app = parse(file).with_access_of(&arguments);
            assert_eq!(app.access().unwrap(), (group, Some(mode)), "{file}");
        }
    }

    #[test]
    fn every_entry_without_a_mode_is_exposed() {
        for (list, entry, expected) in [
            ("files", "prefix: a/, directory: /f", true),
            ("files", "key: a/b, file: /f, group: web", true),
            ("files", "prefix: a/, directory: /f, mode: '0644'", false),
            ("templates", "destination: /f, contents: '{{ key(1) }}'", true),
            ("templates", "destination: /f, contents: '{% set f = key %}{{ f(1) }}'", true),
            ("templates", "destination: /f, contents: '{{ key(1) }}', mode: '0640'", false),
        ] {
            let text = format!("{list}: [{{ {entry} }}]");
            let config = remora_config::parse(Path::new("c"), &text).unwrap();
            let exposed = find_exposed(&config.templates, &config.files);
            assert_eq!(exposed, expected.then_some(Path::new("/f")), "{text}");
        }
    }

    #[test]
    fn a_key_function_is_found_wherever_it_is_called() {
        for (template, expected) in [
            ("{% for i in service('db') %}{{ i.host }}:{{ key('a/pw') }}{% endfor %}", true),
            ("{%- set all = tree('a/') -%}", true),
            (r#"{{ range service "db" }}{{ "a/pw" | keyOrDefault "" }}{{ end }}"#, true),
            (r#"{{ print "a/" .Name | key }}"#, true),
            ("{% for key, value in meta | items %}{{ key }}{{ key.upper() }}{% endfor %}", false),
            ("key: {{ service('db') | length }} tree", false),
            ("{{ range $key, $value := .Meta }}{{ pair.key }}{{ cache_key }}", false),
        ] {
            assert_eq!(calls_key_function(template), expected, "{template}");
        }
    }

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
