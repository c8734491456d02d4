//! The alert rules and the dashboard of `examples/monitoring`, in Debian's Prometheus.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use regex::Regex;
use serde_json::Value;

use remora_testkit::{Agent, AgentSpec, dig, eventually, paths, run, sandbox};

use super::prometheus::Prometheus;

/// A series with its values when something is wrong, and when nothing is. The notation is that of
/// `promtool test rules`, with one value a minute.
type Series = (&'static str, &'static str, &'static str);

/// Each alert, with the series that make it fire.
const CONDITIONS: [(&str, &[Series]); 29] = [
    ("RemoraAgentDown", &[("up{job='remora'}", "0x20", "1x20")]),
    ("RemoraNoLeader", &[("etcd_server_has_leader", "0x20", "1x20")]),
    ("RemoraLeaderChanges", &[("etcd_server_leader_changes_seen_total", "0+1x20", "1x20")]),
    ("RemoraDiskFull", &[("remora_raft_disk_full", "1x20", "0x20")]),
    ("RemoraLogDeleted", &[("remora_raft_log_deleted", "1x20", "0x20")]),
    (
        "RemoraSlowDisk",
        &[
            ("etcd_disk_wal_fsync_duration_seconds_bucket{le='0.064'}", "0x20", "0+60x20"),
            ("etcd_disk_wal_fsync_duration_seconds_bucket{le='0.256'}", "0+60x20", "0+60x20"),
            ("etcd_disk_wal_fsync_duration_seconds_bucket{le='+Inf'}", "0+60x20", "0+60x20"),
        ],
    ),
    (
        "RemoraQuota",
        &[
            ("remora_storage_quota_used_bytes", "90x20", "1x20"),
            ("etcd_mvcc_db_total_size_in_bytes", "94x20", "94x20"),
            ("etcd_server_quota_backend_bytes", "100x20", "100x20"),
        ],
    ),
    ("RemoraCapacity", &[("remora_storage_small_servers", "1x20", "0x20")]),
    ("RemoraDiskLow", &[("remora_storage_disk_low", "1x20", "0x20")]),
    ("RemoraServersDiffer", &[("remora_cluster_replicas_differ", "1x20", "0x20")]),
    ("RemoraWritesFail", &[("remora_cluster_proposal_failures_total", "0+1x20", "3x20")]),
    (
        "RemoraCertificateNotRenewed",
        &[
            ("remora_cluster_certificate_seconds", "3600x20", "18000x20"),
            ("remora_cluster_certificate_lifetime_seconds", "86400x20", "86400x20"),
        ],
    ),
    ("RemoraClockSkew", &[("remora_cluster_clock_offset_seconds", "-3600x20", "0x20")]),
    ("RemoraStaleAnswers", &[("remora_dns_staleness_seconds", "30x20", "0x20")]),
    (
        "RemoraMemory",
        &[
            ("remora_memory_used_bytes", "81x20", "79x20"),
            ("remora_memory_limit_bytes", "100x20", "100x20"),
        ],
    ),
    (
        "RemoraEdgeMemory",
        &[
            ("remora_storage_replica_bytes", "81x20", "79x20"),
            ("remora_storage_replica_max_bytes", "100x20", "100x20"),
        ],
    ),
    ("RemoraLinkDown", &[("remora_link_up{datacenter='dc2'}", "0x20", "1x20")]),
    (
        "RemoraEdgeProblems",
        &[("remora_edges_critical", "1x20", "0x20"), ("remora_edges_warning", "0x20", "0x20")],
    ),
    ("RemoraHeartbeatsMissed", &[("remora_presence_missed_beats_total", "0+10x20", "0x20")]),
    ("RemoraServiceWithoutInstance", &[("remora_proxy_endpoints{service='web'}", "0x20", "1x20")]),
    (
        "RemoraUpstreamErrors",
        &[
            ("remora_proxy_requests_total{service='web',class='5xx'}", "0+10x20", "0x20"),
            ("remora_proxy_requests_total{service='web',class='2xx'}", "0+10x20", "0+10x20"),
        ],
    ),
    ("RemoraUpstreamFull", &[("remora_proxy_refused_total{service='web'}", "0+60x20", "0x20")]),
    ("RemoraFileWaits", &[("remora_files_waiting{file='a'}", "1x20", "0x20")]),
    ("RemoraBackupOld", &[("remora_backup_age_seconds", "100000x20", "86400x20")]),
    ("RemoraFileFails", &[("remora_files_failures_total{file='a'}", "0+1x20", "0x20")]),
    ("RemoraReloadFails", &[("remora_files_reload_failures_total", "0+1x20", "0x20")]),
    ("RemoraTlsFilesInvalid", &[("remora_http_tls_stale", "1x20", "0x20")]),
    (
        "RemoraTlsCertificateEnds",
        &[
            ("remora_http_tls_certificate_seconds", "86400x20", "200000x20"),
            ("remora_http_tls_certificate_lifetime_seconds", "604800x20", "604800x20"),
        ],
    ),
    ("RemoraDnsLimited", &[("remora_dns_limited_total", "0+120x20", "0x20")]),
];

fn example(name: &str) -> PathBuf {
    paths::workspace().join("examples/monitoring").join(name)
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn promtool(args: &[&str]) -> Result<String, String> {
    let dir = paths::workspace().join("target/peers/root/usr/bin/promtool");
    assert!(dir.exists(), "{}: scripts/test-system fetches it", dir.display());
    run(dir.to_str().unwrap(), args)
}

/// Returns the titles and queries of the dashboard, with Grafana's variables filled in.
fn queries() -> Vec<(String, String)> {
    let dashboard: Value = serde_json::from_str(&read(&example("dashboard.json"))).unwrap();
    let mut queries = Vec::new();
    for panel in dashboard["panels"].as_array().unwrap() {
        for target in panel["targets"].as_array().into_iter().flatten() {
            let query = target["expr"].as_str().unwrap();
            let query = query.replace("$__rate_interval", "30s").replace("$job", "remora");
            let query = query.replace("$instance", ".*");
            assert!(!query.contains('$'), "{query}");
            queries.push((panel["title"].as_str().unwrap().to_owned(), query));
        }
    }
    assert!(queries.len() > 30, "{queries:?}");
    queries
}

#[test]
fn alerts_and_dashboard_name_documented_metrics_and_pages() {
    let root = paths::workspace();
    let reference = read(&root.join("docs/reference/metrics.md"));
    let rules = read(&example("alerts.yaml"));
    let mut text = rules.lines().filter(|line| !line.contains("runbook:")).collect::<String>();
    text.extend(queries().into_iter().map(|(_, query)| query));
    let metric = Regex::new(r"\b(?:remora|etcd)_[a-z0-9_]+").unwrap();
    let suffix = Regex::new("_(bucket|sum|count)$").unwrap();
    let names: BTreeSet<_> = metric.find_iter(&text).map(|name| name.as_str()).collect();
    assert!(names.len() > 30, "{names:?}");
    let is_unknown = |name: &&&str| {
        let family = suffix.replace(name, "");
        !reference.contains(&format!("| `{name}` |"))
            && !reference.contains(&format!("| `{family}` |"))
    };
    let unknown: Vec<_> = names.iter().filter(is_unknown).collect();
    assert!(unknown.is_empty(), "not in docs/reference/metrics.md: {unknown:?}");

    for line in rules.lines().filter_map(|line| line.trim().strip_prefix("runbook: ")) {
        let (page, section) = line.split_once('#').unwrap_or((line, ""));
        let page = read(&root.join(page));
        let anchor = |title: &str| {
            let plain = title.to_lowercase().replace(' ', "-");
            plain.chars().filter(|c| c.is_alphanumeric() || *c == '-').collect::<String>()
        };
        let titles =
            page.lines().filter_map(|it| it.strip_prefix("## ").or(it.strip_prefix("### ")));
        let is_there = section.is_empty() || titles.map(anchor).any(|title| title == section);
        assert!(is_there, "{line} leads nowhere");
    }
}

#[test]
#[ignore = "needs Prometheus"]
fn every_alert_fires_over_its_condition_and_no_other() {
    let rules = example("alerts.yaml");
    promtool(&["check", "rules", rules.to_str().unwrap()]).unwrap();
    let text = read(&rules);
    let alerts: Vec<&str> =
        text.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
    assert_eq!(alerts, CONDITIONS.map(|(alert, _)| alert), "each alert has a condition here");

    let mut tests = format!("rule_files: [{}]\nevaluation_interval: 1m\ntests:\n", rules.display());
    // In each test, the series of all other alerts have healthy values.
    for (wrong, _) in CONDITIONS.into_iter().chain([("none", &[][..])]) {
        tests.push_str("- interval: 1m\n  input_series:\n");
        for (alert, series) in CONDITIONS {
            for (series, bad, good) in series {
                let values = if alert == wrong { bad } else { good };
                let series = series.replace('\'', "\\\"");
                writeln!(tests, "  - {{ series: \"{series}\", values: '{values}' }}").unwrap();
            }
        }
        let fired = match wrong {
            "none" => String::new(),
            alert => format!("{{ labels: '{{alertname=\"{alert}\"}}', value: 1 }}"),
        };
        writeln!(
            tests,
            "  promql_expr_test:\n  - expr: count by (alertname) (ALERTS{{alertstate=\"firing\"}})\n    \
             eval_time: 20m\n    exp_samples: [{fired}]"
        )
        .unwrap();
    }
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("tests.yaml");
    fs::write(&file, tests).unwrap();
    promtool(&["test", "rules", file.to_str().unwrap()]).unwrap();
}

/// Starts two servers. One has an upstream that responds, one without an instance, and a file that
/// waits for a key.
fn servers() -> [Agent; 2] {
    let spec = AgentSpec::server("watched");
    let ip = spec.loopback.0;
    let spec = spec.with(&format!(
        "services: [{{ name: api, port: 8500, checks: [{{ ttl: 60s, initial: passing }}] }}]\n\
         upstreams:\n\
         - {{ service: api, protocol: http, listen: \"{ip}:9000\" }}\n\
         - {{ service: absent, protocol: http, listen: \"{ip}:9001\" }}\n\
         templates: [{{ contents: '{{{{ key(\"missing\") }}}}', destination: out }}]"
    ));
    let watched = Agent::launch(spec);
    let client = watched.client();
    eventually("the server leads", Duration::from_secs(60), || {
        let answer = client.get("/v1/status/leader")?.text();
        if answer.contains(":8300") { Ok(()) } else { Err(answer) }
    });
    let other = AgentSpec::server("other").joining(vec![watched.spec.loopback.peer()]);
    [watched, Agent::start(other)]
}

#[test]
#[ignore = "needs Prometheus"]
fn a_running_prometheus_evaluates_the_rules_and_fills_the_dashboard() {
    if !sandbox::enter() {
        return;
    }
    let agents = servers();
    let (watched, ip) = (&agents[0], agents[0].spec.loopback.0);
    // Removes the `for` clauses, so that alerts fire at once.
    let rules = read(&example("alerts.yaml"));
    let rules: Vec<&str> =
        rules.lines().filter(|line| !line.starts_with("        for: ")).collect();
    fs::write(watched.path("alerts.yaml"), rules.join("\n")).unwrap();
    let targets = agents.each_ref().map(|agent| agent.spec.loopback.http());
    let prometheus = Prometheus::start(
        watched,
        &format!(
            "global: {{ scrape_interval: 1s, evaluation_interval: 1s }}\n\
             rule_files: [{}]\n\
             scrape_configs: [{{ job_name: remora, static_configs: [{{ targets: {targets:?} }}] }}]\n",
            watched.path("alerts.yaml").display(),
        ),
    );
    let mut open = queries();
    eventually("alerts fire, and every panel has data", Duration::from_secs(90), || {
        for port in [9000, 9001] {
            run("curl", &["-s", &format!("http://{ip}:{port}/v1/status/leader")])?;
        }
        let client = watched.client();
        client.get("/readyz?exclude=linearizable_read")?;
        client.put("/v1/kv/a", "b")?;
        dig(ip, "api.service.consul", "A");

        let groups = prometheus.get("/api/v1/rules")?["groups"].take();
        let rules = groups.as_array().into_iter().flatten();
        let rules: Vec<_> = rules.flat_map(|group| group["rules"].as_array().unwrap()).collect();
        let in_state = |state: &str| -> BTreeSet<_> {
            let alerts = rules.iter().filter(|rule| rule["state"] == state);
            alerts.map(|rule| rule["name"].as_str().unwrap()).collect()
        };
        let evaluated = rules.iter().filter(|rule| rule["health"] == "ok").count();
        let firing = in_state("firing");
        if evaluated != CONDITIONS.len()
            || !["RemoraFileWaits", "RemoraServiceWithoutInstance"]
                .iter()
                .all(|a| firing.contains(a))
        {
            return Err(format!("{evaluated} rules evaluated, {firing:?} fire"));
        }
        let mut empty = Vec::new();
        for (title, query) in open.clone() {
            let encoded: String = query.bytes().map(|byte| format!("%{byte:02X}")).collect();
            let found = prometheus.get(&format!("/api/v1/query?query={encoded}"))?;
            if found["result"].as_array().is_none_or(Vec::is_empty) {
                empty.push((title, query));
            }
        }
        open = empty;
        if open.is_empty() { Ok(()) } else { Err(format!("no data: {open:#?}")) }
    });
}
