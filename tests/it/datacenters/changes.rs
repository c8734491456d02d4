//! Between two Remoras, a link transfers only what has changed and is shared.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

/// Returns what a link must replicate of a service.
fn rows(client: &Client, service: &str) -> Result<String, String> {
    let response = client.get(&format!("/v1/health/service/{service}?dc=dc2"))?;
    let rows: Vec<Value> = serde_json::from_slice(&response.body).map_err(|_| response.text())?;
    let rows = rows.iter().map(|row| {
        let checks = row["Checks"].as_array().unwrap().iter();
        let checks: Vec<_> = checks.map(|it| [&it["CheckID"], &it["Status"]]).collect();
        let (node, service) = (&row["Node"], &row["Service"]);
        json!([node["Node"], node["Address"], node["Meta"], service["ID"], service["Port"], checks])
    });
    Ok(Value::from_iter(rows).to_string())
}

fn change_at_random(client: &Client, rng: &mut StdRng) {
    let mut pick = |names: &[&'static str]| names[rng.random_range(0..names.len())];
    let (node, id, check) = (pick(&["n1", "N2", "n3"]), pick(&["a", "b", "c"]), pick(&["x", "y"]));
    let removal = match pick(&["node", "instance", "check", "", "", "", "", ""]) {
        "node" => json!({ "Node": node }),
        "instance" => json!({ "Node": node, "ServiceID": id }),
        "check" => json!({ "Node": node, "CheckID": check }),
        _ => {
            let service = json!({ "ID": id, "Service": pick(&["web", "db", "private"]) });
            let status = pick(&["passing", "critical"]);
            let check = json!({ "Name": check, "ServiceID": pick(&[id, ""]), "Status": status });
            let address = pick(&["10.0.0.1", "10.0.0.2"]);
            let body =
                json!({ "Node": node, "Address": address, "Service": service, "Check": check });
            put(client, "/v1/catalog/register", body);
            return;
        }
    };
    put(client, "/v1/catalog/deregister", removal);
}

#[test]
fn random_changes_of_rows_and_rights_arrive() {
    for settings in ["", "services: [web, db]"] {
        let (remote, manager) = secured_remote();
        let policy = put(&manager, "/v1/acl/policy", json!({ "Name": "link" }));
        let anonymous = "/v1/acl/token/00000000-0000-0000-0000-000000000002";
        put(&manager, anonymous, json!({ "Policies": [{ "Name": "link" }] }));
        let local =
            Agent::start(AgentSpec::server("local").with(&link_to(remote.spec.loopback, settings)));
        let mut rng = StdRng::seed_from_u64(1);
        let hidden = [r#"service "private""#, r#"service "db""#, r#"node "n1""#];
        for round in 0..45 {
            // A service would also count as denied if the hidden node had all its instances.
            if round == 30 {
                for service in ["web", "db"] {
                    register(&manager, "n0", "10.0.0.9", service, "passing");
                }
            }
            if round % 15 == 0 {
                let all =
                    r#"node_prefix "" { policy = "read" } service_prefix "" { policy = "read" }"#;
                let rules = format!(r#"{all} {} {{ policy = "deny" }}"#, hidden[round / 15]);
                let path = format!("/v1/acl/policy/{}", policy["ID"].as_str().unwrap());
                put(&manager, &path, json!({ "Name": "link", "Rules": rules }));
            }
            (0..=round % 4).for_each(|_| change_at_random(&manager, &mut rng));
            for service in ["web", "db"] {
                // A service that is denied keeps its last instances.
                if service == "db" && round / 15 == 1 {
                    continue;
                }
                let expected = rows(&remote.client(), service).unwrap();
                eventually(&expected, TIMEOUT, || match rows(&local.client(), service)? {
                    found if found == expected => Ok(()),
                    found => Err(format!("round {round}: {found}")),
                });
            }
        }
    }
}

#[test]
fn a_response_has_only_the_selected_changes() {
    let remote = remote_server();
    let client = remote.client();
    let add = |id: u32, name: &str| {
        let service = json!({ "ID": format!("{name}-{id}"), "Service": name });
        put(
            &client,
            "/v1/catalog/register",
            json!({ "Node": "vm", "Address": "a", "Service": service }),
        );
    };
    (0..100).for_each(|id| add(id, "web"));
    let mut cursor = "0&service=web".to_owned();
    let mut read = || {
        let response =
            client.get(&format!("/v1/internal/ui/nodes?wait=1ms&cursor={cursor}")).unwrap();
        cursor = response.header("x-remora-cursor").unwrap().to_owned();
        response.text()
    };
    assert_eq!(read().matches("web-").count(), 100);
    add(0, "private");
    assert_eq!(read(), r#"{"Changed":[],"Nodes":[]}"#);
    add(100, "web");
    let change = read();
    assert!(change.contains("web-100") && change.len() < 1000, "{change}");
    // Only the first change of an output alone in a minute is sent at once.
    for (status, output, is_sent) in [
        ("passing", "o1", true),
        ("passing", "o2", true),
        ("passing", "o3", false),
        ("warning", "o4", true),
    ] {
        let check =
            json!({ "Name": "c", "ServiceID": "web-0", "Status": status, "Output": output });
        put(
            &client,
            "/v1/catalog/register",
            json!({ "Node": "vm", "Address": "a", "Check": check }),
        );
        assert_eq!(read().contains(output), is_sent, "{output}");
    }
    assert_eq!(client.get("/v1/internal/ui/nodes?cursor=1").unwrap().status, 410);
}

#[test]
fn a_reinstalled_datacenter_empties_nothing() {
    let mut remote = remote_server();
    register(&remote.client(), "vm", "10.0.0.2", "web", "passing");
    let mut local =
        Agent::start(AgentSpec::server("local").with(&link_to(remote.spec.loopback, "")));
    await_addresses(&local.client(), "web", &["10.0.0.2"]);
    local.stop();
    remote.kill();
    fs::remove_dir_all(remote.path("data")).unwrap();
    remote.start_again();
    local.start_again();
    wait_until("the cause", || run_ok(&local, "remora status").contains("was reinstalled"));
    assert_eq!(remote_addresses(&local.client(), "web").unwrap(), ["10.0.0.2"]);
    register(&remote.client(), "vm", "10.0.0.3", "web", "passing");
    await_addresses(&local.client(), "web", &["10.0.0.3"]);
}

#[test]
fn a_cursor_outlasts_those_of_other_callers_but_not_its_rights() {
    let (remote, manager) = secured_remote();
    let nodes = r#"node_prefix "" { policy = "read" }"#;
    let rules = format!(r#"{nodes} service "private" {{ policy = "read" }}"#);
    let policy = put(&manager, "/v1/acl/policy", json!({ "Name": "link", "Rules": rules }));
    let token = put(&manager, "/v1/acl/token", json!({ "Policies": [{ "Name": "link" }] }));
    let link = remote.client().with_token(token["SecretID"].as_str().unwrap());
    let read = |client: &Client, cursor: &str| {
        let response =
            client.get(&format!("/v1/internal/ui/nodes?wait=1ms&cursor={cursor}")).unwrap();
        response.header("x-remora-cursor").map(str::to_owned).ok_or(response.status)
    };
    register(&manager, "vm", "10.0.0.2", "private", "passing");
    let cursor = read(&link, "0").unwrap();
    for _ in 0..100 {
        read(&manager, "0").unwrap();
    }
    let cursor = read(&link, &cursor).unwrap();
    let path = format!("/v1/acl/policy/{}", policy["ID"].as_str().unwrap());
    put(&manager, &path, json!({ "Name": "link", "Rules": nodes }));
    put(&manager, "/v1/catalog/deregister", json!({ "Node": "vm", "ServiceID": "private" }));
    assert_eq!(read(&link, &cursor), Err(410));
}
