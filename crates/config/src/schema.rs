//! The schema of `remora.yaml`. Every key is optional; unknown keys are errors.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::{Deserialize, Deserializer, de};

use remora_cluster::ConfiguredRole;
use remora_consul::RawLocality;
use remora_lifecycle::Signal;
use remora_model::{NodeName, SortedMap};
use remora_render::Format;

use super::check::Check;
use super::check_tls::CheckTlsSection;
use super::datacenters::DatacentersSection;
use super::kubernetes::{LoginSection, SyncSection};
use super::run::RunSection;
use super::service::Service;
use super::traces::TracesSection;
use super::upstream::UpstreamSection;
use super::value_types::{
    AccountSetting, Advertise, Argv, HttpListen, Listen, MemorySize, Mode, NodeId, Percent, Period,
    QuotaSize, Size, Span, given, texts,
};

/// The contents of the config file, before flags and defaults are applied.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct File {
    pub node: Option<NodeName>,
    /// A fixed UUID for the node, so that it stays the same when the disk is replaced.
    pub node_id: Option<NodeId>,
    pub data_dir: Option<PathBuf>,
    pub datacenter: Option<String>,
    #[serde(deserialize_with = "given")]
    pub datacenters: DatacentersSection,
    /// The default of each link's setting. Consul has the same key.
    #[serde(deserialize_with = "given")]
    pub translate_wan_addrs: bool,
    #[serde(deserialize_with = "given")]
    pub meta: SortedMap<String>,
    /// Where the node runs. Its services run there too, unless they say otherwise.
    pub locality: Option<RawLocality>,
    pub role: Option<ConfiguredRole>,
    #[serde(deserialize_with = "given")]
    pub cluster: ClusterSection,
    #[serde(deserialize_with = "given")]
    pub limits: LimitsSection,
    #[serde(deserialize_with = "given")]
    pub sessions: SessionsSection,
    #[serde(deserialize_with = "given")]
    pub acl: AclSection,
    #[serde(deserialize_with = "given")]
    pub etcd: EtcdSection,
    #[serde(deserialize_with = "given")]
    pub http: HttpSection,
    #[serde(deserialize_with = "given")]
    pub dns: DnsSection,
    /// The collector that gets traces of requests.
    pub traces: Option<TracesSection>,
    #[serde(deserialize_with = "given")]
    pub services: Vec<Service>,
    /// The checks of the node.
    #[serde(deserialize_with = "given")]
    pub checks: Vec<Check>,
    #[serde(deserialize_with = "given")]
    pub check_tls: Vec<CheckTlsSection>,
    /// A directory of files that define more services, as in Consul.
    pub service_dir: Option<PathBuf>,
    /// True if checks may run programs. Consul's name for the key is accepted too.
    #[serde(alias = "enable_script_checks", deserialize_with = "given")]
    pub exec_checks: bool,
    pub shutdown_delay: Option<Span>,
    #[serde(deserialize_with = "given")]
    pub upstreams: Vec<UpstreamSection>,
    #[serde(deserialize_with = "given")]
    pub templates: Vec<TemplateSection>,
    #[serde(deserialize_with = "given")]
    pub files: Vec<FilesSection>,
    #[serde(deserialize_with = "given")]
    pub reloads: BTreeMap<String, ReloadSection>,
    pub kubernetes_sync: Option<SyncSection>,
    /// The app that runs beside the agent.
    pub run: Option<RunSection>,
    /// Warnings about the files of `service_dir`. Not a key.
    #[serde(skip)]
    pub warnings: Vec<String>,
}

