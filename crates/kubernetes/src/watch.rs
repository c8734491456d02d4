//! Lists and watches the labelled EndpointSlices of a namespace.

use std::collections::BTreeMap;
use std::time::Duration;

use http::{Method, StatusCode};
use reqwest::Response;
use serde::Deserialize;
use serde_json::Value;
use tokio::time::sleep;

use remora_lifecycle::Backoff;
use remora_model::limits::KUBERNETES_RESPONSE;
use remora_model::{check_json_size, check_json_tree};

use super::endpoint_slice::{EndpointSlice, Instances, Metadata, SERVICE_LABEL, instances};
use super::{
    ALL_NAMESPACES, ApiServer, ApiServerError, REQUEST_TIMEOUT, Result, append_chunk, read_body,
};

/// This many slices with the maximum of 1,000 endpoints are within the limits of a JSON body.
const PAGE_SIZE: &str = "8";
/// The API server ends a watch after this time, so one that reaches `REQUEST_TIMEOUT` is broken.
const WATCH_SECONDS: &str = "25";

#[derive(Deserialize)]
struct Page {
    metadata: Metadata,
    /// Null if there are none. A response without the field is not a list.
    #[serde(deserialize_with = "Option::deserialize")]
    items: Option<Vec<EndpointSlice>>,
}

#[derive(Deserialize)]
#[serde(tag = "type", content = "object", rename_all = "UPPERCASE")]
enum Event {
    Added(EndpointSlice),
    Modified(EndpointSlice),
    Deleted(EndpointSlice),
    Bookmark(EndpointSlice),
    Error(Value),
}

/// All slices at one resource version, by name.
#[derive(Default)]
struct Slices {
    version: String,
    by_name: BTreeMap<String, EndpointSlice>,
}

impl Slices {
    /// Adds a page of a list. Returns the token of the next page, which is empty after the last.
    fn add_page(&mut self, body: &[u8]) -> Result<String> {
        check_json_size(body)?;
        let Page { metadata, items } = serde_json::from_slice(body)?;
        self.by_name.extend(items.into_iter().flatten().map(|it| (it.key(), it)));
        self.version = metadata.resource_version;
        self.limit_size()?;
        Ok(metadata.r#continue)
    }

    /// Applies complete lines of a watch.
    fn apply_lines(&mut self, lines: &[u8]) -> Result<()> {
        for line in lines.split(|byte| *byte == b'\n') {
            check_json_tree(line)?;
            for event in serde_json::Deserializer::from_slice(line).into_iter() {
                self.apply(event?)?;
            }
        }
        self.limit_size()
    }

    /// Discards the largest slices until the others fit.
    fn limit_size(&mut self) -> Result<()> {
        while self.by_name.values().map(EndpointSlice::expanded_size).sum::<usize>()
            > KUBERNETES_RESPONSE
        {
            let largest = self.by_name.values_mut().max_by_key(|slice| slice.expanded_size());
            if !largest.is_some_and(EndpointSlice::discard) {
                return Err(ApiServerError::TooManyEndpoints(KUBERNETES_RESPONSE));
            }
        }
        Ok(())
    }

    fn problem(&self) -> Option<String> {
        self.by_name.values().find_map(EndpointSlice::problem)
    }

    fn apply(&mut self, event: Event) -> Result<()> {
        match event {
            Event::Added(slice) | Event::Modified(slice) => {
                self.version.clone_from(&slice.metadata.resource_version);
                self.by_name.insert(slice.key(), slice);
            }
            Event::Deleted(slice) => {
                self.by_name.remove(&slice.key());
                self.version = slice.metadata.resource_version;
            }
            Event::Bookmark(slice) => self.version = slice.metadata.resource_version,
            Event::Error(status) => {
                let code = status.get("code").and_then(|code| code.to_string().parse().ok());
                let code = code.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
                return Err(ApiServerError::rejected(code, &status.to_string()));
            }
        }
        Ok(())
    }
}

/// Follows the labelled Services of a namespace.
pub struct SliceWatch<'a> {
    pub api_server: &'a ApiServer,
    pub namespace: &'a str,
}

