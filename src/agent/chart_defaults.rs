//! Tests that the Helm chart's defaults fit each other. They are not black-box tests, because they
//! use the agent's own formulas.

use std::fs;
use std::time::Duration;

use serde_json::Value;

use remora_cluster::largest_quota;
use remora_lifecycle::disk::Space;
use remora_lifecycle::memory::ServerMemory;
use remora_raft::DiskUsage;
use remora_state::Capacity;
use remora_testkit::paths::workspace;
use remora_text::units::parse_size;

use super::shutdown::DRAIN;

fn read(file: &str) -> String {
    fs::read_to_string(workspace().join(file)).unwrap()
}

/// Returns the default at a path such as `backup.keep`.
fn value(path: &str) -> Value {
    let values: Value = serde_saphyr::from_str(&read("charts/remora/values.yaml")).unwrap();
    path.split('.').fold(&values, |parent, key| &parent[key]).clone()
}

fn number(path: &str) -> u64 {
    value(path).as_u64().expect(path)
}

fn size(path: &str) -> u64 {
    parse_size(value(path).as_str().expect(path)).unwrap()
}

/// Returns the size, such as `9 KiB`, that follows a text in a page.
fn documented_size(page: &str, before: &str) -> u64 {
    let text = read(page);
    let (_, rest) = text.split_once(before).expect(before);
    parse_size(&rest.split_whitespace().take(2).collect::<String>()).unwrap()
}

/// Returns what a server of the chart logs as its capacity.
fn server_capacity() -> Capacity {
    let limit = usize::try_from(size("resources.limits.memory")).unwrap();
    let memory = ServerMemory::new(limit).state();
    // The file system takes a part of the volume.
    let total = size("storage.size") / 10 * 9;
    let volume = DiskUsage::empty(Space { total, free: total }).volume_capacity();
    Capacity { memory, volume, available: memory.min(volume) }
}

#[test]
fn the_memory_and_the_volume_of_a_server_hold_the_quota() {
    let (largest, resource) = largest_quota(server_capacity());
    assert!(size("limits.quota") <= largest, "the {resource} holds only {largest} bytes");
}

#[test]
fn the_backup_volume_holds_the_kept_backups_and_the_next_one() {
    let max_history = server_capacity().available;
    let needed = (number("backup.keep") + 1) * (size("limits.quota") + max_history);
    assert!(needed <= size("backup.size"), "they need {needed} bytes");
}

/// A sidecar fetches the keys that it cannot hold, but its lookups depend on the catalog.
#[test]
fn a_sidecar_holds_the_catalog_of_as_many_pods_as_fill_the_quota() {
    let page = "docs/reference/capacity.md";
    let pods = size("limits.quota") / documented_size(page, "a sidecar and one service |");
    let needed = pods * documented_size(page, "a memory limit of **");
    assert!(needed <= size("sidecar.resources.limits.memory"), "{pods} pods need {needed} bytes");
}

#[test]
fn the_grace_period_holds_the_shutdown_delay_and_the_open_requests() {
    let unready =
        number("readinessProbe.periodSeconds") * number("readinessProbe.failureThreshold");
    let needed = Duration::from_secs(unready + number("preStopSeconds")) + DRAIN;
    assert!(needed <= Duration::from_secs(number("terminationGracePeriodSeconds")), "{needed:?}");
}

#[test]
fn each_memory_request_lies_between_the_idle_use_and_the_limit() {
    let idle = documented_size("docs/reference/performance.md", "An idle server takes");
    for (request, limit) in [
        ("resources.requests.memory", "resources.limits.memory"),
        ("sidecar.resources.requests.memory", "sidecar.resources.limits.memory"),
        ("jobs.resources.requests.memory", "resources.limits.memory"),
    ] {
        assert!((idle..=size(limit)).contains(&size(request)), "{request}");
    }
}
