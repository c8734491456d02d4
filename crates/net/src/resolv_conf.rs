//! The host's settings for DNS: `/etc/resolv.conf`, read again when it has changed.

use std::net::{SocketAddr, SocketAddrV6};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::rr::Name;
use parking_lot::Mutex;
use resolv_conf::{Config, ScopedIp};

use crate::interfaces::is_own;
use crate::name_servers::{NameServers, QueryTimeouts};

const FILE: &str = "/etc/resolv.conf";
const PORT: u16 = 53;
/// glibc's limits for `timeout` (seconds), `attempts` and `ndots`.
const LIMITS: (u32, u32, u32) = (30, 5, 15);

/// The settings of resolv.conf(5) that this resolver uses.
#[derive(Debug)]
pub struct Settings {
    pub servers: NameServers,
    /// Domains that are appended to a name, in this order.
    pub search: Vec<Name>,
    /// A name with at least this many dots is tried as it is first.
    pub ndots: usize,
    /// True if IPv6 addresses are looked up.
    pub ipv6: bool,
}

/// The settings in the file, cached until it changes.
#[derive(Debug)]
pub struct HostDns {
    file: PathBuf,
    /// Options from the environment, in the syntax of the file. They override the file.
    environment: String,
    /// Servers that are never asked: this agent's own listeners.
    own: Vec<SocketAddr>,
    /// Upper limit of the timeout per server, whatever the file says.
    max_timeout: Duration,
    port: u16,
    current: Mutex<Option<(Vec<u8>, Arc<Settings>)>>,
}

impl HostDns {
    pub fn new(own: Vec<SocketAddr>, max_timeout: Duration) -> HostDns {
        let variable = |name, keyword| match std::env::var(name) {
            Ok(value) if !value.trim().is_empty() => format!("\n{keyword} {value}"),
            _ => String::new(),
        };
        let environment = variable("LOCALDOMAIN", "search") + &variable("RES_OPTIONS", "options");
        let (file, current) = (FILE.into(), Mutex::default());
        HostDns { file, environment, own, max_timeout, port: PORT, current }
    }

    /// Reads another file, whose servers listen at `port`.
    #[cfg(test)]
    pub fn of(file: &std::path::Path, port: u16) -> HostDns {
        let (file, own, current) = (file.to_owned(), Vec::new(), Mutex::default());
        HostDns { file, environment: String::new(), own, max_timeout: Duration::MAX, port, current }
    }

    /// Returns the current settings. A container may have no file: then the server on this host is
    /// asked, as by any program.
    pub fn settings(&self) -> Arc<Settings> {
        let text = std::fs::read(&self.file).unwrap_or_default();
        let mut current = self.current.lock();
        if let Some((known, settings)) = &*current
            && *known == text
        {
            return settings.clone();
        }
        let whole = [&text, self.environment.as_bytes()].concat();
        let settings = Arc::new(self.read(&whole));
        *current = Some((text, settings.clone()));
        settings
    }

    fn read(&self, text: &[u8]) -> Settings {
        let (config, errors) = Config::parse_with_errors(text);
        for error in errors {
            tracing::debug!(file = %self.file.display(), %error, "line ignored");
        }
        let (timeout, attempts, ndots) = LIMITS;
        let timings = QueryTimeouts {
            timeout: Duration::from_secs(config.timeout.clamp(1, timeout).into())
                .min(self.max_timeout),
            attempts: config.attempts.clamp(1, attempts),
        };
        let servers = config.get_nameservers_or_local();
        let servers = servers
            .iter()
            .map(|ip| server(ip, self.port))
            .filter(|at| !is_listener(&self.own, *at));
        let servers =
            NameServers::new(servers, timings).rotating(config.rotate).over_tcp_only(config.use_vc);
        let mut search: Vec<String> = config.get_last_search_or_domain().cloned().collect();
        if search.is_empty() {
            search.extend(config.get_system_domain());
        }
        Settings {
            servers,
            search: search.iter().filter_map(|domain| absolute(domain)).collect(),
            ndots: config.ndots.min(ndots) as usize,
            ipv6: !config.no_aaaa,
        }
    }
}

/// Returns whether one of these listeners has the address.
pub fn is_listener(listeners: &[SocketAddr], at: SocketAddr) -> bool {
    listeners.iter().any(|own| {
        let any = own.ip().is_unspecified() && is_own(at.ip());
        at.port() == own.port() && (any || at.ip() == own.ip())
    })
}

fn server(ip: &ScopedIp, port: u16) -> SocketAddr {
    match ip {
        ScopedIp::V4(ip) => (*ip, port).into(),
        ScopedIp::V6(ip, scope) => {
            let scope = scope.as_deref().map_or(0, interface);
            SocketAddrV6::new(*ip, port, 0, scope).into()
        }
    }
}

/// Returns the index of the interface for a link-local address, or 0 if it is unknown.
fn interface(name: &str) -> u32 {
    let by_name = || {
        let all = if_addrs::get_if_addrs().unwrap_or_default();
        all.into_iter().find(|interface| interface.name == name)?.index
    };
    name.parse().ok().or_else(by_name).unwrap_or_default()
}

/// Parses a name to which no domain is appended. Returns none if it is invalid.
pub(crate) fn absolute(name: &str) -> Option<Name> {
    // DNS has an ASCII encoding for names in other scripts.
    let parsed = if name.is_ascii() { Name::from_ascii(name) } else { Name::from_utf8(name) };
    let mut parsed = parsed.ok()?;
    parsed.set_fqdn(true);
    Some(parsed)
}
