//! The lower half of `remora status`: the cluster, this agent and its listeners, in human units.

use std::time::{Duration, SystemTime};

use remora_admin::diagnosis::Quorum;
use remora_admin_api::{
    AgentStatus, LinkStatus, ListenerInfo, Meter, ServiceSummary, Status, Storage,
};
use remora_text::printable;
use remora_text::units::{count, human_bytes, human_duration};

use crate::cli::console::terminal::width;

/// Width of the column of titles.
const TITLE_WIDTH: usize = 10;
/// Maximum number of lines of listeners. The rest are only counted.
const MAX_LISTENER_LINES: usize = 3;
/// So many ids fit into 80 columns.
const TOKENS_PER_LINE: usize = 2;

pub(super) fn lines(
    status: &AgentStatus,
    services: &[ServiceSummary],
    is_complete: bool,
    now: SystemTime,
    columns: usize,
) -> Vec<String> {
    let mut population = population(status, services);
    if !is_complete {
        population = format!("visible with these rights: {population}");
    }
    let sections = [
        ("Cluster", vec![quorum(status), population, storage(status)]),
        ("Storage", meters(&status.storage)),
        ("Backups", backups(status)),
        ("Tokens", unlimited_tokens(status)),
        ("Links", status.links.iter().map(link).collect()),
        ("Agent", vec![identity(status), condition(status, now)]),
        ("Listeners", listeners(status, columns.saturating_sub(TITLE_WIDTH))),
    ];
    let mut lines = Vec::new();
    for (title, texts) in sections {
        for (nth, text) in texts.iter().enumerate() {
            let title = if nth == 0 { title } else { "" };
            lines.push(format!("{title:TITLE_WIDTH$}{}", printable(text)));
        }
    }
    lines
}

fn quorum(status: &AgentStatus) -> String {
    let leader = match status.leader.map(|id| (id, status.member(id))) {
        Some((_, Some(leader))) => format!("leader: {}", leader.name),
        Some((_, None)) => "has a leader; not permitted to see which".to_owned(),
        None => "no leader".to_owned(),
    };
    let Some(quorum) = Quorum::of(status) else { return leader };
    let tolerance = match quorum.failure_tolerance() {
        Some(spare) => format!("failure tolerance {spare}"),
        None if quorum.alive * 2 > quorum.voters => "too few of them are healthy".to_owned(),
        None => "no quorum".to_owned(),
    };
    format!("{leader}, {} of {} alive, {tolerance}", quorum.alive, count(quorum.voters, "voter"))
}

fn population(status: &AgentStatus, services: &[ServiceSummary]) -> String {
    let members = &status.members;
    let unreachable = members.iter().filter(|member| !member.alive && !member.left).count();
    let left = members.iter().filter(|member| member.left).count();
    let agents = breakdown(members.len(), "agent", &[(unreachable, "unreachable"), (left, "left")]);
    let states = [Status::Critical, Status::Warning, Status::Maintenance].map(|state| {
        (services.iter().filter(|service| service.status == state).count(), state.as_str())
    });
    format!("{agents}, {}", breakdown(services.len(), "service", &states))
}

/// Formats a total with its parts that are not zero: `5 agents (1 unreachable)`.
fn breakdown(total: usize, noun: &str, parts: &[(usize, &str)]) -> String {
    let parts = parts.iter().filter(|(number, _)| *number > 0);
    let parts: Vec<String> = parts.map(|(number, state)| format!("{number} {state}")).collect();
    let total = count(total, noun);
    if parts.is_empty() { total } else { format!("{total} ({})", parts.join(", ")) }
}

fn storage(status: &AgentStatus) -> String {
    let keys = count(status.keys, "key");
    if !status.holds_all_keys {
        // Its sizes are not those of the cluster.
        return format!(
            "this agent holds only the keys in use: {keys}, {}",
            human_bytes(status.size)
        );
    }
    format!("{keys}, {} of {} quota used", human_bytes(status.size), human_bytes(status.quota))
}

