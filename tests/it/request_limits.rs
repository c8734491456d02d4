//! Every limit that a request can meet, at the limit and past it, on an agent with 512 MiB.

mod access;
mod catalog;
mod coverage;
mod http2;
mod keys;
mod load;
mod queries;
mod response_size;
mod responses;

use serde_json::Value;

/// The status and the text of a response. Other protocols than HTTP use 200 and 400.
type Outcome = (u16, String);

/// Sends a request of the given size.
type Sender = Box<dyn Fn(&Agent, usize) -> Outcome>;

/// One way to meet a limit.
struct Case {
    /// The name of the limit's constant.
    limit: &'static str,
    at: usize,
    past: usize,
    /// Texts that the refusal contains.
    refusal: Vec<String>,
    send: Sender,
}

/// Returns the case for a constant of `limits`, whose refusal names the field and the limit.
macro_rules! case {
    ($limit:ident, $field:expr, $send:expr) => {{
        let max = usize::try_from($crate::limits::$limit).unwrap();
        $crate::request_limits::Case::new(stringify!($limit), max, $field, $send)
    }};
}
use case;

use remora_testkit::{Agent, AgentSpec, Answer};

impl Case {
    fn new(
        limit: &'static str,
        max: usize,
        field: &str,
        send: impl Fn(&Agent, usize) -> Outcome + 'static,
    ) -> Case {
        let refusal = vec![field.to_owned(), max.to_string()];
        Case { limit, at: max, past: max + 1, refusal, send: Box::new(send) }
    }

    /// For a request whose size is not in the unit of the limit.
    fn sizes(self, at: usize, past: usize) -> Case {
        Case { at, past, ..self }
    }

    /// For a refusal that the protocol, Consul or etcd prescribes, and that has no number.
    fn without_number(mut self) -> Case {
        self.refusal.truncate(1);
        self
    }
}

/// Returns an agent with 512 MiB. Its allocations fail beyond that and the 128 MiB that it may reserve.
fn capped() -> AgentSpec {
    with_data_limit(640 * 1024 * 1024)
}

fn with_data_limit(bytes: usize) -> AgentSpec {
    // Stacks count too, so the number of threads must not depend on the machine.
    let before = format!("ulimit -d {} || exit 1\nexport TOKIO_WORKER_THREADS=4", bytes / 1024);
    AgentSpec { before, in_memory: true, ..AgentSpec::server("capped") }
}

fn run_cases(agent: &Agent, cases: Vec<Case>) {
    let mut errors = Vec::new();
    for (row, Case { limit, at, past, refusal, send }) in cases.into_iter().enumerate() {
        let (status, text) = send(agent, at);
        if status != 200 {
            errors.push(format!("case {row}, {limit}: {at} is refused: {status} {text:.300}"));
        }
        let (status, text) = send(agent, past);
        if status < 400 || !refusal.iter().all(|part| text.contains(part)) {
            errors.push(format!(
                "case {row}, {limit}: {past} lacks {refusal:?}: {status} {text:.300}"
            ));
        }
    }
    assert!(errors.is_empty(), "\n{}", errors.join("\n"));
    assert_eq!(get(agent, "/readyz").0, 200);
}

fn outcome(answer: Result<Answer, String>) -> Outcome {
    answer.map_or_else(|error| (0, error), |answer| (answer.status, answer.text()))
}

fn get(agent: &Agent, path: &str) -> Outcome {
    outcome(agent.client().get(path))
}

fn put(agent: &Agent, path: &str, body: &Value) -> Outcome {
    outcome(agent.client().put(path, body.to_string()))
}

fn post(agent: &Agent, path: &str, body: &Value) -> Outcome {
    outcome(agent.client().post(path, body.to_string()))
}

fn text(len: usize) -> String {
    "a".repeat(len)
}

/// Returns the JSON, padded with spaces to the length.
fn padded(json: &str, len: usize) -> String {
    json.to_owned() + &" ".repeat(len - json.len())
}

fn encode(parameter: &str) -> String {
    url::form_urlencoded::byte_serialize(parameter.as_bytes()).collect()
}
