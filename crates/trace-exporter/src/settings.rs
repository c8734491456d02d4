//! The settings of the trace export: the config, then the environment variables of OpenTelemetry's
//! specification, then defaults. Pure.

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::time::Duration;

use http::{HeaderName, HeaderValue};
use opentelemetry_sdk::trace::Sampler;

use remora_config::{TRACES_PATH, TracesConfig, parse_collector_url};
use remora_model::limits;
use remora_tls::ClientFiles;

use super::variables::{Variable, Variables, percent_decode};

/// The specification's default collector.
const DEFAULT_ENDPOINT: &str = "http://localhost:4318/v1/traces";
const DEFAULT_TIMEOUT_MS: u32 = 5000;
const DEFAULT_DELAY_MS: u32 = 5000;
const DEFAULT_BATCH_SIZE: u32 = 512;
const DEFAULT_ATTRIBUTES: u32 = 128;
const ANY: std::ops::RangeInclusive<u32> = 0..=u32::MAX;

/// Everything that the export of spans depends on.
#[derive(Debug)]
pub(super) struct Settings {
    /// The URL to which spans are sent, with its path.
    pub endpoint: String,
    /// The values are percent-encoded, as the exporter expects them.
    pub headers: HashMap<String, String>,
    pub gzip: bool,
    /// How long the export of one batch may take.
    pub timeout: Duration,
    pub tls: ClientFiles,
    pub resource: BTreeMap<String, String>,
    pub sampler: Sampler,
    pub batches: Batches,
    pub max_attributes: u32,
    /// The characters to which the value of a span's attribute is truncated.
    pub max_value_length: Option<usize>,
}

#[derive(Debug)]
pub(super) struct Batches {
    pub delay: Duration,
    pub size: usize,
    pub queue_size: usize,
}

/// Returns the settings, or none if tracing is off, and the warnings for the log.
pub(super) fn resolve(
    config: &TracesConfig,
    mut variables: Variables,
) -> (Option<Settings>, Vec<String>) {
    let endpoint = match endpoint(config, &mut variables) {
        Ok(endpoint) => endpoint,
        Err(why) => return (None, variables.finish(&format!("ignored because {why}"))),
    };
    let (max_attributes, max_value_length) = span_limits(&mut variables);
    check_propagators(&mut variables);
    let settings = Settings {
        endpoint,
        headers: headers(&mut variables),
        gzip: gzip(&mut variables),
        timeout: timeout(&mut variables),
        tls: tls(&mut variables),
        resource: resource(&config.node, &mut variables),
        sampler: sampler(config.sample_ratio, &mut variables),
        batches: batches(&mut variables),
        max_attributes,
        max_value_length,
    };
    (Some(settings), variables.finish("not supported"))
}

/// Returns the collector's URL, or why tracing is off.
fn endpoint(config: &TracesConfig, variables: &mut Variables) -> Result<String, &'static str> {
    if let Some(disabled) = variables.take("OTEL_SDK_DISABLED") {
        match disabled.value.to_ascii_lowercase().as_str() {
            "true" => return Err("OTEL_SDK_DISABLED turns tracing off"),
            "false" => {}
            _ => variables.ignore(&disabled, "expected true or false"),
        }
    }
    let exporter = variables.take("OTEL_TRACES_EXPORTER");
    if let Some(exporter) = &exporter {
        if exporter.value.eq_ignore_ascii_case("none") {
            return Err("OTEL_TRACES_EXPORTER turns tracing off");
        }
        if items(exporter).any(|item| item != "otlp") {
            variables.warn(format!("{}: only otlp and none are supported", exporter.name));
        }
    }
    let protocol = variables.take_otlp("PROTOCOL");
    let protocol = protocol.filter(|one| !one.value.eq_ignore_ascii_case("http/protobuf"));
    if let Some(protocol) = &protocol {
        variables.warn(format!("{}: only http/protobuf is supported", protocol.name));
    }
    let url = variables.take_otlp("ENDPOINT");
    if let Some(endpoint) = &config.endpoint {
        if let Some(url) = &url {
            variables.ignore(url, "the config sets traces.endpoint");
        }
        return Ok(endpoint.clone());
    }
    if url.is_none() && exporter.is_none() {
        return Err("tracing is off without traces.endpoint or OTEL_EXPORTER_OTLP_ENDPOINT");
    }
    // The collector of `http/json` also accepts protobuf, but that of gRPC has another port.
    let is_grpc = protocol.is_some_and(|protocol| protocol.value.eq_ignore_ascii_case("grpc"));
    if is_grpc || exporter.is_some_and(|exporter| items(&exporter).all(|item| item != "otlp")) {
        variables.warn("tracing is off: set traces.endpoint to a collector's HTTP port".to_owned());
        return Err("tracing is off");
    }
    let Some(url) = url else { return Ok(DEFAULT_ENDPOINT.to_owned()) };
    if let Err(why) = parse_collector_url(&url.value) {
        variables.warn(format!("tracing is off: {} {why}", url.name));
        return Err("tracing is off");
    }
    if url.name.contains("_TRACES_") {
        return Ok(url.value);
    }
    Ok(format!("{}{TRACES_PATH}", url.value.trim_end_matches('/')))
}

