//! A cluster with access control forwards requests only over a link with `forward: true`.

use super::*;

/// Asserts that the requests that need forwarding are refused, and that lookups still work.
fn assert_only_lookups_work(client: &Client, remote: &Agent) {
    for response in [
        client.get("/v1/kv/a?raw&dc=dc2"),
        client.put("/v1/kv/a?dc=dc2", "overwritten"),
        client.get("/v1/health/service/web?consistent&dc=dc2"),
    ] {
        let response = response.unwrap();
        let text = response.text();
        assert!(response.status == 403 && text.contains("`forward: true`"), "{text}");
    }
    assert_eq!(value(&remote.client(), "a").as_deref(), Some("1"));
    assert_eq!(client.get("/v1/health/service/web?dc=dc2").unwrap().status, 200);
}

fn open_remote() -> Agent {
    let remote = remote_server();
    register(&remote.client(), "vm", "10.0.0.2", "web", "passing");
    put(&remote.client(), "/v1/kv/a", "1");
    remote
}

#[test]
fn no_agent_of_a_cluster_with_acls_lends_an_open_datacenter() {
    let remote = open_remote();
    let link = link_to(remote.spec.loopback, "");
    let cluster =
        RestrictedCluster::start_with(|spec| if spec.server { spec.with(&link) } else { spec });
    let (manager, edge) = (cluster.manager(), cluster.edge.client());
    cluster.set_rules(r#"node_prefix "" { policy = "read" } service "web" { policy = "read" }"#);
    await_addresses(&manager, "web", &["10.0.0.2"]);
    await_addresses(&edge, "web", &[]);
    for client in [&manager, &cluster.server.client(), &edge] {
        assert_only_lookups_work(client, &remote);
    }
    let query =
        json!({ "Name": "q", "Service": { "Service": "web", "Failover": { "NearestN": 1 } } });
    assert_eq!(manager.post("/v1/query", query.to_string()).unwrap().status, 200);
    assert!(manager.get("/v1/query/q/execute").unwrap().text().contains("10.0.0.2"));
}

#[test]
fn forwarding_ends_when_a_command_enables_acls_or_users() {
    let remote = open_remote();
    let link = link_to(remote.spec.loopback, "");
    for has_users in [false, true] {
        let local = Agent::start(AgentSpec::server("local").with(&link));
        let client = local.client();
        await_addresses(&client, "web", &["10.0.0.2"]);
        assert_eq!(client.get("/v1/kv/a?raw&dc=dc2").unwrap().text(), "1");
        if has_users {
            for (route, body) in [
                ("user/add", json!({ "name": "root", "password": "secret" })),
                ("role/add", json!({ "name": "root" })),
                ("user/grant", json!({ "user": "root", "role": "root" })),
                ("enable", json!({})),
            ] {
                let response = client.post(&format!("/v3/auth/{route}"), body.to_string());
                assert_eq!(response.unwrap().status, 200, "{route}");
            }
        } else {
            run_ok(&local, "remora acl enable");
        }
        assert_only_lookups_work(&client, &remote);
    }
}
