//! The config section `datacenters`: the links to other datacenters.

use std::fmt;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderValue, Uri};
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

use remora_link::{Forwarding, HttpServer, LinkConfig, RemoteServer};
use remora_model::{Folded, limits};
use remora_tls::ClientFiles;

use super::error::{ConfigError, Result};
use super::token::read_token;
use super::value_types::{Period, given, texts};

const MAX_STALE: Duration = Duration::from_secs(3600);
const MAX_LABEL: usize = 63;

/// The links by name, in the order of the file.
#[derive(Debug, Clone, Default)]
pub struct DatacentersSection(pub(super) Vec<(String, LinkSection)>);

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct LinkSection {
    #[serde(deserialize_with = "texts")]
    http: Vec<String>,
    #[serde(alias = "ca")]
    pub(super) ca_file: Option<PathBuf>,
    #[serde(alias = "cert")]
    pub(super) cert_file: Option<PathBuf>,
    #[serde(alias = "key")]
    pub(super) key_file: Option<PathBuf>,
    server_name: Option<String>,
    #[serde(default, deserialize_with = "given")]
    insecure: bool,
    pub(super) token_file: Option<PathBuf>,
    services: Option<Vec<String>>,
    max_stale: Option<Period>,
    translate_wan_addrs: Option<bool>,
    forward: Option<bool>,
}

impl<'de> Deserialize<'de> for DatacentersSection {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Entries;

        impl<'de> Visitor<'de> for Entries {
            type Value = DatacentersSection;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a map of datacenters by name")
            }

            fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<Self::Value, M::Error> {
                let entries = std::iter::from_fn(|| map.next_entry().transpose());
                entries.collect::<Result<_, _>>().map(DatacentersSection)
            }
        }

        from.deserialize_map(Entries)
    }
}

impl DatacentersSection {
    /// Skips the entry of the `own` datacenter, so that all sites can share one list.
    pub(super) fn resolve(
        &self,
        own: &str,
        translates_wan: bool,
        may_be_server: bool,
    ) -> Result<Vec<LinkConfig>> {
        if !self.0.is_empty() && !may_be_server {
            let why = "only servers have links: other agents get the linked catalogs from them";
            return Err(ConfigError::setting("datacenters", why));
        }
        if self.0.len() > limits::LINKS {
            let why = format!("at most {} are allowed", limits::LINKS);
            return Err(ConfigError::setting("datacenters", why));
        }
        let mut links: Vec<LinkConfig> = Vec::new();
        for (name, section) in self.0.iter().filter(|(name, _)| name != own) {
            check_name(name).map_err(|why| ConfigError::setting("datacenters", why))?;
            let earlier = links.iter().map(|link| &*link.name);
            if let Some(other) = earlier.chain([own]).find(|other| other.eq_ignore_ascii_case(name))
            {
                let why = format!("DNS cannot tell {name} from {other}");
                return Err(ConfigError::setting("datacenters", why));
            }
            links.push(section.resolve(name, translates_wan)?);
        }
        Ok(links)
    }
}

pub(super) fn check_name(name: &str) -> Result<(), String> {
    let is_label = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if is_label && (1..=MAX_LABEL).contains(&name.len()) {
        return Ok(());
    }
    Err(format!("{name:?} is not the name of a datacenter: expected one DNS label, such as dc2"))
}

impl LinkSection {
    fn resolve(&self, name: &str, translates_wan: bool) -> Result<LinkConfig> {
        // Before the files are used, so that the next reload sees a change in between.
        let files = [&self.ca_file, &self.cert_file, &self.key_file, &self.token_file];
        let files = files.map(|path| std::fs::read(path.as_ref()?).ok());
        let inputs = (format!("{self:?}"), translates_wan, files);
        let fingerprint = BuildHasherDefault::<DefaultHasher>::default().hash_one(inputs);
        let section = format!("datacenters.{name}");
        let invalid = |key, why: String| ConfigError::setting(format!("{section}.{key}"), why);
        let services = self.services.as_ref();
        if services.is_some_and(|names| !(1..=limits::LINK_SERVICES).contains(&names.len())) {
            let why = format!("expected 1 to {} names, or no list for all", limits::LINK_SERVICES);
            return Err(invalid("services", why));
        }
        if let Some(pattern) = services.into_iter().flatten().find(|name| name.contains('*')) {
            return Err(invalid("services", format!("{pattern:?}: patterns are not supported")));
        }
        let token = self.token_file.as_deref().map(|path| {
            let token = read_token(&format!("{section}.token_file"), path)?;
            let mut token = HeaderValue::from_bytes(token.as_bytes()).map_err(|_| {
                invalid("token_file", format!("{}: that is not a token", path.display()))
            })?;
            token.set_sensitive(true);
            Ok::<_, ConfigError>(token)
        });
        Ok(LinkConfig {
            name: name.into(),
            servers: self.servers(&section)?,
            token: token.transpose()?,
            services: services
                .map(|names| Arc::new(names.iter().map(|it| Folded::new(it)).collect())),
            spellings: services.into_iter().flatten().map(|name| name.as_str().into()).collect(),
            max_stale: self.max_stale.map_or(MAX_STALE, |period| period.0),
            translates_wan: self.translate_wan_addrs.unwrap_or(translates_wan),
            forwarding: self.forwarding(),
            fingerprint,
        })
    }

