//! etcd's Cluster service. It lists Remora's servers as etcd's members.
//!
//! Servers join by themselves, with a token, and advertise their own addresses. So `MemberAdd` and
//! `MemberUpdate` store nothing: they validate the change and return the members as they will be
//! once that server has started. `MemberRemove` and `MemberPromote` are admin requests, which only
//! a server can handle.
//!
//! The ids that the first two return derive from the peer address. So provisioning tools work, and
//! no member that has not joined counts toward the quorum.

mod provisional;

use remora_access::RequiredPermission;
use remora_cluster::{AdminError, AdminRequest, Consistency};
use remora_model::{NodeId, Role};
use remora_state::State;

use remora_etcd_proto::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse, ResponseHeader,
};

use super::auth_interceptor::{CallContext, LoopbackUrl};
use super::context::EtcdContext;
use super::error::{Code, EtcdError, Result};
use super::kv::header_at;
use super::member_id::{id_mask, id_of, member_of};

/// Lists the members. The header has no revision, as in etcd.
pub(super) async fn list(
    ctx: CallContext,
    request: MemberListRequest,
) -> Result<MemberListResponse> {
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
    let cluster = &ctx.frontend.cluster;
    state.member(cluster.header_info().id).filter(|member| member.role.follows())?;
    let urls = match &ctx.via {
        Some(LoopbackUrl(url)) => vec![url.to_string()],
        None => cluster.client_urls.to_vec(),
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
        client_ur_ls: member.client_urls.to_vec(),
        is_learner: !voters.contains(&member.id),
    });
    (Some(header_at(frontend, state, 0)), members.collect())
}

fn not_found() -> EtcdError {
    EtcdError::new(Code::NotFound, "etcdserver: member not found")
}

/// Returns the server with that member id or provisional id. An edge isn't a member in etcd's
/// sense.
fn find_server(state: &State, id: u64) -> Option<NodeId> {
    let mask = id_mask(state);
    if !provisional::is_provisional(mask, id) {
        let member = state.member(member_of(state, id));
        return member.filter(|member| member.role == Role::Server).map(|member| member.id);
    }
    let mut matching = state.servers().filter(|server| {
        let own = [server.peer_addr.ip().to_string(), server.name.to_string()];
        let advertised = server.client_urls.iter().filter_map(|url| Some(host_and_port(url)?.0));
        let mut hosts = own.iter().map(String::as_str).chain(advertised);
        hosts.any(|host| provisional::id(mask, host, server.peer_addr.port()) == id)
    });
    // Servers may share the host of a client URL, and a guess could remove the wrong one.
    matching.next().filter(|_| matching.next().is_none()).map(|server| server.id)
}

fn host_and_port(url: &str) -> Option<(&str, u16)> {
    let (host, port) = address(url)?.rsplit_once(':')?;
    Some((host, port.parse().ok()?))
}

/// Checks that the URLs are valid, and that no server but `owner` has one of them. Returns the host
/// and port of the first.
fn check_peer_urls<'a>(
    state: &State,
    urls: &'a [String],
    owner: Option<NodeId>,
) -> Result<(&'a str, u16)> {
    let invalid = || EtcdError::invalid("etcdserver: given member URLs are invalid");
    let addresses: Option<Vec<&str>> = urls.iter().map(|url| address(url)).collect();
    let addresses = addresses.ok_or_else(invalid)?;
    let mut others = state.servers().filter(|server| Some(server.id) != owner);
    if others.any(|server| addresses.contains(&server.peer_addr.to_string().as_str())) {
        return Err(EtcdError::precondition("etcdserver: Peer URLs already exists"));
    }
    urls.first().and_then(|url| host_and_port(url)).ok_or_else(invalid)
}

/// Returns the address in `http[s]://host:port`; none if the URL has anything else.
fn address(url: &str) -> Option<&str> {
    let address = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"))?;
    let (host, port) = address.rsplit_once(':')?;
    let fits = !host.is_empty() && !host.contains(['/', '@', '?', '#']);
    (fits && port.parse::<u16>().is_ok()).then_some(address)
}

