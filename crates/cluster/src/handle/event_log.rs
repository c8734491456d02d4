//! Logs each change of the cluster once: leader, quorum, silent members.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use remora_lifecycle::{Level, StatusBoard, TaskContext, subject};
use remora_model::{Member, NodeId, Role};
use remora_state::{LivenessRows, State};
use remora_text::lists::abbreviate;

use super::Cluster;
use crate::backend::Backend;
use crate::peer::status::{ClusterStatus, LEADERLESS};
use crate::server::Server;
use crate::server::liveness::silent_among;

const INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of names in one log line. The rest are only counted.
const NAMES: usize = 8;

/// The cluster as this agent sees it at one moment.
#[derive(Debug, Clone, Default)]
struct ClusterView {
    leader: Option<(NodeId, String)>,
    /// Why there is no leader, if there is none.
    outage: Outage,
    servers: BTreeMap<NodeId, LastView>,
    /// The edges and relays that may have changed.
    followers: MemberChanges,
}

/// Members as they are now, or `None` for those that are gone.
type MemberChanges = BTreeMap<NodeId, Option<LastView>>;

/// What the last view of the edges and relays was based on.
#[derive(Default)]
struct FollowersSeen {
    rows: LivenessRows,
    /// Without a leader, a member can fall silent although none of its rows changes.
    was_leaderless: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct LastView {
    name: String,
    /// Why the member does not answer; `None` if it does.
    silent: Option<Silence>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Silence {
    /// The agent has stopped gracefully.
    Left,
    Because(String),
}

/// Why writes fail.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Outage {
    /// A quorum of voters answers, but has not elected a leader.
    #[default]
    Leaderless,
    /// Too few voters answer.
    QuorumLost { answer: usize, voters: usize },
    /// An edge or a relay has no upstream.
    Isolated,
}

impl Outage {
    /// The number of voters that answer is ignored: it may change during one outage.
    fn severity(self) -> u8 {
        match self {
            Outage::Leaderless => 0,
            Outage::QuorumLost { .. } => 1,
            Outage::Isolated => 2,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Event {
    NewLeader {
        leader: String,
        after: Option<Outage>,
    },
    Lost(Outage),
    /// Names of the members, and the reasons.
    Silent(String, String),
    Stopped(String),
    Back(String),
    Removed(String),
}

/// Last view of the cluster, and what has been logged.
#[derive(Default)]
struct EventLog {
    leader: Option<NodeId>,
    /// Since when there has been no leader.
    leaderless_since: Option<Instant>,
    reported: Option<Outage>,
    servers: Members,
    followers: Members,
}

/// Members of one kind, as they were last seen.
#[derive(Default)]
struct Members {
    seen: BTreeMap<NodeId, LastView>,
    /// Members that have been logged as silent.
    reported: BTreeSet<NodeId>,
}

impl Members {
    /// Returns the events since the last view. With `include_unseen`, they include silent members
    /// that this agent has never seen answer.
    fn compare(&mut self, now: BTreeMap<NodeId, LastView>, include_unseen: bool) -> Vec<Event> {
        let mut changes = MemberChanges::new();
        changes.extend(self.seen.keys().map(|id| (*id, None)));
        changes.extend(now.into_iter().map(|(id, seen)| (id, Some(seen))));
        self.update(changes, include_unseen)
    }

    /// Like `compare`, for a view of only some members.
    fn update(&mut self, changes: MemberChanges, include_unseen: bool) -> Vec<Event> {
        let (mut left, mut back, mut gone) = (Vec::new(), Vec::new(), Vec::new());
        let (mut silent, mut reasons) = (Vec::new(), BTreeSet::new());
        for (id, seen) in changes {
            let before = self.seen.remove(&id);
            let Some(seen) = seen else {
                gone.extend(before.map(|before| named(id, &before.name)));
                self.reported.remove(&id);
                continue;
            };
            let answered = before.is_some_and(|before| before.silent.is_none());
            match &seen.silent {
                Some(why) if (include_unseen || answered) && self.reported.insert(id) => {
                    match why {
                        Silence::Left => left.push(named(id, &seen.name)),
                        Silence::Because(why) => {
                            silent.push(named(id, &seen.name));
                            reasons.insert(why.clone());
                        }
                    }
                }
                None if self.reported.remove(&id) => back.push(named(id, &seen.name)),
                _ => {}
            }
            self.seen.insert(id, seen);
        }
        let reasons: Vec<String> = reasons.into_iter().collect();
        let news = [
            (!silent.is_empty()).then(|| Event::Silent(list(&silent), list(&reasons))),
            (!left.is_empty()).then(|| Event::Stopped(list(&left))),
            (!back.is_empty()).then(|| Event::Back(list(&back))),
            (!gone.is_empty()).then(|| Event::Removed(list(&gone))),
        ];
        news.into_iter().flatten().collect()
    }
}

impl EventLog {
    fn compare(&mut self, view: ClusterView, now: Instant) -> Vec<Event> {
        let mut events: Vec<Event> = self.leadership(&view, now).into_iter().collect();
        events.extend(self.servers.compare(view.servers, true));
        events.extend(self.followers.update(view.followers, false));
        events
    }

    /// Returns a change of leadership. An election that takes less than `LEADERLESS` is not
    /// reported.
    fn leadership(&mut self, view: &ClusterView, now: Instant) -> Option<Event> {
        let Some((leader, name)) = &view.leader else {
            let since = *self.leaderless_since.get_or_insert(now);
            let worse =
                self.reported.is_none_or(|reported| reported.severity() < view.outage.severity());
            let lost = now.duration_since(since) >= LEADERLESS && worse;
            return lost.then(|| Event::Lost(*self.reported.insert(view.outage)));
        };
        self.leaderless_since = None;
        let (after, before) = (self.reported.take(), self.leader.replace(*leader));
        let news = after.is_some() || before != Some(*leader);
        news.then(|| Event::NewLeader { leader: named(*leader, name), after })
    }
}

fn named(id: NodeId, name: &str) -> String {
    format!("{name} ({id})")
}

fn list(names: &[String]) -> String {
    abbreviate(names, NAMES, ", ")
}

impl Event {
    fn log(&self) {
        match self {
            Event::NewLeader { leader, after: None } => {
                tracing::info!(leader, "new leader elected");
            }
            Event::NewLeader { leader, after: Some(Outage::QuorumLost { .. }) } => {
                tracing::info!(leader, "quorum restored: writes succeed again");
            }
            Event::NewLeader { leader, after: Some(_) } => {
                tracing::info!(leader, "new leader: writes succeed again");
            }
            Event::Lost(Outage::QuorumLost { answer, voters }) => {
                tracing::error!(answer, voters, "{}", NO_QUORUM);
            }
            Event::Lost(Outage::Leaderless) => tracing::warn!("{NO_LEADER}"),
            Event::Lost(Outage::Isolated) => tracing::warn!("{NO_SERVER}"),
            Event::Silent(members, why) => tracing::warn!(members, why, "members are unreachable"),
            Event::Stopped(members) => tracing::info!(members, "members have stopped"),
            Event::Back(members) => tracing::info!(members, "members are alive again"),
            Event::Removed(members) => tracing::info!(members, "members were removed"),
        }
    }
}

const NO_QUORUM: &str = "no quorum: writes fail until a majority of voters is alive";
const NO_LEADER: &str = "no leader: writes fail until the servers have elected one";
const NO_HEARTBEAT: &str = "no heartbeat";
const NO_SERVER: &str = "no server is reachable: reads may be stale, writes fail";

/// Spawns the tasks that track the servers' stability and log events of the cluster.
pub fn watch(cluster: &Cluster, context: &TaskContext) {
    let watched = cluster.clone();
    context.spawn_until_shutdown("server stability", async move {
        watched.server_stability.watch(&watched.replica).await;
    });
    let events = run(cluster.clone(), context.status_board.clone());
    context.spawn_until_shutdown("cluster events", events);
}

/// Logs the events of the cluster. Runs on every agent once it has joined.
async fn run(cluster: Cluster, status_board: StatusBoard) {
    let mut followers_seen = FollowersSeen::default();
    let mut event_log = EventLog::default();
    loop {
        sleep(INTERVAL).await;
        if !cluster.snapshot().is_bootstrapped() {
            // There are no names of members yet.
            continue;
        }
        cluster.report_own_tokens(&status_board);
        let view = match cluster.backend_slot.backend() {
            None => continue,
            Some(Backend::Server(server)) => {
                let view = server_view(&server, &mut followers_seen);
                show(&view, &status_board);
                view
            }
            Some(_) => follower_view(&cluster),
        };
        event_log.compare(view, Instant::now()).iter().for_each(Event::log);
    }
}

/// Returns the view of an edge or a relay. The servers log which members are silent.
fn follower_view(cluster: &Cluster) -> ClusterView {
    let (state, cluster_status) = (cluster.snapshot(), cluster.cluster_status());
    let outage =
        if cluster_status.upstream.is_none() { Outage::Isolated } else { Outage::Leaderless };
    ClusterView { leader: leader(&state, &cluster_status), outage, ..ClusterView::default() }
}

fn leader(state: &State, cluster_status: &ClusterStatus) -> Option<(NodeId, String)> {
    let id = cluster_status.leader?;
    Some((id, state.member(id).map(|member| member.name.to_string()).unwrap_or_default()))
}

/// Returns the view of a server.
fn server_view(server: &Server, followers_seen: &mut FollowersSeen) -> ClusterView {
    let (state, cluster_status) = (server.replica.snapshot(), server.cluster_status());
    let mut servers = BTreeMap::new();
    for member in state.servers() {
        let silent = server.contacts.silence_of(member.id).map(Silence::Because);
        servers.insert(member.id, LastView { name: member.name.to_string(), silent });
    }
    let followers = followers_seen.changes(server, &state, cluster_status.leader.is_none());
    let answers = |id: &&NodeId| servers.get(*id).is_some_and(|seen| seen.silent.is_none());
    let (voters, answer) =
        (cluster_status.voters.len(), cluster_status.voters.iter().filter(answers).count());
    let outage = if answer * 2 > voters {
        Outage::Leaderless
    } else {
        Outage::QuorumLost { answer, voters }
    };
    ClusterView { leader: leader(&state, &cluster_status), outage, servers, followers }
}

impl FollowersSeen {
    /// Returns the edges and relays that may have changed since the last call.
    fn changes(&mut self, server: &Server, state: &State, is_leaderless: bool) -> MemberChanges {
        let mut ids = state.agents_changed_since(&self.rows);
        if is_leaderless || self.was_leaderless {
            ids.extend(state.members().map(|member| member.id));
        }
        *self = FollowersSeen { rows: state.liveness_rows(), was_leaderless: is_leaderless };
        let follower = |id: &NodeId| state.member(*id).filter(|member| member.role != Role::Server);
        let silent = silent_among(server, state, ids.iter().filter_map(follower));
        let view = |id: &NodeId| {
            let member = follower(id)?;
            let silent = silent.contains(id).then(|| silence(state, member));
            Some(LastView { name: member.name.to_string(), silent })
        };
        ids.iter().map(|id| (*id, view(id))).collect()
    }
}

/// Returns why a member is silent. An agent that stops gracefully reports it.
fn silence(state: &State, member: &Member) -> Silence {
    if state.has_left(member) { Silence::Left } else { Silence::Because(NO_HEARTBEAT.to_owned()) }
}

/// Shows problems with the servers on the status board for as long as they last.
fn show(view: &ClusterView, status_board: &StatusBoard) {
    match (&view.leader, view.outage) {
        (None, Outage::QuorumLost { answer, voters }) => {
            let text = format!("{answer} of {voters} voters alive: {NO_QUORUM}");
            status_board.set(subject::LEADER, Level::Failed, text);
        }
        _ => status_board.clear(subject::LEADER),
    }
    let silent = view.servers.iter().filter(|(_, seen)| seen.silent.is_some());
    let silent: Vec<String> = silent.map(|(id, seen)| named(*id, &seen.name)).collect();
    let problem = (!silent.is_empty()).then(|| format!("unreachable servers: {}", list(&silent)));
    status_board.warn_or_clear(subject::MEMBERS, problem);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(names: &[(u64, &str, Option<&str>)]) -> BTreeMap<NodeId, LastView> {
        let seen = |(id, name, silent): &(u64, &str, Option<&str>)| {
            let silent = silent.map(|why| Silence::Because(why.to_owned()));
            (NodeId(*id), LastView { name: (*name).to_owned(), silent })
        };
        names.iter().map(seen).collect()
    }

    fn led(id: u64) -> ClusterView {
        ClusterView { leader: Some((NodeId(id), format!("s{id}"))), ..ClusterView::default() }
    }

    #[test]
    fn an_outage_is_logged_once_and_a_quick_election_not_at_all() {
        let (mut event_log, start) = (EventLog::default(), Instant::now());
        let mut at = |view: &ClusterView, seconds| {
            event_log.compare(view.clone(), start + Duration::from_secs(seconds))
        };
        let leads =
            |id: u64, after| vec![Event::NewLeader { leader: format!("s{id} ({id})"), after }];
        assert_eq!(at(&led(1), 0), leads(1, None));
        assert_eq!(at(&led(1), 1), []);
        assert_eq!(at(&ClusterView::default(), 2), [], "an election");
        assert_eq!(at(&led(2), 3), leads(2, None));
        let alone = |answer| ClusterView {
            outage: Outage::QuorumLost { answer, voters: 3 },
            ..ClusterView::default()
        };
        assert_eq!(at(&ClusterView::default(), 4), []);
        assert_eq!(at(&ClusterView::default(), 6), [Event::Lost(Outage::Leaderless)]);
        assert_eq!(at(&alone(1), 7), [Event::Lost(alone(1).outage)], "that is worse");
        for seconds in 8..100 {
            assert_eq!(at(&alone(seconds as usize % 2), seconds), []);
        }
        assert_eq!(at(&led(2), 100), leads(2, Some(alone(1).outage)));
    }

    #[test]
    fn each_silence_return_and_removal_is_logged_once() {
        let mut members = Members::default();
        let all = seen(&[(1, "a", None), (2, "b", None), (3, "c", Some("refused"))]);
        let silent = |names: &str| Event::Silent(names.to_owned(), "refused".to_owned());
        assert_eq!(members.compare(all.clone(), true), [silent("c (3)")]);
        assert_eq!(members.compare(all, true), []);
        let all = seen(&[(1, "a", Some("refused")), (2, "b", None), (3, "c", None)]);
        let events = [silent("a (1)"), Event::Back("c (3)".to_owned())];
        assert_eq!(members.compare(all, true), events);
        let all = seen(&[(2, "b", None), (3, "c", None)]);
        assert_eq!(members.compare(all, true), [Event::Removed("a (1)".to_owned())]);
    }

    #[test]
    fn a_new_member_without_a_heartbeat_yet_is_not_logged_as_silent() {
        let mut members = Members::default();
        let (none, one) = (Some(NO_HEARTBEAT), |silent| seen(&[(1, "a", silent)]));
        assert_eq!(members.compare(one(none), false), []);
        assert_eq!(members.compare(one(None), false), []);
        let silent = Event::Silent("a (1)".to_owned(), NO_HEARTBEAT.to_owned());
        assert_eq!(members.compare(one(none), false), [silent]);
    }

    #[test]
    fn an_update_leaves_other_members_as_they_were() {
        let mut members = Members::default();
        members.compare(seen(&[(1, "a", None), (2, "b", None)]), false);
        let gone = |id| MemberChanges::from([(NodeId(id), None)]);
        assert_eq!(members.update(gone(9), false), [], "it was never seen");
        assert_eq!(members.update(gone(1), false), [Event::Removed("a (1)".to_owned())]);
        assert_eq!(members.seen, seen(&[(2, "b", None)]));
    }

    #[test]
    fn a_line_names_a_few_and_counts_the_rest() {
        let names: Vec<String> = (1..=10).map(|n| format!("n{n}")).collect();
        assert_eq!(list(&names[..2]), "n1, n2");
        assert_eq!(list(&names), "n1, n2, n3, n4, n5, n6, n7, n8 and 2 more");
    }
}
