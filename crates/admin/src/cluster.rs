//! `/admin/`: the JSON API for operators. Answered by servers only.

#[cfg(test)]
mod access_matrix;
mod acl;
mod agent_ca;
mod import;
mod join_tokens;
mod servers;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use axum::Router;
use axum::middleware::from_fn_with_state;
use axum::routing::{MethodRouter, delete, get, post, put};

use super::parts::AdminParts;
use super::referral::refer_to_server;
use super::snapshot;

pub(super) fn routes(parts: &Arc<AdminParts>) -> Router<Arc<AdminParts>> {
    let add = |router: Router<Arc<AdminParts>>, (path, handler)| router.route(path, handler);
    let router = endpoints().into_iter().fold(Router::new(), add);
    router.route_layer(from_fn_with_state(parts.clone(), refer_to_server))
}

fn endpoints() -> [(&'static str, MethodRouter<Arc<AdminParts>>); 19] {
    let limiter = snapshot::limiter();
    let snapshot = get(snapshot::save).put(snapshot::restore).layer(limiter.clone());
    [
        ("/admin/snapshot", snapshot),
        ("/admin/snapshot/saved", post(snapshot::confirm)),
        ("/admin/snapshot/preview", put(snapshot::preview::show).layer(limiter.clone())),
        ("/admin/snapshot/keys", put(snapshot::keys::restore).layer(limiter.clone())),
        ("/admin/import/etcd", put(import::etcd).layer(limiter)),
        ("/admin/join-token", post(join_tokens::create)),
        ("/admin/join-tokens", get(join_tokens::list)),
        ("/admin/join-tokens/{id}", delete(join_tokens::retire)),
        ("/admin/servers", get(servers::list)),
        ("/admin/servers/transfer-leader", post(servers::transfer_leader)),
        ("/admin/servers/set", post(servers::set)),
        ("/admin/servers/{id}", delete(servers::remove)),
        ("/admin/revoke/{node}", post(servers::revoke).delete(servers::undo_revoke)),
        ("/admin/exclusions", get(servers::list_exclusions)),
        ("/admin/acl", get(acl::show).post(acl::switch)),
        ("/admin/acl/last-import", post(acl::begin_import)),
        ("/admin/agent-ca", get(agent_ca::show)),
        ("/admin/agent-ca/rotate", post(agent_ca::rotate)),
        ("/admin/agent-ca/finish", post(agent_ca::finish)),
    ]
}
