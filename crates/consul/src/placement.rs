//! Decides where a request is served.

use bytes::Bytes;
use http::Method;

use remora_forward::Subject;
use remora_http::AuditEntry;
use remora_model::KeyRange;

use crate::kv;
use crate::request::{ConsulRequest, Destination};
use crate::routes::handling::Needs;
use crate::routes::{EXECUTE, Endpoint as E};
use crate::snapshot;
use crate::template_data;
use crate::watch_stream;

/// The way that a request takes from this agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Location<'a> {
    /// To its handler, which reads the own state or the replica of another datacenter's catalog.
    Local,
    /// To its handler, for a client of the control socket, which has no token to forward.
    Host,
    /// To its handler or to a server, as its [`Placement`] and the edge's view require.
    Edge,
    /// To this other datacenter.
    Remote(&'a str),
}

pub fn locate(destination: &Destination, is_host: bool, may_forward: bool) -> Location<'_> {
    match destination {
        Destination::Remote(name) => Location::Remote(name),
        Destination::Local | Destination::Replica(_) if is_host => Location::Host,
        Destination::Local | Destination::Replica(_) if may_forward => Location::Edge,
        Destination::Local | Destination::Replica(_) => Location::Local,
    }
}

/// Where an edge serves a request.
#[derive(Debug, PartialEq, Eq)]
pub enum Placement {
    /// By the agent that receives it. It concerns that agent, or data that every agent holds.
    Local,
    /// By a server, unless the agent holds the subject.
    Holder(Subject),
    /// By the agent, and by a server if the handler finds that the agent lacks the data.
    LocalFirst,
}

pub fn placement(call: &ConsulRequest<'_>) -> Placement {
    let subject = match call.route.handling.placement {
        Needs::Keys => Some(Subject::Keys),
        Needs::Catalog => Some(Subject::Catalog),
        Needs::Service => Some(Subject::Services(vec![call.name().into_owned()])),
        Needs::Query => call.name().strip_suffix(EXECUTE).map(str::to_owned).map(Subject::Query),
        Needs::Subscriptions => Some(watch_stream::subject(&call.params)),
        Needs::TemplateRows => template_data::subject(&call.params),
        Needs::Unknown => return Placement::LocalFirst,
        Needs::Restore if snapshot::is_forwardable(call) => return Placement::LocalFirst,
        Needs::Restore | Needs::Nothing => None,
    };
    subject.map_or(Placement::Local, Placement::Holder)
}

/// Returns the keys that a request reads, if the keys that an edge holds could answer it.
pub fn key_ranges(call: &ConsulRequest<'_>) -> Option<Vec<KeyRange>> {
    let ranges = match call.route.endpoint {
        E::Kv if call.method == Method::GET => {
            let key = Bytes::copy_from_slice(&call.rest);
            vec![if kv::is_listing(call) { KeyRange::prefix(&key) } else { KeyRange::one(key) }]
        }
        E::Watch => watch_stream::key_ranges(&call.params),
        E::TemplateData => template_data::key_ranges(&call.params),
        _ => return None,
    };
    (!ranges.is_empty()).then_some(ranges)
}

/// Adds the keys that the URL names to the request's line in the audit log.
pub fn audit_keys(call: &ConsulRequest<'_>, entry: &AuditEntry) {
    if call.route.endpoint != E::Kv || call.method == Method::GET {
        key_ranges(call).iter().flatten().for_each(|range| entry.add_range(range));
    } else if call.method == Method::DELETE && call.params.has("recurse") {
        entry.add_range(&KeyRange::prefix(&Bytes::copy_from_slice(&call.rest)));
    } else {
        entry.add_key(&call.rest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_datacenter_decides_first_then_the_caller_then_the_agent() {
        let remote = Destination::Remote("dc2".to_owned());
        let replica = Destination::Replica("dc2".to_owned());
        for (is_host, may_forward, expected) in [
            (false, false, Location::Local),
            (false, true, Location::Edge),
            (true, false, Location::Host),
            (true, true, Location::Host),
        ] {
            assert_eq!(locate(&Destination::Local, is_host, may_forward), expected);
            assert_eq!(locate(&replica, is_host, may_forward), expected);
            assert_eq!(locate(&remote, is_host, may_forward), Location::Remote("dc2"));
        }
    }
}