/// Returns the members and the new one, from which etcdctl prints the new server's variables.
pub(super) async fn add(ctx: CallContext, request: MemberAddRequest) -> Result<MemberAddResponse> {
    let state = ctx.frontend.cluster.read(Consistency::Linearizable).await?;
    let (host, port) = check_peer_urls(&state, &request.peer_ur_ls, None)?;
    tracing::info!(
        host,
        port,
        "member add: the server becomes a member when it starts with a token from \
         `remora join-token --role server`"
    );
    let member = Member {
        id: provisional::id(id_mask(&state), host, port),
        peer_ur_ls: request.peer_ur_ls,
        is_learner: request.is_learner,
        ..Member::default()
    };
    let (header, mut members) = member_list(&ctx.frontend, &state);
    members.push(member.clone());
    Ok(MemberAddResponse { header, member: Some(member), members })
}

/// Removes a server, as `remora servers remove` does.
pub(super) async fn remove(
    ctx: CallContext,
    request: MemberRemoveRequest,
) -> Result<MemberRemoveResponse> {
    let frontend = &ctx.frontend;
    let state = frontend.cluster.read(Consistency::Linearizable).await?;
    // This server may have learned of a revocation only by that read.
    ctx.may(&state, RequiredPermission::Root)?;
    let id = find_server(&state, request.id).ok_or_else(not_found)?;
    // etcd returns this error without a code.
    let text = "etcdserver: re-configuration failed due to not enough started members";
    let refusal = EtcdError::new(Code::Unknown, text);
    admin_request(frontend, AdminRequest::RemoveServer(id), refusal).await?;
    let (header, mut members) = member_list(frontend, &frontend.cluster.snapshot());
    // A server that has removed itself does not get the entry that says so.
    members.retain(|member| member.id != request.id);
    Ok(MemberRemoveResponse { header, members })
}

async fn admin_request(
    frontend: &EtcdContext,
    operation: AdminRequest,
    refusal: EtcdError,
) -> Result<()> {
    let done = match operation {
        AdminRequest::RemoveServer(id) => frontend.cluster.remove_server(id).await,
        _ => frontend.cluster.admin_request(operation).await,
    };
    done.map_err(|error| match error {
        // Only a server can handle the request. The text lists the servers.
        AdminError::NotServer(_) => {
            EtcdError::precondition(format!("etcdserver: not capable: {error}"))
        }
        AdminError::NoAgent(_) => not_found(),
        AdminError::Refused(why) => {
            tracing::warn!(?operation, why, "admin request rejected");
            refusal
        }
        AdminError::Propose(error) => error.into(),
        AdminError::Failed(why) => {
            tracing::warn!(?operation, why, "admin request failed");
            EtcdError::unavailable("etcdserver: unhealthy cluster")
        }
    })
}

/// Validates new peer URLs. They take effect when the server restarts with them.
pub(super) async fn update(
    ctx: CallContext,
    request: MemberUpdateRequest,
) -> Result<MemberUpdateResponse> {
    let state = ctx.frontend.cluster.read(Consistency::Linearizable).await?;
    let id = find_server(&state, request.id).ok_or_else(not_found)?;
    let (host, port) = check_peer_urls(&state, &request.peer_ur_ls, Some(id))?;
    tracing::info!(server = %id, host, port, "member update: applies when the server restarts there");
    let (header, mut members) = member_list(&ctx.frontend, &state);
    if let Some(member) = members.iter_mut().find(|member| member.id == id_of(&state, id)) {
        member.peer_ur_ls = request.peer_ur_ls;
    }
    Ok(MemberUpdateResponse { header, members })
}

/// Makes a learner a voter, if it has caught up with the log.
pub(super) async fn promote(
    ctx: CallContext,
    request: MemberPromoteRequest,
) -> Result<MemberPromoteResponse> {
    let frontend = &ctx.frontend;
    let text = "etcdserver: can only promote a learner member which is in sync with leader";
    let not_in_sync = EtcdError::precondition(text);
    let state = frontend.cluster.read(Consistency::Linearizable).await?;
    ctx.may(&state, RequiredPermission::Root)?;
    let is_provisional = provisional::is_provisional(id_mask(&state), request.id);
    let Some(id) = find_server(&state, request.id) else {
        return Err(if is_provisional { not_in_sync } else { not_found() });
    };
    // The leader may have promoted a new server already, which the tool that added it can't know.
    if !is_provisional && frontend.cluster.cluster_status().voters.contains(&id) {
        return Err(EtcdError::precondition("etcdserver: can only promote a learner member"));
    }
    admin_request(frontend, AdminRequest::Promote(id), not_in_sync).await?;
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
