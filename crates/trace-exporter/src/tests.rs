//! Every variable of OpenTelemetry's specification is honoured, or a warning names it.

use std::net::TcpListener;

use opentelemetry::trace::SpanKind;

use super::*;

/// Parses `NAME=value` words. Each name gets the prefix `OTEL_`, and `~` is `EXPORTER_OTLP_`.
fn variables(words: &str) -> Variables {
    Variables::new(words.split_whitespace().map(|word| {
        let (name, value) = word.split_once('=').unwrap();
        (format!("OTEL_{}", name.replace('~', "EXPORTER_OTLP_")), value.to_owned())
    }))
}

fn config(endpoint: Option<&str>, sample_ratio: Option<f64>) -> TracesConfig {
    TracesConfig { endpoint: endpoint.map(str::to_owned), sample_ratio, node: "n1".to_owned() }
}

/// Returns the settings and the warnings as texts.
fn resolve(config: &TracesConfig, words: &str) -> (String, String) {
    let (settings, warnings) = settings::resolve(config, variables(words));
    (format!("{settings:?}"), warnings.join("\n"))
}

#[test]
fn supported_variables_change_the_settings_without_a_warning() {
    let config = config(Some("http://config/v1/traces"), None);
    let (defaults, _) = resolve(&config, "");
    for (words, expected) in [
        ("SDK_DISABLED=TRUE", "None"),
        ("TRACES_EXPORTER=none", "None"),
        ("SERVICE_NAME=shop", r#""service.name": "shop""#),
        ("SERVICE_NAME=shop RESOURCE_ATTRIBUTES=service.name=a", r#""service.name": "shop""#),
        ("RESOURCE_ATTRIBUTES=a=1,host.name=b%2Cc+d=&", r#""a": "1", "host.name": "b,c+d=&""#),
        ("TRACES_SAMPLER=always_on", "sampler: AlwaysOn"),
        ("TRACES_SAMPLER=ALWAYS_OFF", "sampler: AlwaysOff"),
        ("TRACES_SAMPLER=traceidratio TRACES_SAMPLER_ARG=0.25", "r: TraceIdRatioBased(0.25)"),
        ("TRACES_SAMPLER=parentbased_always_off", "ParentBased(AlwaysOff)"),
        ("TRACES_SAMPLER=parentbased_traceidratio", "ParentBased(TraceIdRatioBased(1.0))"),
        ("BSP_SCHEDULE_DELAY=20", "delay: 20ms"),
        ("BSP_EXPORT_TIMEOUT=30 ~TIMEOUT=0", "timeout: 30ms"),
        ("BSP_MAX_QUEUE_SIZE=7", "queue_size: 7"),
        ("BSP_MAX_EXPORT_BATCH_SIZE=7", " size: 7"),
        ("ATTRIBUTE_COUNT_LIMIT=3", "max_attributes: 3"),
        ("ATTRIBUTE_COUNT_LIMIT=3 SPAN_ATTRIBUTE_COUNT_LIMIT=4", "max_attributes: 4"),
        ("ATTRIBUTE_VALUE_LENGTH_LIMIT=3", "max_value_length: Some(3)"),
        ("SPAN_ATTRIBUTE_VALUE_LENGTH_LIMIT=4", "max_value_length: Some(4)"),
        ("~HEADERS=a=1 ~TRACES_HEADERS=", r#"headers: {"a": "1"}"#),
        ("~HEADERS=a=1 ~TRACES_HEADERS=b=2", r#"headers: {"b": "2"}"#),
        ("~COMPRESSION=gzip", "gzip: true"),
        ("~COMPRESSION=none ~TRACES_COMPRESSION=gzip", "gzip: true"),
        ("~TIMEOUT=40 ~TRACES_TIMEOUT=50", "timeout: 50ms"),
        ("~CERTIFICATE=/a ~TRACES_CERTIFICATE=/b", r#"TRACES_CERTIFICATE", "/b""#),
        ("~CLIENT_CERTIFICATE=/c ~TRACES_CLIENT_KEY=/k", r#"TRACES_CLIENT_KEY", "/k""#),
    ] {
        let (settings, warnings) = resolve(&config, words);
        assert!(settings.contains(expected) && settings != defaults, "{words}: {settings}");
        assert_eq!(warnings, "", "{words}");
    }
    let same = "SDK_DISABLED=false TRACES_EXPORTER=otlp PROPAGATORS=tracecontext SERVICE_NAME= \
                ~PROTOCOL=grpc ~TRACES_PROTOCOL=http/protobuf SPAN_EVENT_COUNT_LIMIT=0 \
                SPAN_LINK_COUNT_LIMIT=0 EVENT_ATTRIBUTE_COUNT_LIMIT=0 LINK_ATTRIBUTE_COUNT_LIMIT=0";
    assert_eq!(resolve(&config, same), (defaults, String::new()));
}

#[test]
fn an_unsupported_or_overridden_variable_is_named_but_its_value_is_not() {
    let words = "SDK_DISABLED=secret TRACES_EXPORTER=zipkin PROPAGATORS=b3 LOG_LEVEL=debug \
        TRACES_SAMPLER=xray TRACES_SAMPLER_ARG=0.5 RESOURCE_ATTRIBUTES=secret CONFIG_FILE=/a \
        BSP_SCHEDULE_DELAY=0 BSP_EXPORT_TIMEOUT=1s BSP_MAX_QUEUE_SIZE=4000000000 \
        BSP_MAX_EXPORT_BATCH_SIZE=0 ATTRIBUTE_COUNT_LIMIT=-1 METRICS_EXPORTER=otlp \
        ~ENDPOINT=http://secret ~TRACES_ENDPOINT=http://secret ~PROTOCOL=grpc ~INSECURE=true \
        ~TRACES_PROTOCOL=http/json ~HEADERS=secret ~TRACES_HEADERS=a=secret%0A ~TIMEOUT=x \
        ~COMPRESSION=zstd ~CLIENT_KEY=/secret ~LOGS_ENDPOINT=http://secret";
    for ratio in [None, Some(0.75)] {
        let config = config(Some("http://config/v1/traces"), ratio);
        let (defaults, _) = resolve(&config, "");
        let overridden = ratio.map(|_| "TRACES_SAMPLER=always_off");
        for word in words.split_whitespace().chain(overridden) {
            let (settings, warnings) = resolve(&config, word);
            let name = word.split('=').next().unwrap().replace('~', "EXPORTER_OTLP_");
            assert_eq!(settings, defaults, "{word}");
            assert!(warnings.contains(&format!("OTEL_{name}")), "{word}: {warnings}");
            assert!(!warnings.contains("secret"), "{word}: {warnings}");
        }
    }
}

#[test]
fn the_environment_alone_turns_tracing_on() {
    for (words, endpoint, warning) in [
        ("", None, ""),
        ("SERVICE_NAME=shop", None, "OTEL_SERVICE_NAME"),
        ("~ENDPOINT=http://a:4318", Some("http://a:4318/v1/traces"), ""),
        ("~ENDPOINT=https://a/otlp/", Some("https://a/otlp/v1/traces"), ""),
        ("~ENDPOINT=http://a ~TRACES_ENDPOINT=http://b", Some("http://b"), ""),
        ("TRACES_EXPORTER=otlp", Some("http://localhost:4318/v1/traces"), ""),
        ("~ENDPOINT=http://a ~PROTOCOL=http/json", Some("http://a/v1/traces"), "OTLP_PROTOCOL"),
        ("~ENDPOINT=http://a:4317 ~PROTOCOL=grpc", None, "OTLP_PROTOCOL"),
        ("~ENDPOINT=http://a TRACES_EXPORTER=console", None, "OTEL_TRACES_EXPORTER"),
        ("~ENDPOINT=http://a SDK_DISABLED=true", None, "OTEL_SDK_DISABLED"),
        ("~ENDPOINT=a:4318", None, "OTEL_EXPORTER_OTLP_ENDPOINT is not a collector's URL"),
        ("~ENDPOINT=http://u:secret@a", None, "OTEL_EXPORTER_OTLP_ENDPOINT has a password"),
    ] {
        let (settings, warnings) = settings::resolve(&config(None, None), variables(words));
        let warnings = warnings.join("\n");
        assert_eq!(settings.map(|settings| settings.endpoint).as_deref(), endpoint, "{words}");
        assert_eq!(warnings.is_empty(), warning.is_empty(), "{words}: {warnings}");
        assert!(warnings.contains(warning) && !warnings.contains("secret"), "{words}: {warnings}");
    }
}

#[tokio::test]
async fn the_span_queue_is_bounded_while_the_collector_stalls() {
    let stalled = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}/v1/traces", stalled.local_addr().unwrap());
    let variables = variables("BSP_MAX_QUEUE_SIZE=100 BSP_MAX_EXPORT_BATCH_SIZE=10 ~TIMEOUT=0");
    let (settings, _) = settings::resolve(&config(Some(&endpoint), None), variables);
    let metrics = Metrics::default();
    let (exporter, tracer) = TraceExporter::with(settings.unwrap(), &metrics).unwrap();
    for _ in 0..1000 {
        assert!(tracer.begin(SpanKind::Server, None, "GET").is_some());
    }
    let text = metrics.encode();
    let name = "remora_trace_spans_dropped_total ";
    let dropped = text.lines().find_map(|line| line.strip_prefix(name)).unwrap();
    let dropped: usize = dropped.parse().unwrap();
    // The exporter may have taken one batch.
    assert!((890..=900).contains(&dropped), "{dropped}");
    exporter.stop().await;
}

#[test]
fn headers_about_the_body_are_ignored_with_a_warning() {
    let config = config(Some("http://config/v1/traces"), None);
    let (settings, warnings) = resolve(&config, "~HEADERS=a=1,Content-Length=1,content-type=x");
    assert!(settings.contains(r#"headers: {"a": "1"}"#), "{settings}");
    assert!(warnings.contains("about the body"), "{warnings}");
}
