//! The short forms of services, upstreams and templates, as flags and variables have them.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Result, anyhow, bail};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use remora_config::{ConfigError, Pod, parse_as};

/// A refused connection or an unhealthy status shows within this time.
const CHECK_INTERVAL: &str = "1s";
/// Load slows all replicas down together, so a slow response must not take one out. A default probe
/// of Kubernetes tolerates 21 to 31 s without a response.
const CHECK_TIMEOUT: &str = "25s";

/// Parses `web:8080` or `web:8080/healthz` into a service with a TCP or HTTP check. `:interval=TIME`
/// and `:timeout=TIME` may follow. `source` is the flag or variable, for errors.
pub fn service_json(source: &str, text: &str) -> Result<Value> {
    let (mut rest, mut interval, mut timeout) = (text, CHECK_INTERVAL, CHECK_TIMEOUT);
    while let Some((before, option)) = rest.rsplit_once(':')
        && let Some((key, value)) = option.split_once('=')
    {
        match key {
            "interval" => interval = value,
            "timeout" => timeout = value,
            _ if key.bytes().all(|byte| byte.is_ascii_alphabetic())
                && humantime::parse_duration(value).is_ok() =>
            {
                bail!("{source} {text:?}: unknown option {key}: expected interval or timeout");
            }
            // It is a part of the path.
            _ => break,
        }
        rest = before;
    }
    let Some((name, port, path)) = split_at_port(rest) else {
        bail!("{source} {text:?}: write it like web:8080, web:8080/healthz or web:8080:timeout=5s");
    };
    let (kind, target) = match path {
        "" => ("tcp", format!("127.0.0.1:{port}")),
        path => ("http", format!("http://127.0.0.1:{port}{path}")),
    };
    let check = json!({ kind: target, "interval": interval, "timeout": timeout });
    Ok(json!({ "name": name, "port": port, "checks": [check] }))
}

/// Like [`service_json`], in an injected pod. There `web` and `web:8080` specify no check, and the
/// service later gets one for the pod's readiness, together with those of the config. A pod without
/// probes is ready before its app listens, so there the port is checked.
pub fn pod_service_json(source: &str, text: &str, pod: &Pod) -> Result<Value> {
    let (name, port) = match split_at_port(text) {
        Some((name, port, "")) => (name, port),
        None if !text.contains([':', '/']) => {
            (text, pod.port_of(text).map_err(|error| anyhow!("{source} {text:?}: {error}"))?)
        }
        _ => return service_json(source, text),
    };
    if pod.readiness_file.is_some() {
        return Ok(json!({ "name": name, "port": port }));
    }
    // Not loopback: the app need not listen there.
    let address = SocketAddr::new(pod.ip, port);
    let check = json!({ "tcp": address, "interval": CHECK_INTERVAL, "timeout": CHECK_TIMEOUT });
    Ok(json!({ "name": name, "port": port, "checks": [check] }))
}

/// Parses `db:5432` or `api:9000/http` into an upstream on loopback.
pub fn upstream_json(source: &str, text: &str) -> Result<Value> {
    let parts = split_at_port(text).filter(|(service, port, _)| !service.is_empty() && *port != 0);
    let Some((service, port, protocol)) = parts else {
        bail!("{source} {text:?}: write it like db:5432 or api:9000/http");
    };
    let listen = format!("127.0.0.1:{port}");
    let protocol = protocol.strip_prefix('/').unwrap_or("tcp");
    if let Some((name, site)) = service.split_once('@') {
        return Ok(
            json!({ "service": name, "datacenter": site, "listen": listen, "protocol": protocol }),
        );
    }
    Ok(json!({ "service": service, "listen": listen, "protocol": protocol }))
}

/// Parses `SOURCE:FILE` or `SOURCE:FILE:COMMAND`, as consul-template has it.
pub fn template_json(source: &str, text: &str) -> Result<Value> {
    let mut parts = text.splitn(3, ':').map(|part| Some(part).filter(|part| !part.is_empty()));
    let (Some(template), Some(file)) = (parts.next().flatten(), parts.next().flatten()) else {
        bail!("{source} {text:?}: write it like app.conf.j2:app.conf");
    };
    let reload = parts.next().flatten().map(|command| ["sh", "-c", command]);
    Ok(json!({ "source": template, "destination": file, "reload": reload }))
}

/// Splits `NAME:PORT` and the rest, which is empty or begins with a slash.
fn split_at_port(text: &str) -> Option<(&str, u16, &str)> {
    let (name, rest) = text.split_once(':')?;
    let (port, rest) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    Some((name, port.parse().ok()?, rest))
}

