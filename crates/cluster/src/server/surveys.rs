//! A server's part in surveys: it asks, announces those of other servers, and routes the answers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use remora_lifecycle::rng;
use remora_model::{Feature, Member, NodeId, Position, Revision, limits};
use remora_state::State;

use super::Server;
use super::liveness::liveness;
use crate::peer::calls;
use crate::peer::survey::{OpenSurveys, Survey, SurveyAnswer, SurveyId, catch_up};

/// The answers that may wait for the task that collects them.
const QUEUE: usize = 64;
/// Timeout of the hop to the server that has asked.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub struct Surveys {
    pub open: OpenSurveys,
    /// The highest revision that a survey has waited for. See `followed_keys::next_key_diff`.
    pub revision: watch::Sender<Revision>,
    /// The last survey of this server. Its channel is closed once it has ended.
    collector: Mutex<Option<(SurveyId, mpsc::Sender<SurveyAnswer>)>>,
}

/// The answers to a survey, by agent. An empty one has exceeded a limit.
pub type Answers = BTreeMap<NodeId, Bytes>;

/// Why an agent cannot answer a survey.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Absence {
    Removed,
    Stopped,
    Unreachable,
    /// Its release has no surveys.
    Outdated,
}

impl Absence {
    pub fn of(member: &Member, state: &State, unreachable: &BTreeSet<NodeId>) -> Option<Absence> {
        if state.member(member.id).is_none() {
            Some(Absence::Removed)
        } else if state.has_left(member) {
            Some(Absence::Stopped)
        } else if unreachable.contains(&member.id) {
            Some(Absence::Unreachable)
        } else {
            (member.level < Feature::Surveys.level()).then_some(Absence::Outdated)
        }
    }
}

impl Server {
    /// Puts a question to all agents. Returns once those that are expected to answer have done so,
    /// or after `limits::SURVEY_TIMEOUT`. A concurrent call ends this one early.
    pub async fn survey(&self, question: Bytes, position: Position) -> Answers {
        let id = SurveyId { server: self.id(), number: rng::random() };
        let survey = Survey { id, position, question };
        let (collector, mut arrivals) = mpsc::channel(QUEUE);
        *self.surveys.collector.lock() = Some((id, collector));

        let (state, unreachable) = (self.replica.snapshot(), liveness(self).unreachable);
        let present = state.members().filter(|it| Absence::of(it, &state, &unreachable).is_none());
        let mut awaited: BTreeSet<NodeId> = present.map(|member| member.id).collect();
        drop(state);

        let call = calls::open_survey(survey.clone());
        let others = self.peer_addresses.others(self.id()).into_iter();
        let others = others.filter(|(server, _)| awaited.contains(server));
        let calls =
            join_all(others.map(|(_, addr)| call.send(&self.pool, addr, limits::SURVEY_TIMEOUT)));

        let mut answers = Answers::new();
        let collect = async {
            let mut room = limits::SURVEY_ANSWERS;
            while !awaited.is_empty()
                && let Some(SurveyAnswer { agent, body, .. }) = arrivals.recv().await
            {
                let fits = body.len() <= room.min(limits::SURVEY_ANSWER);
                let body = if fits { body } else { Bytes::new() };
                room -= body.len();
                awaited.remove(&agent);
                answers.insert(agent, body);
            }
        };
        // The caller sees which answers are missing, whatever has failed.
        let all = async { tokio::join!(self.announce_survey(&survey), calls, collect) };
        let _ = timeout(limits::SURVEY_TIMEOUT, all).await;
        answers
    }

    /// Adds a survey to this server's heartbeats, once it can pass on the writes that go with it.
    pub(super) async fn announce_survey(&self, survey: &Survey) {
        catch_up(&self.replica, survey.position).await;
        self.surveys.revision.send_if_modified(|revision| {
            let is_higher = survey.position.revision > *revision;
            *revision = survey.position.revision.max(*revision);
            is_higher
        });
        self.surveys.open.record(survey);
    }

    /// Hands an answer to its survey, here or at another server. One that is late is dropped.
    pub async fn route_answer(&self, answer: SurveyAnswer, may_forward: bool) {
        let asker = answer.survey.server;
        if asker == self.id() {
            let collector = self.surveys.collector.lock().clone();
            let is_member = self.replica.snapshot().member(answer.agent).is_some();
            if let Some((_, collector)) = collector.filter(|(id, _)| *id == answer.survey)
                && is_member
            {
                let _ = collector.send(answer).await;
            }
        } else if let Some(addr) = self.peer_addresses.addr(asker).filter(|_| may_forward) {
            let call = calls::answer_survey(answer, false);
            let _ = call.send(&self.pool, addr, FORWARD_TIMEOUT).await;
        }
    }
}