    fn forwarding(&self) -> Forwarding {
        match self.forward {
            Some(true) => Forwarding::Always,
            // A certificate is a credential, which every local caller would borrow.
            None if self.cert_file.is_none() => Forwarding::WhileOpen,
            Some(false) | None => Forwarding::Never,
        }
    }

    fn servers(&self, section: &str) -> Result<Vec<Arc<dyn RemoteServer>>> {
        let named = |key: &str, path: &Option<PathBuf>| Some((key.to_owned(), path.clone()?));
        let cert = named("cert_file", &self.cert_file);
        let key = named("key_file", &self.key_file);
        let files = ClientFiles::new(named("ca_file", &self.ca_file), cert, key)
            .ok_or_else(|| ConfigError::setting(section, "needs both cert_file and key_file"))?;
        let tls = files.config().map_err(|error| ConfigError::setting(section, error))?;
        if self.http.is_empty() {
            return Err(ConfigError::setting(format!("{section}.http"), "needs an address"));
        }
        let mut servers: Vec<Arc<dyn RemoteServer>> = Vec::new();
        for (i, address) in self.http.iter().enumerate() {
            let invalid = |why: String| ConfigError::setting(format!("{section}.http[{i}]"), why);
            let server = HttpServer::new(address, self.server_name.as_deref(), tls.clone())
                .map_err(|error| invalid(error.to_string()))?;
            if !self.insecure && !is_secure(server.address()) {
                let allow = format!("https:// secures it, `{section}.insecure: true` allows it");
                return Err(invalid(format!(
                    "{address} is beyond loopback and not secured; {allow}"
                )));
            }
            servers.push(Arc::new(server));
        }
        Ok(servers)
    }
}

fn is_secure(address: &str) -> bool {
    let uri: Uri = address.parse().unwrap_or_default();
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    uri.scheme_str() == Some("https")
        || host == "localhost"
        || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn resolve(links: &str) -> Result<Vec<LinkConfig>> {
        let text = format!("datacenters: {{ {links} }}");
        let file = crate::parse(Path::new("remora.yaml"), &text).unwrap();
        file.datacenters.resolve("dc1", false, true)
    }

    #[test]
    fn links_keep_their_order_without_the_own_datacenter() {
        let link = "{ http: 'https://a:1' }";
        let links = resolve(&format!("z: {link}, dc1: {link}, a: {link}")).unwrap();
        assert_eq!(links.iter().map(|link| &*link.name).collect::<Vec<_>>(), ["z", "a"]);
    }

    #[test]
    fn the_fingerprint_changes_with_a_setting_or_a_file() {
        let token = tempfile::NamedTempFile::new().unwrap();
        let fingerprint = |secret, port| {
            std::fs::write(&token, secret).unwrap();
            let link = format!(
                "dc2: {{ http: 'https://a:{port}', token_file: {} }}",
                token.path().display()
            );
            resolve(&link).unwrap()[0].fingerprint
        };
        assert_eq!(fingerprint("a", 1), fingerprint("a", 1));
        assert_ne!(fingerprint("a", 1), fingerprint("b", 1));
        assert_ne!(fingerprint("a", 1), fingerprint("a", 2));
    }

    #[test]
    fn only_an_explicit_setting_forwards_in_every_cluster() {
        for (settings, expected) in [
            ("", Forwarding::WhileOpen),
            ("forward: true", Forwarding::Always),
            ("forward: false", Forwarding::Never),
            ("cert_file: c", Forwarding::Never),
            ("cert_file: c, forward: true", Forwarding::Always),
        ] {
            let text = format!("datacenters: {{ dc2: {{ http: 'https://a', {settings} }} }}");
            let file = crate::parse(Path::new("remora.yaml"), &text).unwrap();
            assert_eq!(file.datacenters.0[0].1.forwarding(), expected, "{settings}");
        }
    }

    #[test]
    fn errors_name_their_key() {
        for (links, expected) in [
            ("dc2: { http: 'http://10.0.0.1:8500' }", "datacenters.dc2.insecure: true"),
            ("dc2: { http: 'a:8501' }", "datacenters.dc2.http[0]: expected https://"),
            ("dc2: { http: 'https://user@a/v1' }", "datacenters.dc2.http[0]: expected https://"),
            ("dc2: { http: [] }", "datacenters.dc2.http: needs an address"),
            ("dc2: { http: 'https://a', server_name: 10.0.0.1 }", "server_name is not a DNS name"),
            ("dc2: { http: 'https://a', key_file: k }", "needs both"),
            ("dc2: { http: 'https://a', ca_file: /missing }", "datacenters.dc2: ca_file"),
            ("dc2: { http: 'https://a', services: [] }", "datacenters.dc2.services"),
            ("dc2: { http: 'https://a', services: ['*'] }", "patterns"),
            ("a.b: { http: 'https://a' }", "one DNS label"),
            ("DC1: { http: 'https://a' }", "DNS cannot tell"),
        ] {
            let error = resolve(links).unwrap_err().to_string();
            assert!(error.contains(expected), "{links}: {error}");
        }
    }
}
