//! Subscriptions to the views of agents. A change wakes only the affected subscribers.
//!
//! Edges with equal policies and extents form a group. A catalog change costs one permission check
//! for each group, however many agents the group has. A change of a key or a lease costs no check.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use remora_access::CatalogRights;
use remora_model::{AclId, NodeId, Role};
use remora_state::{Extent, State, StateDiff, View};

/// An agent's id and a sequence number. The agent's old stream may still be open when it
/// reconnects.
type SubscriberId = (NodeId, u64);

/// What the edges of a group have in common.
type GroupKey = (Option<Arc<[AclId]>>, Extent);

fn group_of(view: &View) -> GroupKey {
    (view.policies.clone(), view.extent)
}

/// The change of a view since its subscriber's last `take`. Nothing is queued, so a slow subscriber
/// only keeps one old state in memory.
#[derive(Default)]
pub enum ViewUpdate {
    #[default]
    Unchanged,
    /// The view was unchanged up to this state.
    ChangedSince(Arc<State>),
    /// The whole state was replaced.
    Replaced,
}

/// The subscriptions of all agents with views that replicate from this one.
#[derive(Default, Clone)]
pub struct ViewSubscriptions(Arc<Mutex<Table>>);

#[derive(Default)]
struct Table {
    /// The subscribers have been woken for all changes up to this state.
    state: Arc<State>,
    next: u64,
    subscribers: BTreeMap<SubscriberId, Subscriber>,
    edges: BTreeMap<GroupKey, Group>,
    /// Relays are woken by every entry, because the edges behind them may wait for any position.
    relays: BTreeSet<SubscriberId>,
}

struct Group {
    rights: CatalogRights,
    members: BTreeSet<SubscriberId>,
}

#[derive(Default)]
struct Subscriber {
    update: ViewUpdate,
    /// While changes are being sent: the log index before them.
    sending_since: Option<u64>,
    notify: Arc<Notify>,
}

/// The subscription to one view. It ends when this is dropped.
pub struct ViewWatch {
    pub view: View,
    id: SubscriberId,
    notify: Arc<Notify>,
    subscriptions: ViewSubscriptions,
}

impl ViewSubscriptions {
    /// Subscribes to an agent's view, and returns the state from which on changes are reported.
    /// Returns `None` if the agent has no view. With `wakes_always`, every entry counts as a change.
    pub fn watch(
        &self,
        agent: NodeId,
        extent: Extent,
        wakes_always: bool,
    ) -> Option<(ViewWatch, Arc<State>)> {
        let mut table = self.0.lock();
        let view = table.state.view_of(agent, extent)?;
        let id = (agent, table.next);
        table.next += 1;
        let notify = table.subscribers.entry(id).or_default().notify.clone();
        if wakes_always {
            table.relays.insert(id);
        } else {
            let new = || Group { rights: view.rights.clone(), members: BTreeSet::new() };
            table.edges.entry(group_of(&view)).or_insert_with(new).members.insert(id);
        }
        Some((ViewWatch { view, id, notify, subscriptions: self.clone() }, table.state.clone()))
    }

    /// Wakes an agent's subscription, although its view may be unchanged.
    pub fn wake(&self, agent: NodeId) {
        of_agent(&mut self.0.lock().subscribers, agent).for_each(|one| one.notify.notify_one());
    }

    /// Returns whether all changes up to `index` were sent to the agents that they concern.
    pub fn is_sent(&self, index: u64) -> bool {
        let table = self.0.lock();
        let unsent =
            table.subscribers.values().flat_map(|it| [it.sending_since, it.update.since()]);
        unsent.flatten().all(|since| since >= index)
    }

    /// Wakes the subscribers whose view differs in the next state.
    pub(super) fn advance(&self, new: &Arc<State>) {
        let mut table = self.0.lock();
        let old = std::mem::replace(&mut table.state, new.clone());
        if table.subscribers.is_empty() {
            return;
        }
        let diff = StateDiff::between(&old, new);
        if diff.concerns_all() {
            table.update_rights();
            return table.subscribers.values_mut().for_each(|one| one.mark_changed(&old));
        }
        let Table { subscribers, edges, relays, .. } = &mut *table;
        let groups = edges.values().take_while(|_| !diff.is_empty());
        let concerned = groups.filter(|group| diff.concerns(&group.rights));
        for id in concerned.flat_map(|group| &group.members).chain(&*relays) {
            subscribers.entry(*id).and_modify(|one| one.mark_changed(&old));
        }
        for agent in diff.agents() {
            of_agent(subscribers, agent).for_each(|one| one.mark_changed(&old));
        }
    }

    /// Wakes all subscribers, because the next state is not derived from the last one.
    pub(super) fn replace(&self, new: &Arc<State>) {
        let mut table = self.0.lock();
        table.state = new.clone();
        table.update_rights();
        for subscriber in table.subscribers.values_mut() {
            subscriber.update = ViewUpdate::Replaced;
            subscriber.notify.notify_one();
        }
    }
}

fn of_agent(
    subscribers: &mut BTreeMap<SubscriberId, Subscriber>,
    agent: NodeId,
) -> impl Iterator<Item = &mut Subscriber> {
    subscribers.range_mut((agent, 0)..=(agent, u64::MAX)).map(|(_, subscriber)| subscriber)
}

impl Table {
    fn update_rights(&mut self) {
        for ((policies, extent), group) in &mut self.edges {
            group.rights = self.state.rights_of_view(policies.as_deref(), Role::Edge, *extent);
        }
    }
}

impl ViewUpdate {
    /// Returns the log index after which changes have to be sent, if any have to.
    fn since(&self) -> Option<u64> {
        match self {
            ViewUpdate::Unchanged => None,
            ViewUpdate::ChangedSince(state) => Some(state.applied().index),
            ViewUpdate::Replaced => Some(0),
        }
    }
}

impl Subscriber {
    fn mark_changed(&mut self, old: &Arc<State>) {
        if matches!(self.update, ViewUpdate::Unchanged) {
            self.update = ViewUpdate::ChangedSince(old.clone());
            self.notify.notify_one();
        }
    }
}

impl ViewWatch {
    /// Waits until there is something to `take`.
    pub async fn woken(&self) {
        self.notify.notified().await;
    }

    /// Returns what has happened since the last call, and the current state.
    pub fn take(&self) -> (ViewUpdate, Arc<State>) {
        let mut table = self.subscriptions.0.lock();
        let subscriber = table.subscribers.entry(self.id).or_default();
        subscriber.sending_since = subscriber.update.since();
        (std::mem::take(&mut subscriber.update), table.state.clone())
    }

    /// Records that what was taken has been sent.
    pub fn mark_sent(&self) {
        self.subscriptions.0.lock().subscribers.entry(self.id).or_default().sending_since = None;
    }
}

impl Drop for ViewWatch {
    fn drop(&mut self) {
        let mut table = self.subscriptions.0.lock();
        table.subscribers.remove(&self.id);
        table.relays.remove(&self.id);
        let key = group_of(&self.view);
        let Some(group) = table.edges.get_mut(&key) else { return };
        group.members.remove(&self.id);
        if group.members.is_empty() {
            table.edges.remove(&key);
        }
    }
}