/// Returns the items of a comma-separated list, in lower case.
fn items(variable: &Variable) -> impl Iterator<Item = String> {
    variable.value.split(',').map(|item| item.trim().to_ascii_lowercase())
}

fn check_propagators(variables: &mut Variables) {
    let Some(propagators) = variables.take("OTEL_PROPAGATORS") else { return };
    if items(&propagators).any(|item| item != "tracecontext") {
        let name = propagators.name;
        variables.warn(format!("{name}: only tracecontext is supported, and it is always used"));
    }
}

/// Returns the maximum number of a span's attributes, and the maximum length of their values.
fn span_limits(variables: &mut Variables) -> (u32, Option<usize>) {
    // The agent's spans have no events or links, so they keep within any of these limits.
    for limit in ["SPAN_EVENT", "SPAN_LINK", "EVENT_ATTRIBUTE", "LINK_ATTRIBUTE"] {
        variables.take_number(&format!("OTEL_{limit}_COUNT_LIMIT"), ANY);
    }
    let mut take = |limit: &str| {
        let general = variables.take_number(&format!("OTEL_ATTRIBUTE_{limit}_LIMIT"), ANY);
        variables.take_number(&format!("OTEL_SPAN_ATTRIBUTE_{limit}_LIMIT"), ANY).or(general)
    };
    let count = take("COUNT").unwrap_or(DEFAULT_ATTRIBUTES);
    (count, take("VALUE_LENGTH").map(|length| length as usize))
}

fn headers(variables: &mut Variables) -> HashMap<String, String> {
    let Some(variable) = variables.take_otlp("HEADERS") else { return HashMap::new() };
    let name = variable.name.clone();
    let (valid, invalid): (Vec<_>, Vec<_>) =
        variables.pairs(Some(variable)).into_iter().partition(|(key, value)| {
            key.parse::<HeaderName>().is_ok_and(|name| !describes_body(&name))
                && percent_decode(value).parse::<HeaderValue>().is_ok()
        });
    if !invalid.is_empty() {
        variables.warn(format!("{name}: invalid headers, and those about the body, are ignored"));
    }
    valid.into_iter().collect()
}

/// Returns whether the exporter has to set the header itself.
fn describes_body(name: &HeaderName) -> bool {
    name.as_str().starts_with("content-") || name == "transfer-encoding"
}

fn gzip(variables: &mut Variables) -> bool {
    let Some(compression) = variables.take_otlp("COMPRESSION") else { return false };
    let gzip = compression.value.eq_ignore_ascii_case("gzip");
    if !gzip && !compression.value.eq_ignore_ascii_case("none") {
        variables.ignore(&compression, "only gzip and none are supported");
    }
    gzip
}

/// Returns the shorter of the exporter's and the processor's timeout. 0 means no limit.
fn timeout(variables: &mut Variables) -> Duration {
    let exporter = variables.take_otlp("TIMEOUT");
    let exporter = variables.number(exporter, ANY);
    let processor = variables.take_number("OTEL_BSP_EXPORT_TIMEOUT", ANY);
    let timeouts = exporter.into_iter().chain(processor);
    let shortest = timeouts.map(|ms| if ms == 0 { u32::MAX } else { ms }).min();
    Duration::from_millis(shortest.unwrap_or(DEFAULT_TIMEOUT_MS).into())
}

