//! Decides when a request needs a new survey, and bounds how many answers a server gets per second.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use remora_cluster::{Answers, Cluster, Consistency};
use remora_model::Position;

use super::Question;
use crate::error::{ApiError, Result};
use crate::parts::AdminParts;

/// The least time between two surveys, for each agent: at most 500 answers per second.
const PAUSE_PER_AGENT: Duration = Duration::from_millis(2);
const MIN_PAUSE: Duration = Duration::from_millis(100);
/// How long `?stale` accepts a survey, for each agent: an open page causes 100 answers per second.
const REUSE_PER_AGENT: Duration = Duration::from_millis(10);
const MIN_REUSE: Duration = Duration::from_secs(2);
const MAX_REUSE: Duration = Duration::from_secs(60);
/// How long a request waits for the surveys of others. Commands wait longer for a response.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(20);
/// The surveys whose answers are kept.
const MAX_KEPT: usize = 3;
/// How long a survey of files waits for a quorum. Without one, it uses this server's position.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);

/// The answers to one survey.
pub(super) struct Results {
    pub(super) question: Question,
    pub(super) begun: Instant,
    /// How long a request that accepts stale answers gets these.
    pub(super) reuse: Duration,
    pub(super) position: Position,
    /// True if the position includes every write that was acknowledged before the survey began.
    pub(super) is_confirmed: bool,
    pub(super) answers: Answers,
}

#[derive(Clone, Default)]
pub(crate) struct Scheduler {
    /// Held during a survey. It has the time before which the next one must not begin.
    turn: Arc<tokio::sync::Mutex<Option<Instant>>>,
    /// Oldest first.
    kept: Arc<Mutex<VecDeque<Arc<Results>>>>,
}

impl Scheduler {
    /// Returns the answers to a survey that began after this call, or recently if `accepts_stale`.
    pub(super) async fn ask(
        &self,
        parts: &AdminParts,
        question: Question,
        accepts_stale: bool,
    ) -> Result<Arc<Results>> {
        let arrived = Instant::now();
        let suits = |results: &Results| {
            let max_age = if accepts_stale { results.reuse } else { Duration::ZERO };
            results.question == question && results.begun + max_age > arrived
        };
        let find = || self.kept.lock().iter().find(|results| suits(results)).cloned();
        if let Some(results) = find() {
            return Ok(results);
        }
        let mut next = timeout(QUEUE_TIMEOUT, self.turn.lock()).await.map_err(|_| {
            let text = "this server is busy with other requests for the traffic or files of agents";
            ApiError::Other(StatusCode::SERVICE_UNAVAILABLE, text.to_owned())
        })?;
        if let Some(results) = find() {
            return Ok(results);
        }
        if let Some(next) = *next {
            sleep_until(next).await;
        }
        let agents = u32::try_from(parts.cluster.snapshot().member_count()).unwrap_or(u32::MAX);
        let begun = Instant::now();
        // Set now, because a caller that disconnects cancels the survey, but not the answers.
        *next = Some(begun + (PAUSE_PER_AGENT * agents).max(MIN_PAUSE));
        let (position, is_confirmed) = match question {
            Question::Files | Question::FilesWithKeys => newest_position(&parts.cluster).await,
            Question::Traffic | Question::Instances(_) => (Position::default(), false),
        };
        let encoded =
            serde_json::to_vec(&question).map_err(|it| ApiError::Failed(it.to_string()))?;
        let answers = parts.cluster.survey(encoded.into(), position).await;
        let reuse = (REUSE_PER_AGENT * agents).clamp(MIN_REUSE, MAX_REUSE);
        let results = Arc::new(Results { question, begun, reuse, position, is_confirmed, answers });
        self.keep(parts, &results);
        Ok(results)
    }

    /// Keeps results in place of earlier ones, until no request accepts them.
    fn keep(&self, parts: &AdminParts, results: &Arc<Results>) {
        let mut kept = self.kept.lock();
        kept.retain(|earlier| earlier.question != results.question);
        if kept.len() == MAX_KEPT {
            kept.pop_front();
        }
        kept.push_back(results.clone());
        let (kept, begun, reuse) = (self.kept.clone(), results.begun, results.reuse);
        parts.context.spawn_until_shutdown("survey expiry", async move {
            sleep(reuse).await;
            kept.lock().retain(|results| results.begun != begun);
        });
    }
}

async fn newest_position(cluster: &Cluster) -> (Position, bool) {
    match timeout(QUORUM_TIMEOUT, cluster.read(Consistency::Linearizable)).await {
        Ok(Ok(state)) => (state.position(), true),
        Ok(Err(_)) | Err(_) => (cluster.snapshot().position(), false),
    }
}
