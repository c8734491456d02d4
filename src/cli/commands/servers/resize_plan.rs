//! Decides the next step of `remora servers resize`. Pure.
//!
//! The steps are requests that every release understands. The leader chooses the voters itself: it
//! promotes the oldest standbys, and demotes the newest voters other than itself. So a departing
//! server that is older than a kept one has to be removed. If it joins again, it is the newest.

use remora_admin_api::{Server, ServerList};

/// The servers that a StatefulSet is to have.
pub(super) struct Goal<'a> {
    /// The names are this prefix and an ordinal below `replicas`.
    pub prefix: &'a str,
    pub replicas: u32,
    /// The StatefulSet has its new size already: new pods start, and departing ones stop.
    pub prune: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    Done,
    /// Nothing can be done now, for this reason.
    Wait(String),
    SetVoters(u32),
    TransferLeader(u64),
    Remove(u64),
}

impl Goal<'_> {
    fn ordinal(&self, server: &Server) -> Option<u32> {
        let digits = server.name.strip_prefix(self.prefix)?;
        digits.parse().ok().filter(|ordinal: &u32| ordinal.to_string() == digits)
    }

    fn keeps(&self, server: &Server) -> bool {
        self.ordinal(server).is_some_and(|ordinal| ordinal < self.replicas)
    }

    fn drops(&self, server: &Server) -> bool {
        self.ordinal(server).is_some_and(|ordinal| ordinal >= self.replicas)
    }
}

pub(super) fn next_step(goal: &Goal<'_>, list: &ServerList) -> Step {
    let servers = &list.servers;
    if let Some(other) = servers.iter().find(|s| s.votes() && goal.ordinal(s).is_none()) {
        return Step::Wait(format!(
            "server {} votes, but its name is not {} and a number: correct --prefix, or remove \
             the server",
            other.name, goal.prefix
        ));
    }
    // A departing standby that is alive would get any vote that a kept server does not have.
    if servers.iter().any(|s| goal.drops(s) && (s.votes() || s.is_alive()))
        && let Some(step) = move_votes(goal, list)
    {
        return step;
    }
    if list.settings.voters != goal.replicas {
        return Step::SetVoters(goal.replicas);
    }
    if goal.prune { prune(goal, servers) } else { Step::Done }
}

/// Returns `None` once the kept servers, and no others, are the voters.
fn move_votes(goal: &Goal<'_>, list: &ServerList) -> Option<Step> {
    let mut servers: Vec<&Server> = list.servers.iter().collect();
    servers.sort_unstable_by_key(|server| server.id);
    let is_up = |n| servers.iter().any(|s| goal.ordinal(s) == Some(n) && s.is_alive());
    if let Some(ordinal) = (0..goal.replicas).find(|ordinal| !is_up(*ordinal)) {
        let prefix = goal.prefix;
        return Some(Step::Wait(format!("server {prefix}{ordinal} has to stay, but is down")));
    }
    if let Some(standby) = servers.iter().find(|s| goal.keeps(s) && !s.votes()) {
        // The standbys that are older get their votes first.
        let voters = servers.iter().filter(|s| s.votes() || (s.is_alive() && s.id <= standby.id));
        let voters = u32::try_from(voters.count()).unwrap_or(u32::MAX).max(goal.replicas);
        return Some(if list.settings.voters < voters {
            Step::SetVoters(voters)
        } else {
            Step::Wait(format!("server {} does not vote yet", standby.name))
        });
    }
    let departing: Vec<&&Server> = servers.iter().filter(|s| goal.drops(s) && s.votes()).collect();
    let oldest = departing.first()?;
    let Some(leader) = servers.iter().find(|server| server.leads()) else {
        return Some(Step::Wait("there is no leader".to_owned()));
    };
    let newest_kept = servers.iter().rfind(|s| goal.keeps(s) && !s.leads());
    if !goal.keeps(leader) {
        return newest_kept.map(|server| Step::TransferLeader(server.id));
    }
    Some(if newest_kept.is_some_and(|kept| oldest.id < kept.id) {
        // The quorum may not be able to spare a live voter while others are down.
        Step::Remove(departing.iter().find(|server| !server.is_alive()).unwrap_or(oldest).id)
    } else if list.settings.voters != goal.replicas {
        Step::SetVoters(goal.replicas)
    } else {
        Step::Wait(format!("server {} still votes", oldest.name))
    })
}

