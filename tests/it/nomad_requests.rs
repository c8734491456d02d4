//! Requests of Nomad and Vault that other clients do not make. tests/clients/run runs the programs.

use serde_json::json;

use remora_testkit::{Agent, AgentSpec};

use crate::follow_consul::setup::{TOKEN, add_auth_method, put};

#[test]
fn kinds_default_partitions_and_missing_roles_are_understood() {
    let server = Agent::start(AgentSpec::server("server").with("acl: { enabled: true }"));
    put(&server.client(), "/v1/acl/bootstrap", json!({ "BootstrapSecret": TOKEN }));
    let client = server.client().with_token(TOKEN);
    for (route, mut body) in [
        ("acl/token", json!({})),
        ("acl/policy", json!({ "Name": "a" })),
        ("acl/role", json!({ "Name": "a" })),
        ("session/create", json!({})),
        ("catalog/register", json!({ "Node": "a", "Address": "a" })),
        ("agent/service/register", json!({ "Name": "a", "Kind": "api-gateway" })),
    ] {
        for (partition, status) in [("other", 400), ("default", 200)] {
            body["Partition"] = partition.into();
            let response = client.put(&format!("/v1/{route}"), body.to_string()).unwrap();
            assert_eq!(response.status, status, "{route}: {}", response.text());
        }
    }
    let service = &client.get("/v1/agent/services").unwrap().json()["a"];
    assert_eq!((&service["Kind"], &service["Meta"]), (&json!("api-gateway"), &json!({})));

    let login = add_auth_method(&client, "role", "nomad-shop-tasks");
    assert_eq!(server.client().post("/v1/acl/login", login).unwrap().status, 403);
    server.wait_for_log("nomad-shop-tasks");
}
