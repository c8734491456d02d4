//! etcd's Cluster service. It lists Remora's servers as etcd's members.
//!
//! Servers join by themselves, with a token, so `MemberAdd` always fails. `MemberRemove` and
//! `MemberPromote` are admin requests, which only a server can handle.

use remora_cluster::{AdminError, AdminRequest, Consistency};
use remora_model::{NodeId, Role};
use remora_state::State;

use remora_etcd_proto::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse, ResponseHeader,
};

use super::EtcdContext;
use super::auth_interceptor::{CallContext, LoopbackUrl};
use super::error::{Code, EtcdError};
use super::kv::header_at;
use super::maintenance::needs_server;

/// Returns the member id for etcd's clients. The ids of agents are small numbers, which
/// `remora servers` prints in decimal and etcdctl reads as hex: `10` would be server 16. An id as
/// long as etcd's can't be confused in that way. 0 means no member.
pub(super) fn id_of(state: &State, member: NodeId) -> u64 {
    if member.0 == 0 { 0 } else { member.0 ^ id_mask(state) }
}

/// Returns the agent with that member id, whether it exists or not.
pub(super) fn member_of(state: &State, id: u64) -> NodeId {
    NodeId(if id == 0 { 0 } else { id ^ id_mask(state) })
}

/// Returns 62 bits of the random cluster id, which leaves the sign bit unset.
fn id_mask(state: &State) -> u64 {
    (state.identity().cluster >> 66) as u64
}

/// Lists the members. The header has no revision, as in etcd.
pub(super) async fn list(
    ctx: CallContext,
    request: MemberListRequest,
) -> Result<MemberListResponse, EtcdError> {
    let frontend = &ctx.frontend;
    let how = if request.linearizable { Consistency::Linearizable } else { Consistency::Local };
    let state = frontend.cluster.read(how).await?;
    let (header, mut members) = member_list(frontend, &state);
    if let Some(urls) = edge_urls(&ctx, &state) {
        members.iter_mut().for_each(|member| member.client_ur_ls.clone_from(&urls));
    }
    Ok(MemberListResponse { header, members })
}

/// Returns the URLs under which the client of an edge reaches every server: those of the edge. The
/// servers may be behind a firewall, or have certificates that the client doesn't trust.
fn edge_urls(ctx: &CallContext, state: &State) -> Option<Vec<String>> {
    let own = state.member(ctx.frontend.cluster.header_info().id);
    let own = own.filter(|member| member.role.follows())?;
    let urls = match &ctx.via {
        Some(LoopbackUrl(url)) => vec![url.to_string()],
        None => own.client_urls.clone(),
    };
    (!urls.is_empty()).then_some(urls)
}

/// Returns the servers as members. Servers that don't vote are learners.
fn member_list(frontend: &EtcdContext, state: &State) -> (Option<ResponseHeader>, Vec<Member>) {
    let voters = frontend.cluster.cluster_status().voters;
    let members = state.servers().map(|member| Member {
        id: id_of(state, member.id),
        name: member.name.to_string(),
        peer_ur_ls: vec![format!("https://{}", member.peer_addr)],
        client_ur_ls: member.client_urls.clone(),
        is_learner: !voters.contains(&member.id),
    });
    (Some(header_at(frontend, state, 0)), members.collect())
}

fn failed_precondition(text: impl Into<String>) -> EtcdError {
    EtcdError::new(Code::FailedPrecondition, text)
}

fn not_found() -> EtcdError {
    EtcdError::new(Code::NotFound, "etcdserver: member not found")
}

/// Returns the server with that member id. An edge isn't a member in etcd's sense.
async fn server(frontend: &EtcdContext, id: u64) -> Result<NodeId, EtcdError> {
    let state = frontend.cluster.read(Consistency::Linearizable).await?;
    let member = state.member(member_of(&state, id)).filter(|member| member.role == Role::Server);
    member.map(|member| member.id).ok_or_else(not_found)
}

/// Returns the address in `http[s]://host:port`; none if the URL has anything else.
fn address(url: &str) -> Option<&str> {
    let address = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"))?;
    let (host, port) = address.rsplit_once(':')?;
    let fits = !host.is_empty() && !host.contains(['/', '@', '?', '#']);
    (fits && port.parse::<u16>().is_ok()).then_some(address)
}

