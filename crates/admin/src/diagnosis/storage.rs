//! Data that approaches the quota, agents that are too small for it, and a useless backup. History
//! is no problem, because it shrinks by itself.

use remora_admin_api::{AgentStatus, Kind, Level, LimitedBy, Meter, Problem};
use remora_model::limits::WARNING_PERCENT;
use remora_text::shell;
use remora_text::units::human_bytes;

/// A write is refused if it would pass a bound, so the usage stays just below that.
const FULL_PERCENT: u64 = 98;

pub(super) const REPLICA_ADVICE: &str = "Give this agent more memory, or delete data. A join token \
                                         with policies limits what an edge replicates.";

pub(super) fn find(status: &AgentStatus) -> impl Iterator<Item = Problem> {
    let own = [quota(status), replica(status), outdated_backup(status)].into_iter().flatten();
    own.chain(small_servers(status)).chain(disks(status))
}

/// Returns the level and the summary if a meter is nearly full.
fn judge(meter: Meter, effect: &str) -> Option<(Level, String)> {
    let usage = format!("{} of {} used", human_bytes(meter.used), human_bytes(meter.max));
    match meter.percent() {
        ..WARNING_PERCENT => None,
        FULL_PERCENT.. => Some((Level::Critical, format!("{usage}, so {effect}"))),
        percent => Some((Level::Warning, format!("{usage} ({percent}%); {effect} at 100%"))),
    }
}

fn quota(status: &AgentStatus) -> Option<Problem> {
    let meter = status.storage.live.unwrap_or(Meter { used: status.size, max: status.quota });
    let (mut level, mut summary) = judge(meter, "writes fail")?;
    if status.storage.has_alarm {
        let (used, max) = (human_bytes(meter.used), human_bytes(meter.max));
        level = Level::Critical;
        summary = format!("{used} of {max} used, so writes fail until a tenth is free");
    }
    let problem = Problem::new(level, Kind::Quota, "quota", summary);
    if let Some(LimitedBy { server, resource }) = &status.storage.limited_by {
        let server = status.member(*server).map_or("a server", |it| &it.name);
        let advice = format!(
            "Delete keys or instances, or give {server} and the other servers more {resource}."
        );
        return Some(Problem { advice, ..problem });
    }
    let doubled = format!("{}MiB", status.size.max(status.quota).div_ceil(1 << 20) * 2);
    Some(Problem {
        advice: "Delete keys, or raise the quota.".to_owned(),
        command: shell::command(["remora", "servers", "set", "--quota", &doubled]),
        ..problem
    })
}

fn small_servers(status: &AgentStatus) -> impl Iterator<Item = Problem> {
    status.storage.small_servers.iter().filter_map(|LimitedBy { server, resource }| {
        let quota = human_bytes(status.quota);
        let summary = format!("its {resource} is too small for the quota of {quota}");
        Some(Problem {
            advice: format!(
                "Give it more {resource}, or lower the quota with `remora servers set --quota`."
            ),
            ..Problem::new(Level::Warning, Kind::Node, &status.member(*server)?.name, summary)
        })
    })
}

/// Beyond the maximum, the agent reports an outage.
fn replica(status: &AgentStatus) -> Option<Problem> {
    let meter = status.storage.replica.filter(|meter| meter.used <= meter.max)?;
    let (level, summary) = judge(meter, "replication will stop")?;
    let problem = Problem::new(level, Kind::Agent, "memory", summary);
    Some(Problem { advice: REPLICA_ADVICE.to_owned(), ..problem })
}

fn outdated_backup(status: &AgentStatus) -> Option<Problem> {
    if !status.backup_outdated {
        return None;
    }
    let summary = "none is recorded since the rotation of the agents' CA, and one from before the \
                   rotation cannot continue this cluster";
    Some(Problem {
        advice: "Save a new backup with `remora snapshot save`.".to_owned(),
        ..Problem::new(Level::Warning, Kind::Cluster, "backup", summary.to_owned())
    })
}

fn disks(status: &AgentStatus) -> impl Iterator<Item = Problem> {
    let servers = status.storage.low_disks.iter().filter_map(|id| status.member(*id));
    let summary = "its disk is almost full";
    servers.filter(|server| server.alive && server.fault.is_none()).map(|server| Problem {
        advice: "Delete other files on the volume of its data_dir, or enlarge it.".to_owned(),
        ..Problem::new(Level::Warning, Kind::Node, &server.name, summary.to_owned())
    })
}
