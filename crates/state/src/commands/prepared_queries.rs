//! Commands on prepared queries.

use std::sync::Arc;

use remora_model::QueryId;

use super::change_set::ChangeSet;
use crate::change::Change;
use crate::command::{CommandRejected, Outcome};
use crate::prepared_query::{QueryDef, QueryRejected, QueryRow};

/// Creates or replaces a query. A query to replace must exist, and a new one must not.
pub(super) fn put(
    change_set: &mut ChangeSet<'_>,
    def: &QueryDef,
    new: bool,
) -> Result<Outcome, CommandRejected> {
    let index = change_set.index();
    let state = change_set.state();
    let old = state.query(def.id);
    let create = match (old, new) {
        (Some(_), true) => return Err(QueryRejected::Exists(def.id).into()),
        (None, false) => return Err(QueryRejected::NotFound(def.id).into()),
        (Some(old), false) => old.create,
        (None, true) => index,
    };
    if let Some(session) = def.session.filter(|session| state.session(*session).is_none()) {
        return Err(CommandRejected::SessionNotFound(session));
    }
    state.queries.check(def)?;
    if old.is_none_or(|old| old.def != *def) {
        let row = QueryRow { def: def.clone(), create, modified: index };
        change_set.push(Change::Query(def.id, Some(Arc::new(row))));
    }
    Ok(Outcome::Done)
}

pub(super) fn delete(
    change_set: &mut ChangeSet<'_>,
    id: QueryId,
) -> Result<Outcome, CommandRejected> {
    if change_set.state().query(id).is_none() {
        return Err(QueryRejected::NotFound(id).into());
    }
    change_set.push(Change::Query(id, None));
    Ok(Outcome::Done)
}
