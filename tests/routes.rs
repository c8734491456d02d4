//! Exports the product's route tables to `tests/fixtures/routes/`. The black-box suites call every
//! route that is listed there, without linking the product.
//!
//! As an integration test of the root package, this also makes `cargo test --workspace` build the
//! program that those suites run.

use remora_testkit::generated::assert_current;
use remora_testkit::paths::workspace;

#[test]
fn the_exported_routes_of_consul_are_current() {
    let routes = remora_consul::route_table();
    let text: String = routes.map(|(path, methods)| format!("{path} {methods}\n")).collect();
    assert_current(&workspace().join("tests/fixtures/routes/consul.txt"), &text);
}

#[test]
fn the_exported_routes_of_the_gateway_are_current() {
    let text: String = remora_etcd::gateway_paths().map(|path| format!("{path}\n")).collect();
    assert_current(&workspace().join("tests/fixtures/routes/gateway.txt"), &text);
}
