//! The `traces` section of the config.

use http::Uri;
use http::uri::Scheme;
use serde::{Deserialize, Deserializer, de};

use crate::agent::trace_exporter::TracesConfig;

/// The standard path for traces in OTLP over HTTP.
const PATH: &str = "/v1/traces";

/// The `traces` section.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TracesSection {
    endpoint: Endpoint,
    sample_ratio: Option<Ratio>,
}

impl TracesSection {
    pub(super) fn config(self, node: String) -> TracesConfig {
        let sample_ratio = self.sample_ratio.map_or(1.0, |ratio| ratio.0);
        TracesConfig { endpoint: self.endpoint.0, sample_ratio, node }
    }
}

/// The URL of a collector. A URL without a path gets the standard path.
#[derive(Debug, Clone, PartialEq)]
struct Endpoint(String);

impl<'de> Deserialize<'de> for Endpoint {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        let url = text
            .parse::<Uri>()
            .ok()
            .filter(|url| [Some(&Scheme::HTTP), Some(&Scheme::HTTPS)].contains(&url.scheme()));
        let Some(url) = url else {
            let why = "is no URL of a collector: write it like http://127.0.0.1:4318";
            return Err(de::Error::custom(format!("{text:?} {why}")));
        };
        // The log shows the URL.
        if url.authority().is_some_and(|host| host.as_str().contains('@')) {
            let why = "has a password: send one by OTEL_EXPORTER_OTLP_HEADERS in the environment";
            return Err(de::Error::custom(why));
        }
        let root = text.trim_end_matches('/');
        Ok(Endpoint(if url.path() == "/" { format!("{root}{PATH}") } else { text }))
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

#[cfg(test)]
mod tests {
    use std::path::Path;

    use crate::agent::config::parse;

    fn read(traces: &str) -> Result<(String, f64), String> {
        let text = format!("traces: {{ {traces} }}\n");
        let file = parse(Path::new("c.yaml"), &text).map_err(|error| error.to_string())?;
        let config = file.traces.unwrap().config(String::new());
        Ok((config.endpoint, config.sample_ratio))
    }

    #[test]
    fn a_collector_has_the_usual_path_unless_the_url_has_one() {
        for (written, endpoint) in [
            ("http://otel:4318", "http://otel:4318/v1/traces"),
            ("https://otel.example.com/", "https://otel.example.com/v1/traces"),
            ("http://[::1]:4318/otlp/traces", "http://[::1]:4318/otlp/traces"),
        ] {
            assert_eq!(read(&format!("endpoint: '{written}'")), Ok((endpoint.to_owned(), 1.0)));
        }
        let some = read("endpoint: 'http://otel:4318', sample_ratio: 0.25");
        assert_eq!(some.unwrap().1, 0.25);
    }

    #[test]
    fn errors_name_their_key() {
        for (traces, expected) in [
            ("endpoint: 'otel:4318'", "traces.endpoint: \"otel:4318\" is no URL of a collector"),
            ("endpoint: 'grpc://otel:4317'", "traces.endpoint: \"grpc://otel:4317\" is no URL"),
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
