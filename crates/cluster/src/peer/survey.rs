//! Surveys: a server puts a question to all agents, and each sends one answer. Neither enters the
//! log, and their encoding is up to the frontend that asks and answers.
//!
//! A server cannot call an edge. So the server that asks sends the survey to the other servers, and
//! every source repeats it in its heartbeats for a few seconds. An answer travels the opposite way:
//! to the agent's source, through any relays, and from a server to the one that has asked. A survey
//! therefore opens no connection, and without one, a heartbeat is one byte longer.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use remora_model::{NodeId, Position, limits};
use remora_replica::Replica;

/// How long an agent waits for the position of a survey. It then answers with what it has.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survey {
    pub id: SurveyId,
    /// The writes that agents should have received before they answer.
    pub position: Position,
    pub question: Bytes,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SurveyId {
    /// The server that asks. It has one survey open at a time.
    pub server: NodeId,
    /// Random, so that a restarted server repeats none.
    pub number: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SurveyAnswer {
    pub survey: SurveyId,
    pub agent: NodeId,
    /// Empty if the answer would exceed `limits::SURVEY_ANSWER`.
    pub body: Bytes,
}

/// The last survey of each server, with the time at which this agent learned of it.
pub type SurveyTable = BTreeMap<NodeId, (Instant, Survey)>;

/// The surveys that this agent answers and passes on. Clones share them.
#[derive(Clone, Default)]
pub struct OpenSurveys(watch::Sender<SurveyTable>);

impl OpenSurveys {
    /// Records a survey, unless it is known. It replaces an earlier one of the same server.
    pub fn record(&self, survey: &Survey) {
        self.0.send_if_modified(|table| {
            if table.get(&survey.id.server).is_some_and(|(_, known)| known.id == survey.id) {
                return false;
            }
            table.retain(|server, (since, _)| *server != survey.id.server && is_open(*since));
            let has_room = table.len() < limits::SERVERS;
            if has_room {
                table.insert(survey.id.server, (Instant::now(), survey.clone()));
            }
            has_room
        });
    }

    /// Returns the surveys whose servers may still wait for answers.
    pub fn current(&self) -> Vec<Survey> {
        let table = self.0.borrow();
        let open = table.values().filter(|(since, _)| is_open(*since));
        open.map(|(_, survey)| survey.clone()).collect()
    }

    /// Returns a channel that changes with each new survey.
    pub fn subscribe(&self) -> watch::Receiver<SurveyTable> {
        self.0.subscribe()
    }
}

fn is_open(since: Instant) -> bool {
    since.elapsed() < limits::SURVEY_TIMEOUT
}

/// Waits briefly until this agent has the writes up to `position`.
pub async fn catch_up(replica: &Replica, position: Position) {
    let has_writes = || {
        let own = replica.snapshot().position();
        // An agent with a view learns the revision of the keys only while it follows some.
        own.includes(position)
            || own.without_keys().includes(position) && replica.subscribed_keys().is_empty()
    };
    let mut applied = replica.applied();
    let caught_up = async { while !has_writes() && applied.changed().await.is_ok() {} };
    // An answer states how far its agent has come, so a timeout is no error.
    let _ = timeout(CATCH_UP_TIMEOUT, caught_up).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn survey(server: u64, number: u64) -> Survey {
        let id = SurveyId { server: NodeId(server), number };
        Survey { id, position: Position::default(), question: Bytes::new() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_survey_is_new_once_and_expires_although_heartbeats_repeat_it() {
        let surveys = OpenSurveys::default();
        let mut changes = surveys.subscribe();
        for (recorded, is_new) in
            [(survey(1, 7), true), (survey(1, 7), false), (survey(1, 8), true)]
        {
            surveys.record(&recorded);
            assert_eq!(changes.has_changed().unwrap(), is_new);
            changes.mark_unchanged();
            assert_eq!(surveys.current(), [recorded]);
        }
        tokio::time::advance(limits::SURVEY_TIMEOUT).await;
        surveys.record(&survey(1, 8));
        assert_eq!(surveys.current(), []);
        (0..1000).for_each(|server| surveys.record(&survey(server, 1)));
        assert_eq!(surveys.current().len(), limits::SERVERS);
    }
}
