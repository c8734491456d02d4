//! One update of the catalog in flight, and the requests that wait for it.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use remora_model::limits;
use remora_state::{CatalogOp, NodeDef, State};

use super::RegistrationError;
use super::author::{Author, Permission};
use super::handle::Answer;
use super::local_state::{Edit, LocalState};
use super::plan::{LocalRequest, changes, defers_grace, plan, weight};
use super::scope::RowIds;

/// A request in the queue. Requests of the agent itself have no client to answer.
#[derive(Debug)]
pub(super) struct Pending {
    pub(super) request: LocalRequest,
    pub(super) answer: Option<Answer>,
    /// `None` if the request relies on no permission that the cluster could withdraw.
    pub(super) author: Option<Author>,
    /// The agent may have authorized the request by outdated ACLs.
    pub(super) is_unconfirmed: bool,
}

impl Pending {
    /// Returns a request of the agent itself.
    pub(super) fn own(request: LocalRequest) -> Pending {
        Pending { request, answer: None, author: None, is_unconfirmed: false }
    }

    /// Returns the permission on which the request relies. `local` must not include it yet.
    pub(super) fn permission(&self, local: &LocalState, state: &State) -> Option<Permission> {
        Permission::of(self.author.as_ref()?, &self.request, local, state)
    }

    /// Returns whether the agent may keep the request and answer it before the catalog has it. The
    /// callers of the others rely on the catalog. And an instance that was critical for too long may
    /// recover before the cluster does.
    pub(super) fn may_be_kept(&self) -> bool {
        let is_registration = matches!(
            self.request,
            LocalRequest::Register { .. }
                | LocalRequest::Deregister(_)
                | LocalRequest::RegisterCheck(_)
                | LocalRequest::DeregisterCheck(_)
                | LocalRequest::Configure(..)
                | LocalRequest::DrainUntilStop
                | LocalRequest::EndDrain
        );
        is_registration && self.answer.is_some()
    }

    pub(super) fn answer(self, result: Result<(), RegistrationError>) {
        if let Some(answer) = self.answer {
            // The client may have disconnected, but its request was processed.
            let _ = answer.send(result);
        }
    }
}

/// The content of one command. It is applied as a whole or not at all.
#[derive(Debug, Default)]
pub(super) struct CatalogUpdate {
    pub(super) ops: Vec<CatalogOp>,
    weight: usize,
    /// The edits of the local state once the command is applied.
    pub(super) edits: Vec<Edit>,
    pub(super) requests: Vec<Pending>,
    /// Checks whose status is in the command.
    pub(super) reported: BTreeSet<Arc<str>>,
    /// The clients that wait for a report.
    pub(super) reports: Vec<Answer>,
    /// The command repairs rows that differed from the local state.
    pub(super) repairs: bool,
    /// Some of those rows were registered by API.
    pub(super) restores_api_rows: bool,
    pub(super) withdraws: bool,
    /// The command has pending rows, and nothing else.
    pub(super) has_pending_rows: bool,
    /// The state may lack the agent's last write, and so does not tell whether an edit changes a row.
    pub(super) is_state_stale: bool,
    touched: RowIds,
}

impl CatalogUpdate {
    pub(super) fn is_full(&self) -> bool {
        self.weight >= limits::REGISTRATION_COMMAND
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ops.is_empty()
            && self.requests.is_empty()
            && self.reports.is_empty()
            && self.edits.is_empty()
    }

    /// Returns whether the command removes the node from the catalog, on request.
    pub(super) fn leaves(&self) -> bool {
        self.requests.iter().any(|pending| matches!(pending.request, LocalRequest::Leave))
    }

    pub(super) fn push(&mut self, op: CatalogOp) {
        self.weight += weight(&op);
        self.ops.push(op);
    }

    /// Takes at most `most` requests off the queue, until the command is full or a request depends
    /// on the effect of one that it contains. A request that is impossible is answered at once.
    pub(super) fn take_requests(
        &mut self,
        queue: &mut VecDeque<Pending>,
        most: usize,
        local: &LocalState,
        state: &State,
    ) {
        while self.requests.len() < most && !self.is_full() && !self.withdraws {
            let Some(pending) = queue.pop_front() else { return };
            // The requests of a command are kept all together, or not at all.
            if self.requests.first().is_some_and(|it| it.may_be_kept() != pending.may_be_kept()) {
                queue.push_front(pending);
                return;
            }
            let edits = match plan(local, state, &pending.request) {
                Ok(edits) => edits,
                // It may be possible once the command is applied.
                Err(_) if !self.requests.is_empty() => {
                    queue.push_front(pending);
                    return;
                }
                Err(error) => {
                    pending.answer(Err(error));
                    continue;
                }
            };
            let subjects = subjects(&edits);
            let leaves = matches!(pending.request, LocalRequest::Leave);
            let stops = pending.request.is_last() && !leaves;
            let is_deferred =
                matches!(pending.request, LocalRequest::Suspend) && defers_grace(local, state);
            // Leaving and stopping concern every row.
            let conflicts = ((leaves || stops) && self.touched != RowIds::default())
                || !subjects.services.is_disjoint(&self.touched.services)
                || !subjects.checks.is_disjoint(&self.touched.checks);
            if conflicts {
                queue.push_front(pending);
                return;
            }
            self.withdraws = leaves || stops;
            self.touched.services.extend(subjects.services);
            self.touched.checks.extend(subjects.checks);
            self.requests.push(pending);
            self.push_edits(edits, local, state);
            // The same command may register the node, if the agent leaves right after its start.
            let registers = self.ops.iter().any(|op| matches!(op, CatalogOp::PutNode(_)));
            if leaves && (registers || state.node(local.folded.as_str()).is_some()) {
                self.push(CatalogOp::RemoveNode(local.folded.clone()));
            }
            // Even an unchanged node is written, because the command also releases the name.
            if stops && !is_deferred {
                let grace =
                    state.sessions_on(&local.folded).next().map(|_| limits::AGENT_RESTART_GRACE);
                let presence_ttl = local.node.presence_ttl.max(grace.unwrap_or_default());
                self.push(CatalogOp::PutNode(NodeDef { presence_ttl, ..local.node.clone() }));
            }
        }
    }

    fn push_edits(&mut self, edits: Vec<Edit>, local: &LocalState, state: &State) {
        let mut edits = edits.into_iter().peekable();
        while let Some(edit) = edits.next() {
            let op = edit.op(local);
            // A check that is renewed keeps its row.
            let is_renewal = matches!((&edit, edits.peek()),
                (Edit::RemoveCheck(id), Some(Edit::PutCheck(next))) if next.def.id == *id);
            if !is_renewal && (self.is_state_stale || changes(&op, state)) {
                self.push(op);
            }
            self.edits.push(edit);
        }
    }
}

fn subjects(edits: &[Edit]) -> RowIds {
    let mut subjects = RowIds::default();
    for edit in edits {
        subjects.note(edit);
        if let Edit::PutCheck(check) = edit {
            subjects.services.extend(check.def.service_id.clone());
        }
    }
    subjects
}