fn meters(storage: &Storage) -> Vec<String> {
    let memory = Meter { used: storage.memory_used, max: storage.memory };
    let meters = [
        // Earlier releases do not report their usage.
        ("memory", Some(memory).filter(|memory| memory.used > 0)),
        ("catalog", storage.catalog),
        ("history", storage.history),
        ("disk", storage.disk),
        ("this agent's copy", storage.replica),
    ];
    let texts = meters.into_iter().filter_map(|(name, meter)| {
        let Meter { used, max } = meter?;
        let age = storage.history_age_s.filter(|_| name == "history").map(Duration::from_secs);
        let age = age.map(|age| format!(" (last {})", human_duration(age))).unwrap_or_default();
        Some(format!("{name} {} of {}{age}", human_bytes(used), human_bytes(max)))
    });
    texts.collect::<Vec<_>>().chunks(2).map(|pair| pair.join(", ")).collect()
}

/// Neither fails `--check`: a cluster may do without backups, or without a recovery of its edges.
fn backups(status: &AgentStatus) -> Vec<String> {
    let age = status.backup_age_s.map(|age| human_duration(Duration::from_secs(age)));
    let lack = "lack the agents' CA: set cluster.backup_key_file";
    let lack = status.backups_lack_ca.then(|| lack.to_owned());
    age.map(|age| format!("last saved {age} ago")).into_iter().chain(lack).collect()
}

/// They do not fail `--check`: each was asked for, or is older than the need to ask.
fn unlimited_tokens(status: &AgentStatus) -> Vec<String> {
    let lines = status.unlimited_join_tokens.chunks(TOKENS_PER_LINE);
    lines.map(|ids| format!("unlimited join tokens: {}", ids.join(" "))).collect()
}

fn link(LinkStatus { datacenter, state, age_ms, services, .. }: &LinkStatus) -> String {
    let services = count(*services, "service");
    match age_ms {
        0 => format!("{datacenter}: {state}, {services}"),
        _ => {
            let age = human_duration(Duration::from_millis(*age_ms));
            format!("{datacenter}: {state}, {services}, no contact for {age}")
        }
    }
}

fn identity(status: &AgentStatus) -> String {
    let AgentStatus { node, role, datacenter, version, .. } = status;
    let source = status.source.as_ref().map(|source| format!(", source {source}"));
    format!("{node}, {role} in {datacenter}, version {version}{}", source.unwrap_or_default())
}

fn condition(status: &AgentStatus, now: SystemTime) -> String {
    let unmet = status.gates.iter().filter(|(_, is_met)| !**is_met);
    let unmet: Vec<&str> = unmet.map(|(name, _)| name.as_str()).collect();
    let mut parts = vec![match unmet.as_slice() {
        [] => "started".to_owned(),
        names => format!("not ready (not {})", names.join(", not ")),
    }];
    if status.synced && status.leader != Some(status.id) {
        let silence = human_duration(Duration::from_millis(status.last_contact_ms));
        parts.push(format!("last leader contact {silence} ago"));
    }
    let expiry =
        status.certificate_ends.as_deref().and_then(|at| humantime::parse_rfc3339(at).ok());
    parts.extend(expiry.map(|expiry| match expiry.duration_since(now) {
        Ok(left) => format!("certificate expires in {}", human_duration(left)),
        Err(_) => "certificate has expired".to_owned(),
    }));
    parts.join(", ")
}

/// Fills lines of at most `columns` columns with the listeners.
fn listeners(status: &AgentStatus, columns: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    let all = status.listeners.as_deref().unwrap_or_default();
    for (nth, listener) in all.iter().enumerate() {
        let text = describe(status, listener);
        let is_last_line = lines.len() == MAX_LISTENER_LINES;
        let rest = format!(" and {} more", all.len() - nth);
        let reserved = if is_last_line { rest.len() } else { 0 };
        match lines.last_mut() {
            Some(line) if width(line) + 2 + width(&text) + reserved <= columns => {
                line.push_str(&format!(", {text}"));
            }
            Some(line) if is_last_line => {
                line.push_str(&rest);
                break;
            }
            _ => lines.push(text),
        }
    }
    lines
}

fn describe(status: &AgentStatus, listener: &ListenerInfo) -> String {
    let ListenerInfo { name, address, insecure } = listener;
    let mut services = status.upstreams.iter().flatten().filter(|row| row.listen == *address);
    let name = match services.next() {
        Some(first) if services.all(|row| row.service == first.service) => {
            format!("upstream {}", first.service)
        }
        _ => name.clone(),
    };
    format!("{name} {address}{}", if *insecure { " (no TLS)" } else { "" })
}
