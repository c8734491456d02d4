//! `/status/syntax`: whether a text is JSON or YAML, so that the web UI needs no parser of its own.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use http::Response;
use serde::Serialize;
use serde_json::Value;
use tokio::sync::Mutex;

use remora_http::collect;
use remora_lifecycle::run_blocking;
use remora_model::limits;

use super::AdminParts;
use super::cluster::{ApiError, respond};

/// The route needs no permission, so all its callers share one thread.
static TURN: Mutex<()> = Mutex::const_new(());

#[derive(Serialize)]
struct Syntax {
    json: Verdict,
    yaml: Verdict,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Verdict {
    /// The text parses. False if it is a scalar, as nearly all prose is in YAML.
    Structured(bool),
    Error(String),
}

pub(super) async fn check(State(parts): State<Arc<AdminParts>>, body: Body) -> Response<Body> {
    let syntax = async {
        let text = collect(body, limits::HTTP_BODY, limits::HTTP_BODY_TIMEOUT).await;
        let text = text.map_err(|error| ApiError::Request(error.to_string()))?;
        let turn = TURN.lock().await;
        let parsed = run_blocking(move || {
            // The thread goes on if the client disconnects.
            let _turn = turn;
            parse(&text)
        });
        parsed.await.map_err(|error| ApiError::Failed(error.to_string()))
    };
    respond(&parts, syntax.await)
}

fn parse(text: &[u8]) -> Syntax {
    let json = match serde_json::from_slice(text) {
        Ok(value) => Verdict::Structured(is_structured(&value)),
        Err(error) => Verdict::Error(error.to_string()),
    };
    let yaml = match serde_saphyr::from_bytes_multiple::<Value, Vec<_>>(text) {
        Ok(documents) => Verdict::Structured(documents.iter().any(is_structured)),
        Err(error) => Verdict::Error(error.without_snippet().to_string()),
    };
    Syntax { json, yaml }
}

fn is_structured(value: &Value) -> bool {
    value.is_array() || value.is_object()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_a_document_a_scalar_or_an_error_with_its_line() {
        let nested = "- ".repeat(100_000);
        for (text, json, yaml) in [
            ("{\"a\": 1}", Some(true), Some(true)),
            ("a: 1\n---\n80: b", None, Some(true)),
            ("some words", None, Some(false)),
            ("a: [1", None, None),
            (&nested, None, None),
        ] {
            let syntax = parse(text.as_bytes());
            for (verdict, expected) in [(syntax.json, json), (syntax.yaml, yaml)] {
                match verdict {
                    Verdict::Structured(is) => assert_eq!(Some(is), expected, "{text:.20}"),
                    Verdict::Error(why) => {
                        assert!(expected.is_none() && why.contains("line"), "{text:.20}: {why}");
                    }
                }
            }
        }
    }
}
