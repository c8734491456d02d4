//! States for each endpoint where it is served on an edge with policies.
//!
//! The matches have no wildcard, so a new endpoint does not compile until it is listed here.

use bytes::Bytes;
use http::Method;

use remora_forward::Subject;
use remora_model::KeyRange;

use super::http::request::ConsulRequest;
use super::routes::AgentEndpoint as Agent;
use super::routes::Endpoint as E;
use super::routes::Operator;
use super::{kv, snapshot, template_data, watch_stream};
use crate::routes::EXECUTE;

/// Where a request is served.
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
    Placement::Holder(match call.route.endpoint {
        E::Kv | E::Txn | E::SessionRenew | E::SessionInfo | E::SessionNode | E::SessionList => {
            Subject::Keys
        }
        E::HealthService | E::HealthChecks | E::CatalogService => {
            Subject::Services(vec![call.name().into_owned()])
        }
        E::HealthNode
        | E::HealthState
        | E::CatalogNodes
        | E::CatalogServices
        | E::CatalogNode
        | E::CatalogNodeServices
        | E::CatalogRegister
        | E::CatalogDump
        | E::AgentMembers
        | E::Agent(Agent::ForceLeave)
        | E::Operator(Operator::Usage) => Subject::Catalog,
        E::Watch => watch_stream::subject(&call.params),
        E::Query => match call.name().strip_suffix(EXECUTE) {
            Some(name) => Subject::Query(name.to_owned()),
            None => return Placement::Local,
        },
        E::TemplateData => return template_data::placement(&call.params),
        E::AgentDeregister => return Placement::LocalFirst,
        E::Snapshot if snapshot::is_forwardable(call) => return Placement::LocalFirst,
        // Every agent holds the tables of ACLs, queries and events, and knows the servers.
        E::Acl(_)
        | E::Queries
        | E::EventFire
        | E::EventList
        | E::StatusLeader
        | E::StatusPeers
        | E::Operator(Operator::RaftConfiguration | Operator::RaftPeer | Operator::TransferLeader)
        | E::Operator(Operator::AutopilotConfiguration | Operator::AutopilotHealth)
        | E::Operator(Operator::AutopilotState | Operator::Keyring)
        // These read no state, or leave the decision to the leader.
        | E::SessionCreate
        | E::SessionDestroy
        | E::CatalogDatacenters
        | E::CatalogDeregister
        | E::Mesh(_)
        | E::CoordinateDatacenters
        | E::CoordinateNodes
        | E::CoordinateNode
        | E::CoordinateUpdate
        | E::Snapshot
        // These concern the agent itself.
        | E::AgentSelf
        | E::AgentServices
        | E::AgentService
        | E::AgentRegister
        | E::AgentServiceMaintenance
        | E::AgentMaintenance
        | E::AgentChecks
        | E::AgentCheckRegister
        | E::AgentCheckDeregister
        | E::AgentCheckReport(_)
        | E::AgentCheckUpdate
        | E::Agent(Agent::HealthById | Agent::HealthByName | Agent::Host | Agent::Version)
        | E::Agent(Agent::Metrics | Agent::MetricsStream | Agent::Monitor)
        | E::Agent(Agent::Join | Agent::Leave | Agent::Reload) => return Placement::Local,
    })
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
