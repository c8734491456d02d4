//! Puts a question to all agents, and answers such questions. `peer/survey.rs` describes the path.

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};

use remora_model::{Position, limits};

use super::Cluster;
use crate::backend::Backend;
use crate::peer::survey::{Survey, SurveyAnswer, catch_up};
use crate::server::surveys::Answers;

/// Returns this agent's answer to a question, or `None` if it does not understand that.
pub type Respondent<'a> = &'a (dyn Fn(&[u8]) -> Option<Vec<u8>> + Sync);

impl Cluster {
    /// Returns the answers that arrive within `limits::SURVEY_TIMEOUT`; none if this agent is not a
    /// server. Agents try to receive the writes up to `position` first. Calls must not overlap.
    pub fn survey(&self, question: Bytes, position: Position) -> BoxFuture<'_, Answers> {
        Box::pin(async move {
            match self.backend_slot.server() {
                Some(server) => server.survey(question, position).await,
                None => Answers::new(),
            }
        })
    }

    /// Answers surveys for as long as this agent runs.
    pub fn answer_surveys<'a>(&'a self, respondent: Respondent<'a>) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let backend = self.backend_slot.until_serving().await;
            let surveys = match (&backend, backend.edge()) {
                (Backend::Server(server), _) => &server.surveys.open,
                (_, Some(edge)) => &edge.surveys,
                _ => return,
            };
            let mut changes = surveys.subscribe();
            let mut answered = Vec::new();
            loop {
                let current = surveys.current();
                let new = current.iter().filter(|survey| !answered.contains(&survey.id));
                let answers = join_all(new.map(|survey| self.answer(&backend, survey, respondent)));
                answers.await;
                answered = current.into_iter().map(|survey| survey.id).collect();
                if changes.changed().await.is_err() {
                    return;
                }
            }
        })
    }

    async fn answer(&self, backend: &Backend, survey: &Survey, respondent: Respondent<'_>) {
        catch_up(&self.replica, survey.position).await;
        let Some(body) = respondent(&survey.question) else { return };
        let body = if body.len() <= limits::SURVEY_ANSWER { body.into() } else { Bytes::new() };
        let answer = SurveyAnswer { survey: survey.id, agent: backend.header_info().id, body };
        if let Backend::Server(server) = backend {
            server.route_answer(answer, true).await;
        } else if let Some(edge) = backend.edge() {
            edge.send_answer(answer).await;
        }
    }
}
