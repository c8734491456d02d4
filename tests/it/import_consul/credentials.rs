//! In the administrator's shell of `remora init`, each side of an import gets only its own token.

use std::fs;

use remora_testkit::{Loopback, paths, run_ok};

use crate::follow_consul::setup::{Setup, TOKEN, put};

#[test]
#[ignore = "needs Consul"]
fn the_cluster_of_init_imports_and_keeps_its_token() {
    let setup = Setup::new();
    let _consul = setup.start_consul();
    put(&setup.consul, "/v1/kv/a", "1");
    let shell = &setup.server;
    let ip = Loopback::new().0;
    fs::write(shell.path("credentials.py"), include_str!("credentials.py")).unwrap();
    let python = format!("PYTHONPATH='{}/tests' python3 -B", paths::workspace().display());
    run_ok(shell, &format!("{python} credentials.py {ip} {} {TOKEN}", setup.address.http()));
}
