//! `/ui/`: the web UI for operators. It reads and changes everything through the public API.
//!
//! A browser cannot hold 100,000 keys, or tell a filtered list from a short one. So the agent
//! searches, sorts and pages (`/status/keys`, `/status/catalog/`), and reports the caller's rights
//! (`/status/caller`). That leaves no need for a framework: each page is a function of responses,
//! which is rendered again and patched into the document.

use std::io::Write as _;
use std::sync::LazyLock;

use axum::Router;
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::routing::get;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::HeaderMap;
use http::header::{
    ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_SECURITY_POLICY, CONTENT_TYPE,
    REFERRER_POLICY, VARY, X_CONTENT_TYPE_OPTIONS,
};

use remora_http::HttpMetrics;

/// The content security policy: no resources of other origins, no inline code, and no framing.
const SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    connect-src 'self'; img-src 'self' data:; base-uri 'none'; form-action 'none'; \
    frame-ancestors 'none'";

const HTML: &str = "text/html; charset=utf-8";
const STYLE: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// A static file of the web UI.
struct Asset {
    /// Its path below `/ui/`.
    name: &'static str,
    kind: &'static str,
    text: &'static str,
}

macro_rules! assets {
    ($($name:literal $kind:ident)*) => {
        [$(Asset { name: $name, kind: $kind, text: include_str!(concat!("ui/assets/", $name)) }),*]
    };
}

static ASSETS: &[Asset] = &assets! {
    // The frame
    "index.html" HTML
    "style.css" STYLE
    "app.js" SCRIPT
    "api.js" SCRIPT
    "diagnosis.js" SCRIPT
    "dialog.js" SCRIPT
    "dom.js" SCRIPT
    "format.js" SCRIPT
    "login.js" SCRIPT
    "permissions.js" SCRIPT
    "route.js" SCRIPT
    "shell.js" SCRIPT
    "table.js" SCRIPT
    "token.js" SCRIPT
    "widgets.js" SCRIPT
    // Overview and upstreams
    "traffic.css" STYLE
    "charts.js" SCRIPT
    "overview.js" SCRIPT
    "upstream-map.js" SCRIPT
    "upstreams.js" SCRIPT
    // Traffic and files of all agents
    "call-map.js" SCRIPT
    "calls.js" SCRIPT
    "graph.js" SCRIPT
    "rollout.js" SCRIPT
    "survey.js" SCRIPT
    // Services and nodes
    "catalog.css" STYLE
    "services.js" SCRIPT
    "service.js" SCRIPT
    "nodes.js" SCRIPT
    "node.js" SCRIPT
    "catalog.js" SCRIPT
    "catalog-actions.js" SCRIPT
    "instances.js" SCRIPT
    "node-actions.js" SCRIPT
    // Keys and locks
    "keys.css" STYLE
    "keys.js" SCRIPT
    "key.js" SCRIPT
    "key-actions.js" SCRIPT
    "key-bytes.js" SCRIPT
    "key-file.js" SCRIPT
    "key-history.js" SCRIPT
    "key-store.js" SCRIPT
    "key-syntax.js" SCRIPT
    "key-text.js" SCRIPT
    "key-transfer.js" SCRIPT
    "locks.js" SCRIPT
    // Access, files and log
    "access.css" STYLE
    "access.js" SCRIPT
    "access-dialogs.js" SCRIPT
    "access-rules.js" SCRIPT
    "access-store.js" SCRIPT
    "files.js" SCRIPT
    "log.js" SCRIPT
};

/// The files as gzip, in their order. The first request compresses them.
static COMPRESSED: LazyLock<Vec<Bytes>> =
    LazyLock::new(|| ASSETS.iter().map(|asset| gzip(asset.text)).collect());

/// Returns the web UI as a router without a fallback.
pub fn router(requests: &HttpMetrics) -> Router {
    let counted = |requests: &HttpMetrics, response: Response| {
        requests.count("web", response.status());
        response
    };
    let mut router = Router::new();
    for (at, asset) in ASSETS.iter().enumerate() {
        let requests = requests.clone();
        let file = get(async move |headers: HeaderMap| counted(&requests, file(at, &headers)));
        let path = if asset.name == "index.html" { "" } else { asset.name };
        router = router.route(&format!("/ui/{path}"), file);
    }
    let requests = requests.clone();
    let index = get(async move || counted(&requests, Redirect::temporary("/ui/").into_response()));
    router.route("/ui", index)
}

fn file(at: usize, headers: &HeaderMap) -> Response {
    let Some(asset) = ASSETS.get(at) else { return Response::default() };
    let accepted = headers.get(ACCEPT_ENCODING).and_then(|value| value.to_str().ok());
    let compressed = COMPRESSED.get(at).filter(|_| accepted.is_some_and(|c| c.contains("gzip")));
    let headers = [
        (CONTENT_TYPE, asset.kind),
        (CONTENT_SECURITY_POLICY, SECURITY_POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
        // The agent may be upgraded, so browsers must revalidate the files.
        (CACHE_CONTROL, "no-cache"),
        (VARY, "accept-encoding"),
    ];
    match compressed {
        Some(body) => (headers, [(CONTENT_ENCODING, "gzip")], body.clone()).into_response(),
        None => (headers, asset.text).into_response(),
    }
}

fn gzip(text: &str) -> Bytes {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    // Writing to memory does not fail.
    let _ = encoder.write_all(text.as_bytes());
    encoder.finish().unwrap_or_default().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_file_is_served() {
        let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/src/ui/assets");
        for file in std::fs::read_dir(directory).unwrap() {
            let name = file.unwrap().file_name();
            assert!(ASSETS.iter().any(|asset| name == asset.name), "{name:?}");
        }
    }
}
