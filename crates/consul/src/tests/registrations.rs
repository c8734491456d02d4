//! Registrations as clients write them: newer fields, other spellings, numbers without a unit.

use serde_json::{Value, json};

use remora_model::{Folded, ServiceDef, Source};
use remora_state::{CatalogOp, Command, NodeDef};

use super::{Api, check};

const REGISTER: &str = "/v1/agent/service/register";
const PORTS: &str =
    r#"[{"Name":"http","Port":8080,"Default":true},{"Name":"metrics","Port":9090}]"#;

#[tokio::test(start_paused = true)]
async fn ports_locality_and_socket_are_kept_and_shown_in_every_shape() {
    let api = Api::with_presence().await;
    let more = r#""Locality":{"Region":"eu-1","Zone":"a"},"SocketPath":"/run/o.sock""#;
    let body = format!(r#"{{"Name":"orders","Meta":{{"k":"v"}},"Ports":{PORTS},{more}}}"#);
    assert_eq!(api.put(REGISTER, body).await.status, 200);
    let ports = json!([
        {"Name": "http", "Port": 8080, "Default": true},
        {"Name": "metrics", "Port": 9090, "Default": false},
    ]);
    let shown = |row: &Value, prefix: &str| {
        let field = |name: &str| row[format!("{prefix}{name}")].clone();
        assert_eq!(field("Port"), 8080, "{row}");
        assert_eq!(field("Ports"), ports, "{row}");
        assert_eq!(field("Locality"), json!({"Region": "eu-1", "Zone": "a"}), "{row}");
        assert_eq!(field("SocketPath"), "/run/o.sock", "{row}");
        assert_eq!(field("Meta"), json!({"k": "v"}), "{row}");
    };
    let own = api.get("/v1/agent/service/orders").await.json();
    shown(&own, "");
    shown(&api.get("/v1/health/service/orders").await.json()[0]["Service"], "");
    shown(&api.get("/v1/catalog/service/orders").await.json()[0], "Service");
    // A client may send back what it has read.
    let again = format!(r#"{{"Name":"orders","Port":8080,"Ports":{}}}"#, own["Ports"]);
    assert_eq!(api.put(REGISTER, again).await.status, 200);
    let left = api.get("/v1/agent/service/orders").await.json();
    assert_eq!((&left["Ports"], left.get("Locality")), (&ports, None), "left out: reset");
}

#[tokio::test(start_paused = true)]
async fn a_node_has_a_locality_of_its_own() {
    let api = Api::new();
    let body = r#"{"Node":"b","Address":"10.0.0.2","Locality":{"Region":"eu-1"},
        "Service":{"Service":"db","Ports":[{"Name":"sql","Port":5432}]}}"#;
    assert_eq!(api.put("/v1/catalog/register", body).await.body, "true");
    let row = &api.get("/v1/health/service/db").await.json()[0];
    assert_eq!(row["Node"]["Locality"], json!({"Region": "eu-1", "Zone": ""}));
    assert_eq!(row["Node"]["Meta"], Value::Null);
    assert_eq!(row["Service"]["Port"], 5432, "a lone port is the default one");
}

#[tokio::test(start_paused = true)]
async fn invalid_ports_have_consuls_error_texts() {
    let api = Api::new();
    let with = |ports: &str| format!(r#"{{"Name":"x","Port":1,"Ports":[{ports}]}}"#);
    for (ports, why) in [
        (r#"{"Name":"a","Port":2}"#, "Cannot set both Port and Ports"),
        (r#"{"Name":"a","Port":0}"#, "Ports.Port must be from 1 to 65535, not 0"),
        (r#"{"Port":1}"#, "Ports.Name cannot be empty"),
        (
            r#"{"Name":"a","Port":1},{"Name":"b","Port":2}"#,
            "One of the Ports must be marked as Default",
        ),
        (r#"{"Name":"a","Port":1},{"Name":"a","Port":2}"#, "Ports.Name \"a\" has to be unique"),
    ] {
        let body = with(ports);
        check(&api, &[("PUT", REGISTER, &body, 400, why)]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn snake_case_names_and_bare_seconds_are_accepted() {
    let api = Api::with_presence().await;
    let body = r#"{"id":"w","name":"web","tagged_addresses":{"wan":{"address":"198.51.100.1"}},
        "socket_path":"/s","check":{"check_id":"c","http":"http://127.0.0.1:1/","interval":10,
        "deregister_critical_service_after":90,"failures_before_critical":3}}"#;
    assert_eq!(api.put(REGISTER, body).await.body, "");
    let state = api.cluster.snapshot();
    let node = api.cluster.name().folded();
    let def = &state.check(&node, "c").expect("the check").def;
    assert_eq!(def.deregister_after, Some(std::time::Duration::from_secs(90)));
    assert_eq!(def.flaps.fall, 3);
    let unit = r#"Request decode failed: time: missing unit in duration "5000""#;
    let body = r#"{"Name":"x","Check":{"TTL":5000}}"#;
    check(&api, &[("PUT", REGISTER, body, 400, unit)]).await;
}

#[tokio::test(start_paused = true)]
async fn a_byte_order_mark_is_named_as_the_cause() {
    let api = Api::with_presence().await;
    let body = "\u{feff}{\"Name\":\"web\"}\r\n";
    let wide: Vec<u8> = body.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for body in [body.as_bytes().to_vec(), wide] {
        let response = api.put(REGISTER, body).await;
        assert!(response.status == 400 && response.body.contains("byte order mark"));
    }
}

/// Go's client cannot omit the weights: it sends zeros.
#[tokio::test(start_paused = true)]
async fn the_default_weight_is_one_in_every_api() {
    let api = Api::new();
    let service = r#"{"Service":"db","Weights":{"Passing":0,"Warning":0}}"#;
    let node = r#"{"Node":{"Verb":"set","Node":{"Node":"b","Address":"10.0.0.2"}}}"#;
    let set = format!(r#"[{node},{{"Service":{{"Verb":"set","Node":"b","Service":{service}}}}}]"#);
    assert_eq!(api.put("/v1/txn", set).await.status, 200);
    let row = &api.get("/v1/catalog/service/db").await.json()[0];
    assert_eq!(row["ServiceWeights"], json!({"Passing": 1, "Warning": 1}));
}

#[tokio::test(start_paused = true)]
async fn rows_above_the_limits_that_are_stored_can_be_read_and_deleted() {
    let api = Api::new();
    let name = "n".repeat(2000);
    let node = NodeDef {
        name: name.as_str().into(),
        agent: None,
        uuid: Box::default(),
        address: "10.0.0.1".into(),
        tagged_addresses: Default::default(),
        meta: Default::default(),
        presence_ttl: Default::default(),
    };
    let instance = |id: &str| CatalogOp::PutInstance {
        node: Folded::new(&name),
        def: ServiceDef { tags: vec!["t".into(); 5000], ..ServiceDef::new(id, &name) },
        source: Source::Catalog,
    };
    let ops = vec![CatalogOp::PutNode(node), instance("a"), instance("b")];
    api.cluster.propose(Command::Catalog(ops)).await.unwrap();
    let path = format!("/v1/catalog/service/{name}");
    assert_eq!(api.get(&path).await.json().as_array().unwrap().len(), 2);
    let service = json!({ "ID": "a", "Service": name });
    let txn = json!([{ "Service": { "Verb": "delete", "Node": name, "Service": service } }]);
    assert_eq!(api.put("/v1/txn", txn.to_string()).await.status, 200);
    let deregistration = json!({ "Node": name, "ServiceID": "b" }).to_string();
    assert_eq!(api.put("/v1/catalog/deregister", deregistration).await.status, 200);
    assert_eq!(api.get(&path).await.json(), json!([]));
}

#[tokio::test(start_paused = true)]
async fn blank_fields_count_as_missing() {
    let api = Api::with_presence().await;
    for check in [
        json!({"TLSSkipVerify": false, "GRPCUseTLS": false}),
        json!({"HTTP": null, "TTL": null, "Interval": null}),
        json!({"Name": "", "Args": [], "Header": {}, "SuccessBeforePassing": 0}),
        json!({"Interval": "0s", "deregister_critical_service_after": "0", "Script": ""}),
    ] {
        let body = json!({"Name": "shop", "Namespace": null, "Check": check, "Checks": [check]});
        assert_eq!(api.put(REGISTER, body.to_string()).await.status, 200, "{check}");
        assert_eq!(api.get("/v1/agent/checks").await.json(), json!({}), "{check}");
    }
    for check in [json!({"Name": "0"}), json!({"Interval": "10s"}), json!({"Script": "true"})] {
        let body = json!({"Name": "shop", "Check": check});
        assert_eq!(api.put(REGISTER, body.to_string()).await.status, 400, "{check}");
    }
    let check = json!({"Name": "c", "Definition": {"Notes": null, "OutputMaxSize": 0}});
    let node = json!({"Node": "x", "Address": "10.0.0.1", "Token": "", "Check": check});
    assert_eq!(api.put("/v1/catalog/register", node.to_string()).await.status, 200);
    assert_eq!(api.put("/v1/catalog/deregister", r#"{"Node":"x","Token":null}"#).await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn an_instance_may_have_a_long_tag_for_each_of_its_endpoints() {
    let api = Api::with_presence().await;
    let tags: Vec<String> = (0..500).map(|number| format!("e-{number:0400}")).collect();
    let body = json!({"Name": "rpc", "Tags": tags});
    assert_eq!(api.put(REGISTER, body.to_string()).await.status, 200);
    assert_eq!(api.get("/v1/agent/service/rpc").await.json()["Tags"], json!(tags));
}
