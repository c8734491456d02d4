//! Data that approaches the quota, or what memory and disks can hold. History is no problem, because
//! it shrinks by itself.

use remora_admin_api::{AgentStatus, Kind, Level, Meter, Problem};
use remora_model::limits::WARNING_PERCENT;
use remora_text::shell;
use remora_text::units::human_bytes;

/// A write is refused if it would pass a bound, so the usage stays just below that.
const FULL_PERCENT: u64 = 98;

pub(super) const REPLICA_ADVICE: &str = "Give this agent more memory, delete data, or limit what \
                                         it replicates by a join token with policies.";

pub(super) fn find(status: &AgentStatus) -> impl Iterator<Item = Problem> {
    [quota(status), capacity(status), replica(status)].into_iter().flatten().chain(disks(status))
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
    let (level, summary) = judge(Meter { used: status.size, max: status.quota }, "writes fail")?;
    let doubled = format!("{}MiB", status.size.max(status.quota).div_ceil(1 << 20) * 2);
    Some(Problem {
        advice: "Delete keys, or raise the quota.".to_owned(),
        command: shell::command(["remora", "servers", "set", "--quota", &doubled]),
        ..Problem::new(level, Kind::Quota, "quota", summary)
    })
}

/// The catalog reaches its own bound only after live data has, so this covers both.
fn capacity(status: &AgentStatus) -> Option<Problem> {
    let (level, summary) = judge(status.storage.live?, "writes fail")?;
    let limit = status.storage.limited_by.as_ref()?;
    let server = status.member(limit.server).map_or("the smallest server", |it| &it.name);
    let summary = format!("the {} of {server} limits live data: {summary}", limit.resource);
    Some(Problem {
        advice: format!("Delete keys or instances, or give the servers more {}.", limit.resource),
        ..Problem::new(level, Kind::Cluster, "cluster", summary)
    })
}

/// Beyond the maximum, the agent reports an outage.
fn replica(status: &AgentStatus) -> Option<Problem> {
    let meter = status.storage.replica.filter(|meter| meter.used <= meter.max)?;
    let (level, summary) = judge(meter, "replication will stop")?;
    let problem = Problem::new(level, Kind::Agent, "memory", summary);
    Some(Problem { advice: REPLICA_ADVICE.to_owned(), ..problem })
}

fn disks(status: &AgentStatus) -> impl Iterator<Item = Problem> {
    let servers = status.storage.low_disks.iter().filter_map(|id| status.member(*id));
    let summary = "its disk is almost full";
    servers.filter(|server| server.alive && server.fault.is_none()).map(|server| Problem {
        advice: "Delete other files on the volume of its data_dir, or enlarge it.".to_owned(),
        ..Problem::new(Level::Warning, Kind::Node, &server.name, summary.to_owned())
    })
}