/// Always fails: a server joins by itself, with a token. The error says how.
pub(super) async fn add(
    ctx: CallContext,
    request: MemberAddRequest,
) -> Result<MemberAddResponse, EtcdError> {
    let addresses: Option<Vec<&str>> = request.peer_ur_ls.iter().map(|url| address(url)).collect();
    let addresses = addresses.filter(|addresses| !addresses.is_empty());
    let addresses =
        addresses.ok_or_else(|| EtcdError::invalid("etcdserver: given member URLs are invalid"))?;
    let state = ctx.frontend.cluster.read(Consistency::Linearizable).await?;
    if state.servers().any(|server| addresses.contains(&server.peer_addr.to_string().as_str())) {
        return Err(failed_precondition("etcdserver: Peer URLs already exists"));
    }
    Err(failed_precondition(
        "etcdserver: not capable: a server joins by itself, with a token: run \
         `remora join-token --role server` and start the new agent with what it prints",
    ))
}

/// Removes a server, as `remora servers remove` does.
pub(super) async fn remove(
    ctx: CallContext,
    request: MemberRemoveRequest,
) -> Result<MemberRemoveResponse, EtcdError> {
    let frontend = &ctx.frontend;
    let id = server(frontend, request.id).await?;
    admin_request(frontend, AdminRequest::RemoveServer(id), || {
        // etcd returns this error without a code.
        let text = "etcdserver: re-configuration failed due to not enough started members";
        EtcdError::new(Code::Unknown, text)
    })
    .await?;
    let (header, members) = member_list(frontend, &frontend.cluster.snapshot());
    Ok(MemberRemoveResponse { header, members })
}

async fn admin_request(
    frontend: &EtcdContext,
    operation: AdminRequest,
    refusal: impl FnOnce() -> EtcdError,
) -> Result<(), EtcdError> {
    let done = frontend.cluster.admin_request(operation).await;
    done.map_err(|error| match error {
        AdminError::NotServer(_) => needs_server(error),
        AdminError::NoAgent(_) => not_found(),
        AdminError::Refused(why) => {
            tracing::warn!(?operation, why, "admin request rejected");
            refusal()
        }
        AdminError::Propose(error) => error.into(),
        AdminError::Failed(why) => {
            tracing::warn!(?operation, why, "admin request failed");
            EtcdError::new(Code::Unavailable, "etcdserver: unhealthy cluster")
        }
    })
}

/// Accepts only the URLs that the server already has: a server advertises its own address.
pub(super) async fn update(
    ctx: CallContext,
    request: MemberUpdateRequest,
) -> Result<MemberUpdateResponse, EtcdError> {
    let frontend = &ctx.frontend;
    server(frontend, request.id).await?;
    let (header, members) = member_list(frontend, &frontend.cluster.snapshot());
    let member = members.iter().find(|member| member.id == request.id).ok_or_else(not_found)?;
    let known = |url: &String| {
        let known = member.peer_ur_ls.iter().any(|known| address(known) == address(url));
        known && address(url).is_some()
    };
    if request.peer_ur_ls.is_empty() || !request.peer_ur_ls.iter().all(known) {
        return Err(failed_precondition(
            "etcdserver: not capable: a server advertises its own address: set \
             `cluster.advertise` in its config and start it again",
        ));
    }
    Ok(MemberUpdateResponse { header, members })
}

/// Makes a learner a voter, if it has caught up with the log.
pub(super) async fn promote(
    ctx: CallContext,
    request: MemberPromoteRequest,
) -> Result<MemberPromoteResponse, EtcdError> {
    let frontend = &ctx.frontend;
    let id = server(frontend, request.id).await?;
    if frontend.cluster.cluster_status().voters.contains(&id) {
        return Err(failed_precondition("etcdserver: can only promote a learner member"));
    }
    admin_request(frontend, AdminRequest::Promote(id), || {
        let text = "etcdserver: can only promote a learner member which is in sync with leader";
        failed_precondition(text)
    })
    .await?;
    let (header, members) = member_list(frontend, &frontend.cluster.snapshot());
    Ok(MemberPromoteResponse { header, members })
}

#[cfg(test)]
mod tests {
    use super::address;

    #[test]
    fn a_peer_is_a_host_and_a_port_and_nothing_more() {
        for (url, expected) in [
            ("http://127.0.0.1:1", Some("127.0.0.1:1")),
            ("https://n1.example:2380", Some("n1.example:2380")),
            ("https://[::1]:2380", Some("[::1]:2380")),
            ("127.0.0.1:1", None),
            ("http://127.0.0.1", None),
            ("http://127.0.0.1:1/path", None),
            ("http://127.0.0.1:99999", None),
            ("http://:1", None),
            ("ftp://127.0.0.1:1", None),
            ("", None),
        ] {
            assert_eq!(address(url), expected, "{url}");
        }
    }
}
