//! Tests of `/status/services` and `/status/changes` against a single-node cluster.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};

use remora_cluster::Cluster;
use remora_model::{CheckDef, CheckKind, Folded, Health, NodeName, ServiceDef, Source};
use remora_state::{CatalogOp, Command, NodeDef};

use crate::tests::{get, pages_of};

async fn write(cluster: &Cluster, ops: Vec<CatalogOp>) {
    cluster.propose(Command::Catalog(ops)).await.expect("a cluster of one accepts it");
}

fn node(name: &str) -> CatalogOp {
    CatalogOp::PutNode(NodeDef {
        name: name.into(),
        agent: None,
        uuid: Box::default(),
        address: "10.0.0.1".into(),
        tagged_addresses: Default::default(),
        meta: Default::default(),
        presence_ttl: Duration::ZERO,
    })
}

fn instance(node: &str, id: &str) -> CatalogOp {
    let (node, def) = (Folded::new(node), ServiceDef::new(id, "Web"));
    CatalogOp::PutInstance { node, def, source: Source::Catalog }
}

/// Sets a check of an instance, or of the node if `service` is none.
fn check(node: &str, id: &str, service: Option<&str>, status: Health) -> CatalogOp {
    let mut def = CheckDef::new(id, id, CheckKind::Static);
    def.service_id = service.map(Arc::from);
    let (node, output) = (Folded::new(node), format!("it is {status}"));
    CatalogOp::PutCheck { node, def, status, output, source: Source::Catalog }
}

/// Returns the changes once there are `count` of them, oldest first, as node, id, from, to, output.
async fn changes(pages: &axum::Router, count: usize) -> Vec<Value> {
    loop {
        let found: Value =
            serde_json::from_str(&get(pages, "/status/changes").await.2).expect("JSON");
        let rows = found.as_array().expect("a list");
        if rows.len() >= count {
            let row = |row: &Value| {
                json!([row["node"], row["id"], row["from"], row["to"], row["output"]])
            };
            return rows.iter().rev().map(row).collect();
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn health_changes_are_recorded_for_instances_and_nodes() {
    let cluster = Cluster::solo(NodeName::new("n1").expect("a node name"));
    let (pages, _context) = pages_of(cluster.clone());
    write(&cluster, vec![node("a"), node("b"), instance("a", "w1"), instance("b", "w2")]).await;
    let mut expected =
        vec![json!(["a", "w1", null, "passing", ""]), json!(["b", "w2", null, "passing", ""])];
    assert_eq!(changes(&pages, 2).await, expected);

    write(&cluster, vec![check("a", "c", Some("w1"), Health::Critical)]).await;
    expected.push(json!(["a", "w1", "passing", "critical", "it is critical"]));
    assert_eq!(changes(&pages, 3).await, expected);

    // A check of the node changes the node, not each of its instances.
    write(&cluster, vec![check("b", "disk", None, Health::Warning)]).await;
    expected.push(json!(["b", "", "passing", "warning", "it is warning"]));
    assert_eq!(changes(&pages, 4).await, expected);

    let maintenance = check("b", "_service_maintenance:w2", Some("w2"), Health::Critical);
    let gone = CatalogOp::RemoveInstance { node: Folded::new("a"), id: "w1".into() };
    write(&cluster, vec![maintenance, gone]).await;
    expected.push(json!(["a", "w1", "critical", null, ""]));
    expected.push(json!(["b", "w2", "passing", "maintenance", "it is critical"]));
    assert_eq!(changes(&pages, 6).await, expected);

    let services: Value =
        serde_json::from_str(&get(&pages, "/status/services").await.2).expect("JSON");
    let web = &services[0];
    assert_eq!((&web["name"], &web["nodes"]), (&json!("Web"), &json!(1)));
    let counts = ["passing", "warning", "critical", "maintenance"].map(|how| web[how].clone());
    assert_eq!(counts, [0, 0, 0, 1].map(Value::from));
    assert!(web["changed"].is_string(), "{web}");
}

/// Returns a page of `/status/catalog/`, and one field of each row.
async fn page(pages: &axum::Router, query: &str, field: &str) -> (Value, Value) {
    let (status, _, body) = get(pages, &format!("/status/catalog/{query}")).await;
    assert_eq!(status, 200, "{query}: {body}");
    let page: Value = serde_json::from_str(&body).expect("JSON");
    let rows = page["rows"].as_array().expect("rows");
    let column = rows.iter().map(|row| row[field].clone()).collect();
    (page, column)
}

#[tokio::test(start_paused = true)]
async fn catalog_tables_are_searched_filtered_sorted_and_paged() {
    let cluster = Cluster::solo(NodeName::new("n1").expect("a node name"));
    let (pages, _context) = pages_of(cluster.clone());
    let mut def = ServiceDef::new("db", "db");
    def.tags = vec!["primary".into()];
    def.meta.insert("rack".to_owned(), "R7".to_owned());
    let db = CatalogOp::PutInstance { node: Folded::new("a"), def, source: Source::Config };
    let mut ops = vec![node("a"), node("b"), db];
    ops.extend([instance("a", "w10"), instance("a", "w2"), instance("b", "w3")]);
    ops.push(check("b", "disk", None, Health::Critical));
    write(&cluster, ops).await;

    for (query, field, expected) in [
        ("services", "status", json!(["warning", "passing"])),
        ("services?sort=name", "name", json!(["db", "Web"])),
        ("services?sort=instances&descending=true", "name", json!(["Web", "db"])),
        ("services?tag=primary", "name", json!(["db"])),
        ("services?search=WE", "name", json!(["Web"])),
        ("instances?service=web", "id", json!(["w3", "w2", "w10"])),
        ("instances?service=web&status=passing", "id", json!(["w2", "w10"])),
        ("instances?service=web&sort=name&limit=2&offset=1", "id", json!(["w3", "w10"])),
        ("instances?service=web&sort=name&limit=2&offset=8", "id", json!(["w10"])),
        ("instances?node=A", "source", json!(["config", "catalog", "catalog"])),
        ("instances?node=a&search=rack%3Dr7+prim", "id", json!(["db"])),
        ("instances?node=a&id=w2", "id", json!(["w2"])),
        ("instances?node=absent", "id", json!([])),
        // The member n1 has not registered its node, so it counts as unreachable.
        ("nodes", "name", json!(["n1", "b", "a"])),
        ("nodes?role=external", "status", json!(["critical", "passing"])),
        ("nodes?name=N1", "raft", json!(["leader"])),
    ] {
        assert_eq!(page(&pages, query, field).await.1, expected, "{query}");
    }

    let (filtered, _) = page(&pages, "instances?node=a&search=w&limit=1", "id").await;
    let totals = ["total", "matched", "statuses", "tags"].map(|name| filtered[name].clone());
    assert_eq!(totals, [json!(3), json!(2), json!({ "passing": 3 }), json!(["primary"])]);
    for query in ["instances", "services?status=fine", "nodes?limit=many"] {
        assert_eq!(get(&pages, &format!("/status/catalog/{query}")).await.0, 400, "{query}");
    }
}