impl File {
    /// Returns every path in the config, with its key.
    pub fn paths(&mut self) -> Vec<(&'static str, &mut PathBuf)> {
        let mut paths = vec![
            ("data_dir", self.data_dir.as_mut()),
            ("service_dir", self.service_dir.as_mut()),
            ("cluster.token_file", self.cluster.token_file.as_mut()),
            ("cluster.backup_key_file", self.cluster.backup_key_file.as_mut()),
            ("acl.token_file", self.acl.token_file.as_mut()),
            ("acl.management_token_file", self.acl.management_token_file.as_mut()),
            ("etcd.root_password_file", self.etcd.root_password_file.as_mut()),
            ("http.audit_log", self.http.audit_log.as_mut()),
            ("http.control_socket", self.http.control_socket.as_mut()),
            ("dns.token_file", self.dns.token_file.as_mut()),
            ("cluster.login.jwt_file", self.cluster.login.as_mut().map(|it| &mut it.jwt_file)),
        ];
        if let Some(tls) = &mut self.http.tls {
            paths.push(("http.tls.cert", tls.cert.as_mut()));
            paths.push(("http.tls.key", tls.key.as_mut()));
            paths.push(("http.tls.ca_key", tls.ca_key.as_mut()));
            paths.push(("http.tls.client_ca", tls.client_ca.as_mut()));
            paths.push(("http.tls.client_crl", tls.client_crl.as_mut()));
        }
        for template in &mut self.templates {
            paths.push(("templates[].source", template.source.as_mut()));
            paths.push(("templates[].destination", Some(&mut template.destination)));
            let pid_file = template.reload.as_mut().and_then(ReloadSetting::pid_file);
            paths.push(("templates[].reload.pid_file", pid_file));
        }
        for files in &mut self.files {
            paths.push(("files[].directory", files.directory.as_mut()));
            paths.push(("files[].file", files.file.as_mut()));
            let pid_file = files.reload.as_mut().and_then(ReloadSetting::pid_file);
            paths.push(("files[].reload.pid_file", pid_file));
        }
        for reload in self.reloads.values_mut() {
            paths.push(("reloads.<name>.pid_file", reload.pid_file.as_mut()));
        }
        for tls in self.upstreams.iter_mut().filter_map(|upstream| upstream.tls.as_mut()) {
            paths.push(("upstreams[].tls.ca", tls.ca.as_mut()));
            paths.push(("upstreams[].tls.cert", tls.cert.as_mut()));
            paths.push(("upstreams[].tls.key", tls.key.as_mut()));
        }
        for (_, link) in &mut self.datacenters.0 {
            paths.push(("datacenters.<name>.ca_file", link.ca_file.as_mut()));
            paths.push(("datacenters.<name>.cert_file", link.cert_file.as_mut()));
            paths.push(("datacenters.<name>.key_file", link.key_file.as_mut()));
            paths.push(("datacenters.<name>.token_file", link.token_file.as_mut()));
        }
        for tls in &mut self.check_tls {
            paths.push(("check_tls[].ca", tls.ca.as_mut()));
            paths.push(("check_tls[].cert", tls.cert.as_mut()));
            paths.push(("check_tls[].key", tls.key.as_mut()));
        }
        paths.into_iter().filter_map(|(key, path)| Some((key, path?))).collect()
    }
}

/// The `cluster` section.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ClusterSection {
    pub bind: Option<Listen>,
    pub advertise: Option<Advertise>,
    pub advertise_wan: Option<std::net::IpAddr>,
    #[serde(deserialize_with = "texts")]
    pub join: Vec<String>,
    pub expect: Option<u32>,
    /// The public parts of the join tokens of `remora init`.
    pub first_servers: Vec<String>,
    pub replace_after: Option<Period>,
    pub retire_after: Option<Period>,
    pub max_expiry_pause: Option<Span>,
    pub token_file: Option<PathBuf>,
    pub login: Option<LoginSection>,
    pub voters: Option<u32>,
    pub standbys: Option<u32>,
    pub presence_ttl: Option<Period>,
    pub certificate_ttl: Option<Period>,
    /// Encrypts the agents' CA in backups.
    pub backup_key_file: Option<PathBuf>,
    pub keys: Option<KeysSetting>,
}

/// The value of `cluster.keys`: which keys an edge or a relay holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeysSetting {
    /// All of them, as long as they fit into its memory.
    All,
    InUse,
}