/// Parses JSON as a section of the config, which fills in the defaults.
pub fn parse_section<T: DeserializeOwned>(source: &str, section: &Value) -> Result<T> {
    parse_as(Path::new(source), &section.to_string()).map_err(|error| match error {
        // The user has not written the text that the position refers to.
        ConfigError::Invalid { key, message, .. } => anyhow!("{source}: {key}{message}"),
        error => error.into(),
    })
}

#[cfg(test)]
mod tests {
    use remora_config::{TemplateSection, UpstreamSection};

    use super::*;

    fn upstream(source: &str, text: &str) -> Result<UpstreamSection> {
        parse_section(source, &upstream_json(source, text)?)
    }

    fn template(source: &str, text: &str) -> Result<TemplateSection> {
        parse_section(source, &template_json(source, text)?)
    }

    #[test]
    fn a_service_has_a_patient_check_unless_it_sets_the_timing() {
        for (text, target, interval, timeout) in [
            ("web:80", "127.0.0.1:80", "1s", "25s"),
            ("web:80/up", "http://127.0.0.1:80/up", "1s", "25s"),
            ("web:80:timeout=2s", "127.0.0.1:80", "1s", "2s"),
            ("web:80/up:timeout=2s:interval=9s", "http://127.0.0.1:80/up", "9s", "2s"),
            ("web:80/up?timeout=3s", "http://127.0.0.1:80/up?timeout=3s", "1s", "25s"),
            ("web:80/a:b=c:interval=5s", "http://127.0.0.1:80/a:b=c", "5s", "25s"),
        ] {
            let check = &service_json("--service", text).unwrap()["checks"][0];
            let found =
                [check.get("http").unwrap_or(&check["tcp"]), &check["interval"], &check["timeout"]];
            assert_eq!(found, [target, interval, timeout], "{text}");
        }
        for text in ["web", "web:timeout=2s", "web:80/up:timout=2s", "web:80:timeout=soon"] {
            let service = service_json("--service", text)
                .and_then(|json| parse_section::<remora_config::Service>("--service", &json));
            assert!(service.unwrap_err().to_string().starts_with("--service"), "{text}");
        }
    }

    #[test]
    fn a_service_in_a_pod_leaves_its_check_to_the_probes_unless_it_specifies_one() {
        let containers = "[{name: app, ports: [{containerPort: 80}]}, {name: b}]";
        let containers = parse_as(Path::new("containers"), containers).unwrap();
        let mut pod = Pod { ip: [10, 0, 0, 7].into(), containers, readiness_file: None };
        for (text, has_probes, port, target) in [
            ("web", true, 80, None),
            ("web:81", true, 81, None),
            ("web", false, 80, Some("10.0.0.7:80")),
            ("web:80/up", true, 80, Some("http://127.0.0.1:80/up")),
            ("web:80:timeout=2s", true, 80, Some("127.0.0.1:80")),
        ] {
            pod.readiness_file = has_probes.then(|| "/ready".into());
            let service = pod_service_json("--service", text, &pod).unwrap();
            let check = &service["checks"][0];
            let found = check.get("http").or(check.get("tcp")).and_then(Value::as_str);
            assert_eq!((&service["port"], found), (&json!(port), target), "{text}");
        }
        assert!(pod_service_json("--service", "web/up", &pod).is_err());
    }

    #[test]
    fn an_upstream_listens_on_loopback_with_its_protocol() {
        for (text, protocol) in [("db:1", "Tcp"), ("db:1/http", "Http"), ("db:1/udp", "Udp")] {
            let section = upstream("--upstream", text).unwrap();
            assert_eq!(section.service, "db");
            assert_eq!(section.listen, "127.0.0.1:1".parse().unwrap());
            assert_eq!(format!("{:?}", section.protocol), protocol);
        }
        for text in ["db", ":1", "db:0", "db:65536", "db:x", "db:1/", "db:1/grpc"] {
            let error = upstream("REMORA_UPSTREAMS", text).unwrap_err().to_string();
            assert!(error.starts_with("REMORA_UPSTREAMS"), "{text}: {error}");
        }
    }

    #[test]
    fn a_template_has_a_command_only_if_one_is_given() {
        assert!(template("--template", "a:b").unwrap().reload.is_none());
        assert!(template("--template", "a:b:kill -HUP 1").unwrap().reload.is_some());
        assert!(template("--template", "a").is_err());
    }
}
