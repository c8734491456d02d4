//! The `traces` section of the config.

use http::Uri;
use http::uri::Scheme;
use serde::{Deserialize, Deserializer, de};

/// The `traces` section.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TracesSection {
    endpoint: Endpoint,
    sample_ratio: Option<Ratio>,
}

/// Returns the config of the trace export. Without the section, the environment may turn it on.
pub(super) fn traces(section: Option<TracesSection>, node: String) -> TracesConfig {
    let sample_ratio = section.as_ref().and_then(|section| section.sample_ratio);
    let endpoint = section.map(|section| section.endpoint.0);
    TracesConfig { endpoint, sample_ratio: sample_ratio.map(|ratio| ratio.0), node }
}

/// The URL of a collector. A URL without a path gets the standard path.
#[derive(Debug, Clone, PartialEq)]
struct Endpoint(String);

impl<'de> Deserialize<'de> for Endpoint {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        let url = parse_collector_url(&text).map_err(|why| {
            let may_have_password = text.contains('@');
            let why = if may_have_password { why.to_owned() } else { format!("{text:?} {why}") };
            de::Error::custom(why)
        })?;
        let root = text.trim_end_matches('/');
        Ok(Endpoint(if url.path() == "/" { format!("{root}{TRACES_PATH}") } else { text }))
    }
}

/// A number from 0 to 1.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Ratio(f64);

impl<'de> Deserialize<'de> for Ratio {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let ratio = f64::deserialize(from)?;
        if !(0.0..=1.0).contains(&ratio) {
            return Err(de::Error::custom(format!("{ratio}: from 0 to 1 is allowed")));
        }
        Ok(Ratio(ratio))
    }
}

/// The standard path for traces in OTLP over HTTP.
pub const TRACES_PATH: &str = "/v1/traces";

/// The config of the trace export. The environment supplies what it does not set.
#[derive(Debug, Clone, PartialEq)]
pub struct TracesConfig {
    /// The URL to which spans are sent, with its path.
    pub endpoint: Option<String>,
    /// The fraction of the traces that begin on this agent and are sampled, from 0 to 1.
    pub sample_ratio: Option<f64>,
    /// The name of this agent.
    pub node: String,
}

/// Parses the URL of a collector. The error is the rest of a sentence about the URL.
pub fn parse_collector_url(text: &str) -> Result<Uri, &'static str> {
    let url = text
        .parse::<Uri>()
        .ok()
        .filter(|url| [Some(&Scheme::HTTP), Some(&Scheme::HTTPS)].contains(&url.scheme()))
        .ok_or("is not a collector's URL: write it like http://127.0.0.1:4318")?;
    // The log shows the URL.
    if url.authority().is_some_and(|host| host.as_str().contains('@')) {
        return Err("has a password: send one by OTEL_EXPORTER_OTLP_HEADERS in the environment");
    }
    Ok(url)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use crate::load::parse;

    fn read(traces: &str) -> Result<(String, Option<f64>), String> {
        let text = format!("traces: {{ {traces} }}\n");
        let file = parse(Path::new("c.yaml"), &text).map_err(|error| error.to_string())?;
        let config = super::traces(file.traces, String::new());
        Ok((config.endpoint.unwrap(), config.sample_ratio))
    }

    #[test]
    fn a_collector_has_the_usual_path_unless_the_url_has_one() {
        for (written, endpoint) in [
            ("http://otel:4318", "http://otel:4318/v1/traces"),
            ("https://otel.example.com/", "https://otel.example.com/v1/traces"),
            ("http://[::1]:4318/otlp/traces", "http://[::1]:4318/otlp/traces"),
        ] {
            assert_eq!(read(&format!("endpoint: '{written}'")), Ok((endpoint.to_owned(), None)));
        }
        let some = read("endpoint: 'http://otel:4318', sample_ratio: 0.25");
        assert_eq!(some.unwrap().1, Some(0.25));
    }

    #[test]
    fn errors_name_their_key() {
        for (traces, expected) in [
            ("endpoint: 'otel:4318'", "traces.endpoint: \"otel:4318\" is not a collector's URL"),
            ("endpoint: 'grpc://otel:4317'", "traces.endpoint: \"grpc://otel:4317\" is not a"),
            ("endpoint: 'http://u:secret@otel:4318'", "traces.endpoint: has a password"),
            ("endpoint: 'http://a', sample_ratio: 10", "traces.sample_ratio: 10: from 0 to 1"),
            ("endpoint: 'http://a', sample_ratio: .nan", "traces.sample_ratio: NaN: from 0 to 1"),
            ("sample_ratio: 1", "traces: `endpoint` is missing"),
        ] {
            let error = read(traces).expect_err(traces);
            assert!(error.contains(expected) && !error.contains("secret"), "{traces}: {error}");
        }
    }
}