/// The `limits` section.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LimitsSection {
    pub value: Option<Size>,
    pub request: Option<Size>,
    pub txn_ops: Option<usize>,
    pub txn: Option<Size>,
    pub memory: Option<MemorySize>,
    pub quota: Option<QuotaSize>,
    pub history: Option<Period>,
}

/// The `sessions` section.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SessionsSection {
    pub ttl_factor: Option<u32>,
    pub ttl_min: Option<Period>,
}

/// The `acl` section.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AclSection {
    #[serde(deserialize_with = "given")]
    pub enabled: bool,
    #[serde(deserialize_with = "given")]
    pub default_policy: DefaultSetting,
    pub token_file: Option<PathBuf>,
    pub management_token_file: Option<PathBuf>,
    #[serde(deserialize_with = "given")]
    pub anonymous_lookups: bool,
    #[serde(deserialize_with = "given")]
    pub use_service_account: bool,
}

/// The `etcd` section.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct EtcdSection {
    pub root_password_file: Option<PathBuf>,
}

/// The value of `acl.default_policy`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DefaultSetting {
    #[default]
    Deny,
    Allow,
}

/// The `http` section.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct HttpSection {
    pub listen: Option<Vec<HttpListen>>,
    /// Listeners that serve only metrics and probes.
    #[serde(deserialize_with = "given")]
    pub metrics_listen: Vec<HttpListen>,
    #[serde(deserialize_with = "texts")]
    pub advertise: Vec<String>,
    /// Host names beside IP addresses and `localhost` that requests may be addressed to.
    #[serde(deserialize_with = "texts")]
    pub hosts: Vec<String>,
    pub tls: Option<TlsSection>,
    /// Path prefixes of Consul's API that this agent blocks.
    #[serde(deserialize_with = "texts")]
    pub block: Vec<String>,
    /// True if the web UI is served.
    pub ui: Option<bool>,
    /// Where each request is recorded; `-` is standard output.
    pub audit_log: Option<PathBuf>,
    /// A unix socket whose clients may inspect and control this agent without a token.
    pub control_socket: Option<PathBuf>,
    /// True if listeners beyond loopback serve only probes and logins without a valid credential.
    #[serde(deserialize_with = "given")]
    pub require_token: bool,
    #[serde(deserialize_with = "given")]
    pub insecure: bool,
}

/// The `http.tls` section.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TlsSection {
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
    /// True if the server issues its own certificate.
    #[serde(default, deserialize_with = "given")]
    pub auto: bool,
    pub ca_key: Option<PathBuf>,
    pub client_ca: Option<PathBuf>,
    pub client_crl: Option<PathBuf>,
}

/// The `dns` section.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct DnsSection {
    pub token_file: Option<PathBuf>,
    #[serde(deserialize_with = "given")]
    pub ignore_acls: bool,
    pub listen: Option<Vec<Listen>>,
    pub domains: Option<Vec<String>>,
    pub forward: Option<ForwardSetting>,
    #[serde(deserialize_with = "given")]
    pub ttl: TtlSection,
    #[serde(deserialize_with = "given")]
    pub only_passing: bool,
    pub a_record_limit: Option<usize>,
    pub udp_answer_limit: Option<usize>,
    #[serde(deserialize_with = "given")]
    pub soa: SoaSection,
    pub weight_scale: Option<u16>,
    pub max_stale: Option<Span>,
    pub rate_limit: Option<u32>,
    pub workers: Option<usize>,
    #[serde(deserialize_with = "given")]
    pub insecure: bool,
}

/// The `dns.soa` section.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SoaSection {
    pub refresh: Option<Span>,
    pub retry: Option<Span>,
    pub expire: Option<Span>,
    pub min_ttl: Option<Span>,
}

/// `system`, `off`, or a list of servers.
#[derive(Debug, Clone, Deserialize)]
#[serde(untagged, expecting = "expected `system`, `off`, or a list of servers")]
pub enum ForwardSetting {
    /// A bare `off`, which YAML parses as a boolean.
    Switch(bool),
    Word(String),
    Servers(Vec<String>),
}

