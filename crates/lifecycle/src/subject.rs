//! The subjects of the status board that one component writes and another inspects.
//!
//! Subjects travel as text, also between releases, so their spelling must not change.

use std::fmt;

/// The app of `remora run`.
pub const APP: &str = "run";
/// The agent's attempts to join.
pub const CLUSTER: &str = "cluster";
pub const CERTIFICATE: &str = "cluster/certificate";
pub const LEADER: &str = "cluster/leader";
pub const MEMBERS: &str = "cluster/members";
/// An edge or relay whose certificate is rejected has not joined again.
pub const ADMISSION: &str = "cluster/admission";
/// The agent's node name is taken.
pub const NAME_CONFLICT: &str = "cluster/name";
/// The server runs on the data of a removed member, and so is not ready.
pub const REMOVED: &str = "cluster/removed";
pub const SOURCE: &str = "cluster/upstream";
pub const CONFIG: &str = "config";
pub const DNS_STALENESS: &str = "dns/staleness";
pub const REGISTRATION: &str = "presence";
/// Changes that the agent has accepted, and the catalog lacks.
pub const PENDING: &str = "presence/pending";
/// Pending changes were given up, because their clients had lost the permission.
pub const DISCARDED: &str = "presence/discarded";
pub const HEARTBEAT: &str = "presence/heartbeat";

/// What an entry of the status board is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Subject<'a> {
    File(&'a str),
    /// The action that follows a change of files.
    Reload(&'a str),
    Upstream(&'a str),
    /// An upstream's label and listener. Upstreams with other fallbacks share the label.
    DeniedFallback(&'a str, &'a str),
    Link(&'a str),
    /// A listener's name and address.
    InsecureListener(&'a str, &'a str),
    /// Any other subject, such as the constants of this module.
    Plain(&'a str),
}

impl<'a> Subject<'a> {
    pub fn parse(text: &'a str) -> Self {
        match text.split_once('/') {
            Some(("files", file)) => {
                file.strip_prefix("reload/").map_or(Self::File(file), Self::Reload)
            }
            Some(("proxy", name)) => match name.rsplit_once(" at ") {
                Some((label, listener)) => Self::DeniedFallback(label, listener),
                None => Self::Upstream(name),
            },
            Some(("datacenters", name)) => Self::Link(name),
            _ => match text.split_once("/insecure/") {
                Some((name, address)) => Self::InsecureListener(name, address),
                None => Self::Plain(text),
            },
        }
    }
}

impl fmt::Display for Subject<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(file) => write!(f, "files/{file}"),
            Self::Reload(action) => write!(f, "files/reload/{action}"),
            Self::Upstream(label) => write!(f, "proxy/{label}"),
            Self::DeniedFallback(label, listener) => write!(f, "proxy/{label} at {listener}"),
            Self::Link(name) => write!(f, "datacenters/{name}"),
            Self::InsecureListener(name, address) => write!(f, "{name}/insecure/{address}"),
            Self::Plain(text) => f.write_str(text),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subjects_round_trip() {
        for (text, subject) in [
            ("files//insecure/a", Subject::File("/insecure/a")),
            ("files/reload/nginx -s reload", Subject::Reload("nginx -s reload")),
            ("proxy/web", Subject::Upstream("web")),
            ("proxy/web at unix:/a", Subject::DeniedFallback("web", "unix:/a")),
            ("datacenters/dc2", Subject::Link("dc2")),
            ("datacenters", Subject::Plain("datacenters")),
            ("http/insecure/0.0.0.0:1", Subject::InsecureListener("http", "0.0.0.0:1")),
            ("cluster/upstream", Subject::Plain(SOURCE)),
        ] {
            assert_eq!(Subject::parse(text), subject);
            assert_eq!(subject.to_string(), text);
        }
    }
}
