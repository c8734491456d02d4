//! Judges the files of all agents against one position in the cluster's history.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;

use remora_access::{Authorizer, Resource};
use remora_admin_api::{
    AgentEntry, AgentState, ClusterFiles, FileCounts, FileProgress, FileRollout, KeyRead, ReadScope,
};
use remora_model::{KeyRange, Position};

use super::audience::{Audience, limit_agents, limit_rows};
use super::scheduler::Results;
use crate::key_access::may_read_all;

/// Maximum number of characters of a cause.
const MAX_CAUSE_CHARS: usize = 300;
const HIDDEN_CAUSE: &str = "the cause needs service:read and node:read for all";

#[derive(Clone, Copy, Default)]
pub(super) struct Selection<'a> {
    pub(super) file: Option<&'a str>,
    /// Only the files that may use this key.
    pub(super) key: Option<&'a str>,
    /// The writes that a current file has. `None`: all before the survey.
    pub(super) position: Option<Position>,
}

/// Whether a file depends on a key, as far as the caller may know.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KeyUse {
    No,
    Maybe,
    Yes,
}

fn key_use(file: &FileProgress, key: &str, position: Position, rights: &Authorizer<'_>) -> KeyUse {
    // A template can compute the name of a key from a value, so its reads are as secret as those.
    let values: Vec<KeyRange> =
        file.reads.iter().filter(|it| it.has_values).map(range_of).collect();
    if !may_read_all(rights, &values) {
        return KeyUse::Maybe;
    }
    let matching = || file.reads.iter().filter(|read| range_of(read).contains(key.as_bytes()));
    if matching().any(|read| read.scope != ReadScope::PartOfPrefix) {
        return KeyUse::Yes;
    }
    let is_excluded = file.reads_at.includes(position) && matching().next().is_none();
    if is_excluded { KeyUse::No } else { KeyUse::Maybe }
}

fn range_of(read: &KeyRead) -> KeyRange {
    let name = Bytes::copy_from_slice(read.name.as_bytes());
    if read.scope == ReadScope::Key { KeyRange::one(name) } else { KeyRange::prefix(&name) }
}

/// Returns why a file lacks the writes up to `position`, or `None` if it has them.
fn judge(file: &FileProgress, position: Position) -> Option<(AgentState, &str)> {
    match &file.failure {
        // A failure with fewer writes says nothing: the newest may be its remedy.
        Some(failure) if failure.position.includes(position) => {
            Some((AgentState::Failed, &failure.cause))
        }
        _ if file.live.includes(position) => None,
        _ if file.waiting.is_empty() => {
            Some((AgentState::Pending, "its agent has not received the latest writes"))
        }
        _ => Some((AgentState::Pending, &file.waiting)),
    }
}

fn count(counts: &mut FileCounts, state: Option<AgentState>) {
    match state {
        None => counts.current += 1,
        Some(AgentState::Failed) => counts.failed += 1,
        Some(_) => counts.pending += 1,
    }
}

pub(super) fn summarize(
    audience: &Audience<'_>,
    results: &Results,
    selection: Selection<'_>,
) -> ClusterFiles {
    let position = selection.position.unwrap_or(results.position);
    let rights = &audience.access.rights;
    // A cause may have the names of services and nodes that its template specifies.
    let may_see_causes = rights.sees_all(Resource::Service) && rights.sees_all(Resource::Node);
    let mut total = FileCounts::default();
    let mut rollouts: BTreeMap<String, FileRollout> = BTreeMap::new();
    let key = selection.key.map(|key| KeyRange::one(Bytes::copy_from_slice(key.as_bytes())));
    let agents = audience.visit(
        results,
        position.index,
        key.as_ref(),
        |member, files: Vec<FileProgress>| {
            for file in files {
                let key_use = selection.key.map(|key| key_use(&file, key, position, rights));
                if key_use == Some(KeyUse::No)
                    || selection.file.is_some_and(|path| path != file.file)
                {
                    continue;
                }
                let verdict = judge(&file, position);
                let rollout = rollouts.entry(file.file.clone()).or_default();
                rollout.uses_key = rollout.uses_key.max(key_use.map(|it| it == KeyUse::Yes));
                count(&mut rollout.counts, verdict.map(|(state, _)| state));
                count(&mut total, verdict.map(|(state, _)| state));
                rollout.outdated.extend(verdict.map(|(state, cause)| AgentEntry {
                    node: member.name.to_string(),
                    state,
                    cause: if may_see_causes {
                        cause.chars().take(MAX_CAUSE_CHARS).collect()
                    } else {
                        HIDDEN_CAUSE.to_owned()
                    },
                }));
            }
        },
    );
    let files = rollouts.into_iter().map(|(file, rollout)| FileRollout { file, ..rollout });
    let mut files: Vec<FileRollout> = files.collect();
    files.sort_by_key(|it| Reverse((it.counts.failed > 0, it.counts.pending > 0)));
    let omitted = limit_rows(&mut files);
    files.iter_mut().for_each(|file| limit_agents(&mut file.outdated));
    ClusterFiles { position, confirmed: results.is_confirmed, total, files, omitted, agents }
}
