//! Debian's Prometheus finds its targets over Consul's API and over DNS, and follows them.
//!
//! It is the package of Debian bullseye: later ones are built without discovery by Consul.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use remora_testkit::{Agent, AgentSpec, Client, Loopback, Process, eventually, paths, sandbox};

/// Both kinds of discovery refresh every second, but the machine may be loaded.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the path to which `scripts/test-system` installs Prometheus.
fn program() -> PathBuf {
    let program = paths::workspace().join("target/peers/prometheus");
    assert!(program.exists(), "{}: scripts/test-system fetches it", program.display());
    program
}

pub(super) struct Prometheus {
    _child: Process,
    loopback: Loopback,
}

impl Prometheus {
    /// Starts Prometheus in a mount namespace whose `/etc/resolv.conf` names the agent, because
    /// Prometheus uses the system's resolver.
    pub(super) fn start(agent: &Agent, config_text: &str) -> Prometheus {
        let (loopback, dns) = (Loopback::new(), agent.spec.loopback.0);
        let resolv = agent.path("resolv.conf");
        fs::write(&resolv, format!("nameserver {dns}\n")).unwrap();
        let config = agent.path("prometheus.yml");
        fs::write(&config, config_text).unwrap();
        let log = fs::File::create(agent.path("prometheus.log")).unwrap();
        let script = "mount --bind \"$1\" /etc/resolv.conf && shift && exec \"$@\"";
        let child = Process::spawn(
            Command::new("unshare")
                .args(["--mount", "sh", "-c", script, "sh"])
                .arg(&resolv)
                .arg(program())
                .arg(format!("--config.file={}", config.display()))
                .arg(format!("--storage.tsdb.path={}", agent.path("tsdb").display()))
                .arg(format!("--web.listen-address={}:9090", loopback.0))
                .stdin(Stdio::null())
                .stdout(log.try_clone().unwrap())
                .stderr(log),
        );
        Prometheus { _child: child, loopback }
    }

    /// Returns the `data` of a response of its API.
    pub(super) fn get(&self, path: &str) -> Result<serde_json::Value, String> {
        let answer = Client::new(&format!("{}:9090", self.loopback.0)).get(path)?;
        if answer.status == 200 { Ok(answer.json()["data"].take()) } else { Err(answer.text()) }
    }

    /// Returns the addresses that a job scrapes.
    fn targets(&self, job: &str) -> Result<BTreeSet<String>, String> {
        let active = self.get("/api/v1/targets?state=active")?["activeTargets"].as_array().cloned();
        let of_job = active.unwrap_or_default().into_iter();
        let of_job = of_job.filter(|target| target["scrapePool"] == job);
        let address = |target: serde_json::Value| {
            target["discoveredLabels"]["__address__"].as_str().unwrap().to_owned()
        };
        Ok(of_job.map(address).collect())
    }

    fn scrapes(&self, agent: &Agent, ports: &[u16]) {
        let ip = agent.spec.loopback.0;
        // With DNS discovery the address contains the target name of the SRV record, so only ports
        // are compared.
        let wanted: BTreeSet<String> = ports.iter().map(|port| port.to_string()).collect();
        for job in ["consul", "dns"] {
            eventually(&format!("{job} scrapes {ports:?} of {ip}"), TIMEOUT, || {
                let found = self.targets(job).map_err(|error| with_log(agent, error))?;
                let port = |target: &String| target.rsplit(':').next().unwrap().to_owned();
                let found_ports: BTreeSet<String> = found.iter().map(port).collect();
                if found_ports == wanted { Ok(()) } else { Err(format!("{found:?}")) }
            });
        }
    }
}

fn with_log(agent: &Agent, error: String) -> String {
    let log = fs::read_to_string(agent.path("prometheus.log")).unwrap_or_default();
    format!("{error}\n{log}")
}

fn config_for(agent: &Agent) -> String {
    format!(
        "global: {{ scrape_interval: 1s }}\n\
         scrape_configs:\n\
         - job_name: consul\n  consul_sd_configs:\n  \
         - {{ server: \"{http}\", services: [web], tags: [scraped], refresh_interval: 1s }}\n  \
         relabel_configs:\n  \
         - {{ source_labels: [__meta_consul_health], regex: passing, action: keep }}\n  \
         - {{ source_labels: [__meta_consul_service_metadata_team], regex: a, action: keep }}\n\
         - job_name: dns\n  dns_sd_configs:\n  \
         - {{ names: [scraped.web.service.consul], type: SRV, refresh_interval: 1s }}\n",
        http = agent.spec.loopback.http(),
    )
}

fn register(client: &Client, id: &str, port: u16, tag: &str) {
    let body = format!(
        r#"{{"ID":"{id}","Name":"web","Port":{port},"Tags":["{tag}"],"Meta":{{"team":"a"}},
            "Check":{{"CheckID":"{id}","TTL":"10m","Status":"passing"}}}}"#
    );
    assert_eq!(client.put("/v1/agent/service/register", body).unwrap().status, 200);
}

#[test]
#[ignore = "needs Prometheus"]
fn prometheus_finds_its_targets_and_follows_them() {
    if !sandbox::enter() {
        return;
    }
    let spec = AgentSpec::server("watched");
    let dns = format!("listen: [\"{}:53\"]", spec.loopback.0);
    let agent = Agent::start(AgentSpec { dns, ..spec });
    let client = agent.client();
    register(&client, "one", 8081, "scraped");
    register(&client, "two", 8082, "scraped");
    register(&client, "other", 8083, "not-scraped");
    let prometheus = Prometheus::start(&agent, &config_for(&agent));
    prometheus.scrapes(&agent, &[8081, 8082]);
    register(&client, "three", 8084, "scraped");
    prometheus.scrapes(&agent, &[8081, 8082, 8084]);
    assert_eq!(client.put("/v1/agent/check/fail/one", "").unwrap().status, 200);
    prometheus.scrapes(&agent, &[8082, 8084]);
    assert_eq!(client.put("/v1/agent/service/deregister/two", "").unwrap().status, 200);
    prometheus.scrapes(&agent, &[8084]);
    assert_eq!(client.put("/v1/agent/check/pass/one", "").unwrap().status, 200);
    prometheus.scrapes(&agent, &[8081, 8084]);
}
