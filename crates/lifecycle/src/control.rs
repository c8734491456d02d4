//! Control requests to the running agent: reload and leave.

use tokio::sync::{mpsc, oneshot};

use remora_model::limits;

/// An operator's request to the running agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ControlRequest {
    /// Leave the cluster for good, then stop.
    Leave,
    /// Reload the config file.
    Reload,
}

/// A control request in flight, with the channel for its result.
#[derive(Debug)]
pub struct PendingRequest {
    pub request: ControlRequest,
    response: oneshot::Sender<Result<(), String>>,
}

impl PendingRequest {
    /// Sends the result. The caller may have stopped waiting.
    pub fn respond(self, result: Result<(), String>) {
        let _ = self.response.send(result);
    }
}

/// Sends control requests to the agent. Tests without an agent have no receiver for them.
#[derive(Debug, Clone)]
pub struct AgentControl {
    requests: mpsc::Sender<PendingRequest>,
}

impl AgentControl {
    pub fn new() -> (AgentControl, mpsc::Receiver<PendingRequest>) {
        let (requests, receiver) = mpsc::channel(limits::CONTROL_REQUESTS);
        (AgentControl { requests }, receiver)
    }

    /// Sends a request and returns its result, or the reason why it failed.
    pub async fn send(&self, request: ControlRequest) -> Result<(), String> {
        let (response, result) = oneshot::channel();
        let pending = PendingRequest { request, response };
        let stopping = || "this agent is stopping".to_owned();
        self.requests.send(pending).await.map_err(|_| stopping())?;
        result.await.unwrap_or_else(|_| Err(stopping()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_control_request_gets_the_receivers_result() {
        let (agent_control, mut requests) = AgentControl::new();
        let agent = async {
            while let Some(pending) = requests.recv().await {
                let result = match pending.request {
                    ControlRequest::Reload => Ok(()),
                    ControlRequest::Leave => Err("not now".to_owned()),
                };
                pending.respond(result);
            }
        };
        let operator = async move {
            assert_eq!(agent_control.send(ControlRequest::Reload).await, Ok(()));
            assert_eq!(agent_control.send(ControlRequest::Leave).await, Err("not now".to_owned()));
        };
        tokio::join!(agent, operator);
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_fails_once_the_receiver_is_dropped() {
        let (agent_control, requests) = AgentControl::new();
        drop(requests);
        assert!(agent_control.send(ControlRequest::Leave).await.unwrap_err().contains("stopping"));
    }
}