fn prune(goal: &Goal<'_>, servers: &[Server]) -> Step {
    if let Some(stopped) = servers.iter().find(|s| goal.drops(s) && !s.is_alive()) {
        return Step::Remove(stopped.id);
    }
    // It would only join again.
    if let Some(running) = servers.iter().find(|server| goal.drops(server)) {
        return Step::Wait(format!("server {} is still running", running.name));
    }
    let votes = |n| servers.iter().any(|s| goal.ordinal(s) == Some(n) && s.votes());
    match (0..goal.replicas).find(|ordinal| !votes(*ordinal)) {
        Some(ordinal) => Step::Wait(format!("server {}{ordinal} does not vote yet", goal.prefix)),
        None => Step::Done,
    }
}

#[cfg(test)]
mod tests {
    use super::Step::{Done, Remove, SetVoters, TransferLeader};
    use super::*;
    use remora_admin_api::ClusterSettings;

    /// Takes the servers in the order of their ids, which begin at 1. Each is its name without the
    /// prefix, then `L`eader, `V`oter or `S`tandby, in lower case if the server is down.
    fn plan(servers: &str, voters: u32, replicas: u32, prune: bool) -> Step {
        let server = |(text, id): (&str, u64)| {
            let (name, role) = text.split_at(text.len() - 1);
            let raft = match role {
                "L" => "leader",
                "V" | "v" => "voter",
                _ => "standby",
            };
            Server {
                id,
                name: format!("r-{name}"),
                address: String::new(),
                raft: Some(raft.to_owned()),
                version: String::new(),
                alive: Some(role == role.to_uppercase()),
            }
        };
        let servers = servers.split(' ').zip(1..).map(server).collect();
        let settings = ClusterSettings { voters, standbys: 1, quota: 0, history: 0 };
        let list = ServerList { settings, servers, join: Vec::new() };
        next_step(&Goal { prefix: "r-", replicas, prune }, &list)
    }

    fn wait(why: &str) -> Step {
        Step::Wait(why.to_owned())
    }

    #[test]
    fn votes_move_to_the_kept_servers_before_the_others_stop() {
        for (servers, voters, replicas, expected) in [
            ("0L", 1, 3, SetVoters(3)),
            ("0L", 3, 3, Done),
            ("0L 1V 2V", 3, 1, SetVoters(1)),
            ("0V 1L 2V", 3, 1, TransferLeader(1)),
            ("1V 2V 0L", 3, 1, SetVoters(1)),
            ("0L 1V 2S", 1, 1, wait("server r-1 still votes")),
            ("0L 1S 2s", 1, 1, Done),
            ("0L 1S 2S", 3, 1, SetVoters(1)),
            ("0V 1V 2V 3V 4V", 5, 3, wait("there is no leader")),
            ("0V 4L 1V 3V 2V", 5, 3, TransferLeader(5)),
            ("0V 4V 1V 3V 2L", 5, 3, Remove(2)),
            ("0V 4V 1V 3v 2L", 5, 3, Remove(4)),
            ("0V 1V 3V 2L 4V", 5, 3, SetVoters(3)),
            ("0L 3V 4V 1S 2S", 3, 3, SetVoters(4)),
            ("0L 3V 4V 1S 2S", 4, 3, wait("server r-1 does not vote yet")),
            ("1L 2S 0S", 1, 1, SetVoters(3)),
            ("0L 1V 2v 3V 4V", 5, 3, wait("server r-2 has to stay, but is down")),
            ("0L 1V 2v 3S 4S", 3, 3, wait("server r-2 has to stay, but is down")),
            ("0L 1V 3V 4V", 5, 3, wait("server r-2 has to stay, but is down")),
            ("0L 1V 2v 3s", 3, 3, Done),
        ] {
            assert_eq!(plan(servers, voters, replicas, false), expected, "{servers} to {replicas}");
        }
    }

    #[test]
    fn pruning_waits_for_new_voters_and_removes_only_stopped_servers() {
        for (servers, voters, replicas, expected) in [
            ("0L", 1, 3, SetVoters(3)),
            ("0L 1S", 3, 3, wait("server r-1 does not vote yet")),
            ("0L 1V 2v", 3, 3, Done),
            ("0L 1S 2s", 1, 1, Remove(3)),
            ("0L 1S", 1, 1, wait("server r-1 is still running")),
            ("0L 1V 2V 3v 4v", 5, 3, SetVoters(3)),
            ("0L others 01s +1s", 1, 1, Done),
        ] {
            assert_eq!(plan(servers, voters, replicas, true), expected, "{servers} to {replicas}");
        }
    }

    #[test]
    fn a_voter_with_another_name_stops_every_change() {
        for prune in [false, true] {
            let step = plan("0L 1V etcd-2V", 3, 1, prune);
            assert!(matches!(&step, Step::Wait(why) if why.contains("r-etcd-2")), "{step:?}");
        }
    }
}
