//! Fires user events.

use std::sync::Arc;

use remora_model::limits;

use super::change_set::ChangeSet;
use crate::catalog::user_events::EventDef;
use crate::change::Change;
use crate::command::{CommandRejected, Outcome};

pub(super) fn fire(
    change_set: &mut ChangeSet<'_>,
    event: &EventDef,
) -> Result<Outcome, CommandRejected> {
    let (len, max) = (event.size(), limits::EVENT);
    if len > max {
        return Err(CommandRejected::EventTooLarge { len, max });
    }
    let (number, gone) = change_set.state().next_event();
    change_set.extend(gone.into_iter().map(|number| Change::Event(number, None)));
    change_set.push(Change::Event(number, Some(Arc::new(event.clone()))));
    Ok(Outcome::Done)
}
