//! Reads the usage of memory and disk, and the age of the last backup, for `/status` and the metrics.

use remora_admin_api::{LimitedBy, Meter, Storage};
use remora_cluster::{Cluster, is_clearly_below, largest_quota};
use remora_lifecycle::memory;
use remora_model::{NodeId, Role, limits};
use remora_state::{AlarmKind, History, Quota, Resource, State};
use remora_telemetry::{Reading, Value};

pub(super) fn read(cluster: &Cluster) -> Storage {
    let state = cluster.snapshot();
    let usage = state.usage();
    let bounds = state.bounds().filter(|_| state.holds_all_keys());
    let is_server = cluster.cluster_status().role == Role::Server;
    let servers = state.servers().map(|server| server.id);
    let low_disks =
        servers.filter(|id| state.capacity(*id).is_some_and(|it| it.is_disk_low(usage)));
    let Quota { used, limit, .. } = state.quota();
    let is_limited = limit < state.identity().settings.explicit_quota().unwrap_or(limits::QUOTA);
    let oldest = state.history().and_then(History::oldest_time);
    Storage {
        live: bounds.map(|_| Meter { used, max: limit }),
        has_alarm: state.has_alarm(AlarmKind::NoSpace),
        catalog: bounds
            .map(|bounds| Meter { used: usage.catalog + usage.access, max: bounds.catalog(usage) }),
        history: state.max_history().map(|max| Meter { used: usage.history(), max }),
        history_age_s: oldest.map(|oldest| state.stamp().since(oldest).as_secs()),
        limited_by: bounds.filter(|_| is_limited).map(|it| shortage(it.server, it.resource)),
        small_servers: small_servers(&state),
        disk: cluster
            .disk_usage()
            .map(|disk| Meter { used: disk.used, max: disk.used.saturating_add(disk.volume.free) }),
        replica: (!is_server)
            .then(|| Meter { used: usage.shared(), max: memory::budget().edge_state() }),
        memory: memory::budget().limit() as u64,
        memory_used: memory::budget().resident() as u64,
        low_disks: low_disks.map(|id| id.0).collect(),
    }
}

pub(super) fn backup_age_s(cluster: &Cluster) -> Option<u64> {
    let saved = cluster.snapshot().last_backup()?;
    Some(cluster.unix_time().as_secs().saturating_sub(saved))
}

fn shortage(server: NodeId, resource: Resource) -> LimitedBy {
    LimitedBy { server: server.0, resource: resource.to_string() }
}

fn small_servers(state: &State) -> Vec<LimitedBy> {
    if state.majority_capacity().is_none() {
        return Vec::new();
    }
    let (explicit, automatic) = (state.identity().settings.explicit_quota(), state.quota().max);
    let shortages = state.servers().filter_map(|server| {
        let (largest, resource) = largest_quota(state.capacity(server.id)?);
        let is_small = match explicit {
            Some(explicit) => largest < explicit,
            None => is_clearly_below(largest, automatic),
        };
        is_small.then(|| shortage(server.id, resource))
    });
    shortages.collect()
}

pub(super) fn readings(cluster: &Cluster) -> Vec<Reading> {
    let Storage {
        live,
        catalog,
        history,
        disk,
        replica,
        memory,
        memory_used,
        low_disks,
        small_servers,
        history_age_s,
        ..
    } = read(cluster);
    let is_disk_low = disk.map(|_| u64::from(low_disks.contains(&cluster.cluster_status().id.0)));
    let used = |meter: Option<Meter>| meter.map(|meter| meter.used);
    let max = |meter: Option<Meter>| meter.map(|meter| meter.max);
    let traffic = memory::budget().traffic() as u64;
    let gauges = [
        (
            "remora_storage_quota_used_bytes",
            "What counts against the quota",
            Some(cluster.snapshot().quota().used),
        ),
        ("remora_storage_live_bytes", "The same as `remora_storage_quota_used_bytes`", used(live)),
        (
            "remora_storage_live_max_bytes",
            "The quota, or less if the servers are far too small for it",
            max(live),
        ),
        (
            "remora_storage_small_servers",
            "Servers that are too small for the quota",
            Some(small_servers.len() as u64),
        ),
        ("remora_storage_history_age_seconds", "Age of the oldest revision", history_age_s),
        ("remora_storage_catalog_bytes", "Memory of the catalog and ACLs", used(catalog)),
        ("remora_storage_catalog_max_bytes", "Size above which they cannot grow", max(catalog)),
        ("remora_storage_history_bytes", "Memory of old versions and tombstones", used(history)),
        ("remora_storage_history_max_bytes", "Size above which history shrinks", max(history)),
        ("remora_storage_disk_bytes", "Size of this server's log and snapshots", used(disk)),
        ("remora_storage_disk_max_bytes", "That size plus the free space", max(disk)),
        ("remora_storage_disk_low", "1 while other files almost fill the volume", is_disk_low),
        ("remora_storage_replica_bytes", "Memory of an edge's or relay's data", used(replica)),
        ("remora_storage_replica_max_bytes", "Size above which it replicates less", max(replica)),
        ("remora_backup_age_seconds", "Age of the cluster's last backup", backup_age_s(cluster)),
        ("remora_memory_limit_bytes", "Memory that this agent may use", Some(memory)),
        ("remora_memory_used_bytes", "Resident anonymous memory of this agent", Some(memory_used)),
        ("remora_memory_traffic_bytes", "Memory held for clients", Some(traffic)),
    ];
    let readings = gauges.into_iter().filter_map(|(name, help, value)| {
        Some(Reading { name, help, value: Value::Gauge(i64::try_from(value?).unwrap_or(i64::MAX)) })
    });
    readings.collect()
}