fn tls(variables: &mut Variables) -> ClientFiles {
    let file = |variable: Variable| (variable.name, PathBuf::from(variable.value));
    let ca = variables.take_otlp("CERTIFICATE").map(file);
    let certificate = variables.take_otlp("CLIENT_CERTIFICATE");
    let pair = match (certificate, variables.take_otlp("CLIENT_KEY")) {
        (Some(certificate), Some(key)) => Some([file(certificate), file(key)]),
        (Some(alone), None) | (None, Some(alone)) => {
            variables.ignore(&alone, "a client needs both a certificate and a key");
            None
        }
        (None, None) => None,
    };
    ClientFiles { ca, pair, skip_verify: false }
}

fn resource(node: &str, variables: &mut Variables) -> BTreeMap<String, String> {
    let defaults = [
        ("service.name", "remora"),
        ("service.version", env!("CARGO_PKG_VERSION")),
        ("service.instance.id", node),
        ("host.name", node),
    ];
    let mut resource =
        BTreeMap::from(defaults.map(|(key, value)| (key.to_owned(), value.to_owned())));
    let attributes = variables.take("OTEL_RESOURCE_ATTRIBUTES");
    for (key, value) in variables.pairs(attributes) {
        resource.insert(percent_decode(&key), percent_decode(&value));
    }
    if let Some(service) = variables.take("OTEL_SERVICE_NAME") {
        resource.insert("service.name".to_owned(), service.value);
    }
    resource
}

fn sampler(configured_ratio: Option<f64>, variables: &mut Variables) -> Sampler {
    let parent_based = |root| Sampler::ParentBased(Box::new(root));
    let sampler = variables.take("OTEL_TRACES_SAMPLER");
    let argument = variables.take("OTEL_TRACES_SAMPLER_ARG");
    if let Some(ratio) = configured_ratio {
        for variable in sampler.iter().chain(&argument) {
            variables.ignore(variable, "the config sets traces.sample_ratio");
        }
        return parent_based(Sampler::TraceIdRatioBased(ratio));
    }
    let name = sampler.as_ref().map(|sampler| sampler.value.to_ascii_lowercase());
    let name = name.as_deref().unwrap_or("parentbased_always_on");
    let mut ratio = 1.0;
    if let Some(argument) = argument {
        match argument.value.parse::<f64>() {
            _ if !name.ends_with("traceidratio") => {
                variables.ignore(&argument, "the sampler has no ratio");
            }
            Ok(parsed) if (0.0..=1.0).contains(&parsed) => ratio = parsed,
            _ => variables.ignore(&argument, "expected a number from 0 to 1"),
        }
    }
    match name {
        "always_on" => Sampler::AlwaysOn,
        "always_off" => Sampler::AlwaysOff,
        "traceidratio" => Sampler::TraceIdRatioBased(ratio),
        "parentbased_always_on" => parent_based(Sampler::AlwaysOn),
        "parentbased_always_off" => parent_based(Sampler::AlwaysOff),
        "parentbased_traceidratio" => parent_based(Sampler::TraceIdRatioBased(ratio)),
        _ => {
            variables
                .warn("OTEL_TRACES_SAMPLER is ignored: the sampler is not supported".to_owned());
            parent_based(Sampler::AlwaysOn)
        }
    }
}

fn batches(variables: &mut Variables) -> Batches {
    // A delay of 0 would keep the exporter's thread spinning.
    let delay = variables.take_number("OTEL_BSP_SCHEDULE_DELAY", 1..=u32::MAX);
    let size = variables.take_number("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", 1..=limits::SPANS_MAX);
    let queue_size = variables.take_number("OTEL_BSP_MAX_QUEUE_SIZE", 1..=limits::SPANS_MAX);
    Batches {
        delay: Duration::from_millis(delay.unwrap_or(DEFAULT_DELAY_MS).into()),
        size: size.unwrap_or(DEFAULT_BATCH_SIZE) as usize,
        queue_size: queue_size.map_or(limits::SPANS, |size| size as usize),
    }
}
