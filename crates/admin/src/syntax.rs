//! `/status/syntax`: whether a text is JSON or YAML, so that the web UI needs no parser of its own.

use std::sync::Arc;

use axum::Router;
use axum::routing::post;
use serde::Serialize;
use serde_json::Value;
use tokio::sync::Mutex;

use remora_lifecycle::run_blocking;
use remora_model::{check_json_tree, limits};

use super::error::{ApiError, Result};
use super::json::Json;
use super::parts::AdminParts;
use super::request_body::RequestBody;

/// The route needs no permission, so all its callers share one thread, and the memory of one parse.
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

/// Only the web UI calls the route, so an agent without one does not have it.
pub(super) fn routes(has_ui: bool) -> Router<Arc<AdminParts>> {
    if has_ui { Router::new().route("/status/syntax", post(check)) } else { Router::new() }
}

async fn check(RequestBody(text): RequestBody) -> Result<Json<Syntax>> {
    let turn = TURN.lock().await;
    let parsed = run_blocking(move || {
        // The thread goes on if the client disconnects.
        let _turn = turn;
        parse(&text)
    });
    parsed.await.map(Json).map_err(|error| ApiError::Failed(error.to_string()))
}

fn parse(text: &[u8]) -> Syntax {
    Syntax { json: parse_json(text), yaml: parse_yaml(text) }
}

fn parse_json(text: &[u8]) -> Verdict {
    if let Err(error) = check_json_tree(text) {
        return Verdict::Error(error.to_string());
    }
    match serde_json::from_slice(text) {
        Ok(value) => Verdict::Structured(is_structured(&value)),
        Err(error) => Verdict::Error(error.to_string()),
    }
}

fn parse_yaml(text: &[u8]) -> Verdict {
    // The parser also counts the nodes and scalars that an alias repeats.
    let budget = serde_saphyr::budget! {
        max_nodes: limits::YAML_NODES,
        max_total_scalar_bytes: limits::HTTP_BODY,
        max_recorded_anchor_events: limits::YAML_ANCHOR_EVENTS,
        max_recorded_anchor_bytes: limits::HTTP_BODY,
    };
    let options = serde_saphyr::options! {
        budget: budget,
        // Each level of nested merges would copy all entries, outside the budget.
        merge_keys: serde_saphyr::MergeKeyPolicy::AsOrdinary,
        with_snippet: false,
    };
    match serde_saphyr::from_bytes_multiple_with_options::<Value, Vec<_>>(text, options) {
        Ok(documents) => Verdict::Structured(documents.iter().any(is_structured)),
        Err(error) => Verdict::Error(error.to_string()),
    }
}

fn is_structured(value: &Value) -> bool {
    value.is_array() || value.is_object()
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use tower::ServiceExt as _;

    use super::*;
    use crate::tests::{pages_of, solo};

    #[test]
    fn a_text_is_a_document_a_scalar_or_an_error_with_its_line() {
        let nested = "- ".repeat(100_000);
        for (text, json, yaml) in [
            ("{\"a\": 1}", Some(true), Some(true)),
            ("a: 1\n---\n80: b", None, Some(true)),
            // A merge would fail for a scalar.
            ("<<: 1", None, Some(true)),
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

    #[test]
    fn a_valid_text_that_expands_too_much_is_an_error() {
        let list = |item: &str, count: usize| format!("[{}0]", item.repeat(count));
        for item in ["{},{},", r#"{"a":0},"#, "0,0,0,0,0,"] {
            assert_eq!(parse_json(list(item, 1000).as_bytes()), Verdict::Structured(true));
            assert!(
                matches!(parse_json(list(item, 60_000).as_bytes()), Verdict::Error(_)),
                "{item}"
            );
        }
        for (count, fits) in [(100, true), (20_000, false)] {
            let items = list("0,", count);
            let escaped = format!("\"\\n{}\"", "x".repeat(count * 50));
            for text in [
                format!("[{items}, {items}]"),
                format!("&a [&b [{items}]]"),
                format!("[&a {items}, *a]"),
                format!("[&a {escaped}, *a, *a]"),
                format!("&a [&b [&c [{escaped}]]]"),
            ] {
                assert_eq!(
                    parse_yaml(text.as_bytes()) == Verdict::Structured(true),
                    fits,
                    "{text:.20}"
                );
            }
        }
    }

    #[test]
    fn the_route_exists_only_with_the_web_ui() {
        assert!(routes(true).has_routes());
        assert!(!routes(false).has_routes());
    }

    #[tokio::test(start_paused = true)]
    async fn the_routes_without_a_permission_limit_their_bodies() {
        let (pages, _context) = pages_of(solo());
        for path in ["/status/syntax", "/status/caller"] {
            for (body, expected) in [
                ("{},".repeat(limits::JSON_OBJECTS + 1), "more than 65536 objects"),
                (" ".repeat(limits::HTTP_BODY + 1), "at most 2097152"),
            ] {
                let request = http::Request::post(path).body(Body::from(body)).unwrap();
                let response = pages.clone().oneshot(request).await.unwrap();
                let text = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
                assert!(String::from_utf8_lossy(&text).contains(expected), "{path}: {text:?}");
            }
        }
    }
}