impl SliceWatch<'_> {
    /// Reports all instances and the first unusable slice after each change, and each failure. Never
    /// reports a partial list, and never returns.
    pub async fn run(&self, report: impl Fn(Result<(Instances, Option<String>)>)) {
        let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
        let publish = |slices: &Slices| {
            report(Ok((instances(self.namespace, slices.by_name.values()), slices.problem())))
        };
        let mut last = None;
        loop {
            let next = match last.take() {
                Some(slices) => self.watch(slices, &publish).await.inspect(|_| backoff.reset()),
                None => self.list().await.inspect(publish),
            };
            match next {
                Ok(slices) => last = Some(slices),
                // The version was compacted, which is routine.
                Err(ApiServerError::Rejected(StatusCode::GONE, _)) => {}
                Err(error) => report(Err(error)),
            }
            sleep(if last.is_some() { Duration::from_millis(100) } else { backoff.next_delay() })
                .await;
        }
    }

    async fn list(&self) -> Result<Slices> {
        let mut slices = Slices::default();
        let mut next = String::new();
        loop {
            let mut response = self.get(&[("limit", PAGE_SIZE), ("continue", &next)]).await?;
            let mut body = Vec::new();
            while append_chunk(&mut response, &mut body, KUBERNETES_RESPONSE).await? {}
            next = slices.add_page(&body)?;
            if next.is_empty() {
                return Ok(slices);
            }
        }
    }

    async fn watch(&self, mut slices: Slices, publish: impl Fn(&Slices)) -> Result<Slices> {
        let query = [
            ("watch", "true"),
            ("allowWatchBookmarks", "true"),
            ("timeoutSeconds", WATCH_SECONDS),
            ("resourceVersion", &slices.version),
        ];
        let (mut response, mut buffer) = (self.get(&query).await?, Vec::new());
        while append_chunk(&mut response, &mut buffer, KUBERNETES_RESPONSE).await? {
            let Some(end) = buffer.iter().rposition(|byte| *byte == b'\n') else { continue };
            slices.apply_lines(buffer.drain(..=end).as_slice())?;
            publish(&slices);
        }
        Ok(slices)
    }

    async fn get(&self, query: &[(&str, &str)]) -> Result<Response> {
        let path = match self.namespace {
            ALL_NAMESPACES => "/apis/discovery.k8s.io/v1/endpointslices".to_owned(),
            name => format!("/apis/discovery.k8s.io/v1/namespaces/{name}/endpointslices"),
        };
        let request = self.api_server.request(Method::GET, &path, REQUEST_TIMEOUT).await?;
        let response =
            request.query(&[("labelSelector", SERVICE_LABEL)]).query(query).send().await?;
        if response.status() == StatusCode::OK {
            return Ok(response);
        }
        let (status, body) = read_body(response).await?;
        Err(ApiServerError::rejected(status, &body))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pages_and_events_are_limited_before_they_expand() {
        let long = "x".repeat(100_000);
        for (service, port, endpoints, expected) in [
            ("web", "http", 1000, None),
            ("web", "http", 70_000, Some("objects")),
            (long.as_str(), "http", 1000, Some("is not synced")),
            ("web", long.as_str(), 1000, Some("is not synced")),
        ] {
            let slice = json!({
                "metadata": { "labels": { SERVICE_LABEL: service } },
                "ports": [{ "name": port, "port": 80 }],
                "endpoints": vec![json!({ "addresses": ["127.0.0.1"] }); endpoints],
            });
            let page = format!(r#"{{"metadata":{{}},"items":[{slice}]}}"#);
            let event = format!("{{\"type\":\"ADDED\",\"object\":{slice}}}\n");
            let (mut listed, mut watched) = (Slices::default(), Slices::default());
            let errors = [
                listed.add_page(page.as_bytes()).err(),
                watched.apply_lines(event.as_bytes()).err(),
            ];
            for (error, slices) in errors.into_iter().zip([listed, watched]) {
                let error = error.map(|error| error.to_string()).or(slices.problem());
                match expected {
                    Some(text) => assert!(error.unwrap().contains(text), "{text}"),
                    None => assert!(error.is_none(), "{error:?}"),
                }
            }
        }
    }
}
