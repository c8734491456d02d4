//! What outgoing requests share, such as the defaults of every `reqwest` client.

use http::{HeaderMap, HeaderValue};
use reqwest::ClientBuilder;
use reqwest::redirect::Policy;
use rustls::ClientConfig;

use remora_text::errors::find_cause;

use crate::origin_check::FROM_CHECK;

/// Kubernetes serves its keys only as the second type, and answers 406 without it.
pub const ACCEPT_JSON: &str = "application/json, application/jwk-set+json";

/// Returns a builder whose client connects directly, and follows no redirect unless the caller sets
/// a policy. A redirect or a proxy would carry a token to another host.
pub fn client_builder(tls: ClientConfig) -> ClientBuilder {
    proxied_client_builder(tls).no_proxy()
}

/// Like [`client_builder`], but uses the proxy in `HTTPS_PROXY` or `HTTP_PROXY`.
pub fn proxied_client_builder(tls: ClientConfig) -> ClientBuilder {
    ClientBuilder::new().tls_backend_preconfigured(tls).redirect(Policy::none())
}

/// Marks a request to this agent's own API as [`crate::FromCheck`].
pub fn mark_from_check(headers: &mut HeaderMap) {
    headers.insert(&FROM_CHECK, HeaderValue::from_static("1"));
}

/// Returns whether a request failed because the response is not HTTP, such as a TLS alert.
pub fn is_not_http(error: &(dyn std::error::Error + 'static)) -> bool {
    find_cause(error).is_some_and(hyper::Error::is_parse)
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::response::Redirect;
    use axum::routing::get;
    use tokio::net::TcpListener;

    use remora_tls::{Trust, client_tls};

    use super::*;

    #[tokio::test]
    async fn a_redirect_is_followed_only_on_request() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/old", listener.local_addr().unwrap());
        let routes: Router = Router::new()
            .route("/old", get(|| async { Redirect::temporary("/new") }))
            .route("/new", get(|| async { "moved" }));
        tokio::spawn(axum::serve(listener, routes).into_future());
        let tls = client_tls(Trust::Anything).unwrap();
        for (name, builder, expected) in [
            ("direct", client_builder(tls.clone()), 307),
            // The request must not reach a proxy of the machine that runs the test.
            ("proxied", proxied_client_builder(tls.clone()).no_proxy(), 307),
            ("with a policy", client_builder(tls).redirect(Policy::default()), 200),
        ] {
            let response = builder.build().unwrap().get(&url).send().await.unwrap();
            assert_eq!(response.status().as_u16(), expected, "{name}");
        }
    }
}
