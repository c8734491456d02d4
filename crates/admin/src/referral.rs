//! Refers an operator from an edge or relay to a server that is alive.

use axum::body::Body;
use axum::middleware::Next;
use axum::response::Response;
use http::{Request, StatusCode};

use remora_admin_api::{REFERRAL_HEADER, Referral};
use remora_cluster::Cluster;

use super::parts::AdminState;

const NO_SERVER: &str = "this request needs a server, and this agent reaches none: start the \
                         servers, or check the network; `remora status` shows the cause\n";

/// Adds a live server to the response of an agent that is none.
pub(super) async fn refer_to_server(
    parts: AdminState,
    request: Request<Body>,
    next: Next,
) -> Response {
    let mut response = next.run(request).await;
    if response.status() == StatusCode::MISDIRECTED_REQUEST {
        add(&parts.cluster, &mut response).await;
    }
    response
}

/// Adds a referral to the response, or reports in its body that no server is alive.
async fn add(cluster: &Cluster, response: &mut Response) {
    let unreachable = cluster.silent().await;
    let state = cluster.snapshot();
    let alive = state.servers().filter(|server| !unreachable.contains(&server.id));
    let referrals = alive.map(|server| Referral {
        name: server.name.to_string(),
        host: server.peer_addr.ip(),
        url: server.client_urls.first().cloned(),
    });
    if let Some(header) = choose(referrals).as_ref().and_then(Referral::to_header) {
        response.headers_mut().insert(REFERRAL_HEADER, header);
    } else {
        response.headers_mut().remove(http::header::CONTENT_LENGTH);
        *response.body_mut() = Body::from(NO_SERVER);
    }
}

/// Returns the first server among those that are easiest to reach.
fn choose(alive: impl Iterator<Item = Referral>) -> Option<Referral> {
    alive.min_by_key(|server| (!server.is_remotely_reachable(), server.url.is_none()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_other_hosts_can_reach_is_preferred() {
        let urls = [
            None,
            Some("http://127.0.0.1:8500"),
            Some("http://[::1]:8500"),
            Some("http://localhost:8500"),
            Some("https://s5:8501"),
        ];
        let best_of = |count: usize| {
            let referrals = urls.iter().take(count).map(|url| Referral {
                name: "s".to_owned(),
                host: [10, 0, 0, 1].into(),
                url: url.map(str::to_owned),
            });
            choose(referrals).map(|server| server.url)
        };
        assert_eq!(best_of(0), None);
        assert_eq!(best_of(4), Some(urls[1].map(str::to_owned)));
        assert_eq!(best_of(5), Some(urls[4].map(str::to_owned)));
    }
}