/// The `dns.ttl` section.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TtlSection {
    pub node: Option<Span>,
    /// TTLs by service name, by `prefix*` or for `*`.
    #[serde(deserialize_with = "given")]
    pub services: BTreeMap<String, Span>,
}

/// An entry of `templates`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TemplateSection {
    pub source: Option<PathBuf>,
    pub contents: Option<String>,
    pub engine: Option<TemplateEngine>,
    pub left_delimiter: Option<String>,
    pub right_delimiter: Option<String>,
    #[serde(default, deserialize_with = "given")]
    pub strict: bool,
    pub prefix: Option<String>,
    pub destination: PathBuf,
    pub for_each: Option<String>,
    pub file_name: Option<String>,
    pub mode: Option<Mode>,
    pub owner: Option<AccountSetting>,
    pub group: Option<AccountSetting>,
    pub create_dirs: Option<bool>,
    #[serde(default, deserialize_with = "given")]
    pub backup: bool,
    #[serde(default, deserialize_with = "given")]
    pub min_instances: usize,
    pub max_shrink: Option<Percent>,
    pub shrink_wait: Option<Span>,
    pub check: Option<Argv>,
    pub reload: Option<ReloadSetting>,
    pub wait: Option<WaitSection>,
}

/// The value of a template's `engine`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TemplateEngine {
    Jinja,
    ConsulTemplate,
    Confd,
}

/// The `wait` block: how long changes are debounced before a file is written.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WaitSection {
    pub min: Span,
    pub max: Span,
}

/// An entry of `files`: keys that are written to a directory or to one file.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FilesSection {
    pub prefix: Option<String>,
    pub key: Option<String>,
    pub directory: Option<PathBuf>,
    pub file: Option<PathBuf>,
    pub format: Option<Format>,
    pub mode: Option<Mode>,
    pub owner: Option<AccountSetting>,
    pub group: Option<AccountSetting>,
    pub check: Option<Argv>,
    pub reload: Option<ReloadSetting>,
    pub wait: Option<WaitSection>,
}

/// An entry of `reloads`, or an inline `reload` block: the action after a file has changed.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ReloadSection {
    pub command: Option<Argv>,
    pub signal: Option<Signal>,
    pub pid_file: Option<PathBuf>,
    pub timeout: Option<Span>,
    pub min_interval: Option<Span>,
    pub splay: Option<Span>,
    pub slots: Option<usize>,
    #[serde(deserialize_with = "given")]
    pub rollback: bool,
}

/// The value of `reload`: a command, the name of an entry of `reloads`, or such an entry inline.
#[derive(Debug, Clone)]
pub enum ReloadSetting {
    Own(ReloadSection),
    Named(String),
}

impl ReloadSetting {
    fn pid_file(&mut self) -> Option<&mut PathBuf> {
        match self {
            ReloadSetting::Own(section) => section.pid_file.as_mut(),
            ReloadSetting::Named(_) => None,
        }
    }
}

impl<'de> Deserialize<'de> for ReloadSetting {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Visitor;

        impl<'de> de::Visitor<'de> for Visitor {
            type Value = ReloadSetting;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a command, the name of an entry of `reloads`, or a block of keys")
            }

            fn visit_str<E>(self, name: &str) -> Result<ReloadSetting, E> {
                Ok(ReloadSetting::Named(name.to_owned()))
            }

            fn visit_seq<A: de::SeqAccess<'de>>(self, list: A) -> Result<ReloadSetting, A::Error> {
                let command = Some(Argv::deserialize(SeqAccessDeserializer::new(list))?);
                Ok(ReloadSetting::Own(ReloadSection { command, ..ReloadSection::default() }))
            }

            fn visit_map<A: de::MapAccess<'de>>(self, map: A) -> Result<ReloadSetting, A::Error> {
                ReloadSection::deserialize(MapAccessDeserializer::new(map)).map(ReloadSetting::Own)
            }
        }

        from.deserialize_any(Visitor)
    }
}
