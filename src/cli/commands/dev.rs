//! `remora dev`: runs one temporary server on loopback, and prints example commands.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};

use anyhow::Context as _;

use remora_config::{File, Flags, HttpListen, Listen};
use remora_model::DEFAULT_PEER_PORT;
use remora_telemetry::Output;

use super::agent::{LogArgs, add_flag_hint};
use crate::agent::{self, Agent, ConfigSource, Signals};
use crate::cli::Result;

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    /// Listener of the HTTP API; may be repeated [default: 127.0.0.1:8500 and 127.0.0.1:2379]
    #[arg(long, value_name = "ADDR:PORT")]
    http: Vec<Listen>,
    /// Listener of DNS [default: 127.0.0.1:8600]
    #[arg(long, value_name = "ADDR:PORT")]
    dns: Option<Listen>,
    /// Listener for other agents [default: 127.0.0.1:8300]
    #[arg(long, value_name = "ADDR:PORT")]
    bind: Option<Listen>,
    #[command(flatten)]
    log: LogArgs,
}

/// Consul's HTTP port, to which the other commands connect by default.
const HTTP: u16 = 8500;
const ETCD: u16 = 2379;
const DNS: u16 = 8600;
/// Number of following ports to try if a default port is in use.
const FALLBACK_PORTS: u16 = 100;

pub(super) fn run(args: Args) -> Result {
    args.log.init()?;
    agent::block_on(None, async move {
        let temp_data_dir = agent::TempDataDir::new()?;
        let (ports, flags) = args.ports();
        let flags = Flags { data_dir: Some(temp_data_dir.path().to_owned()), ..flags };
        let resolved = remora_config::resolve(File::default(), &flags)?;
        let source = ConfigSource::default();
        let stdout = Output::to_fd("stdout", io::stdout())?;
        let mut signals = Signals::listen().context("cannot listen for signals")?;
        let Some(mut agent) = Agent::start(resolved, &mut signals).await? else { return Ok(()) };
        let result = match signals.or(agent.ready()).await {
            Some(()) => {
                stdout.push((greeting(&agent, &ports, &flags).join("\n") + "\n").into_bytes());
                agent.run(&source, &mut signals).await.map(drop)
            }
            None => Ok(()),
        };
        agent.stop().await;
        result
    })
    .map_err(add_flag_hint)?;
    Ok(())
}

impl Args {
    /// Chooses the listeners' addresses: from the flags, else the default ports or the next free
    /// ones.
    fn ports(&self) -> (Ports, Flags) {
        let mut ports = Ports::default();
        let http = match &*self.http {
            [] => vec![ports.free(HTTP), ports.free(ETCD)],
            given => given.to_vec(),
        };
        let dns = self.dns.unwrap_or_else(|| ports.free(DNS));
        let bind = self.bind.unwrap_or_else(|| ports.free(DEFAULT_PEER_PORT));
        ports.held.clear();
        let http = http.into_iter().map(|listen| HttpListen::Plain(listen.0)).collect();
        (ports, Flags { http, dns: vec![dns], bind: Some(bind), ..Flags::default() })
    }
}

/// Allocator of free ports on 127.0.0.1.
#[derive(Default)]
struct Ports {
    /// Sockets that stay bound, so that no port is chosen twice.
    held: Vec<(TcpListener, UdpSocket)>,
    /// Default ports that were in use, each with its replacement.
    moved: Vec<(u16, u16)>,
}

impl Ports {
    fn free(&mut self, usual: u16) -> Listen {
        let at = |port: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let open = |port: &u16| {
            Some((TcpListener::bind(at(*port)).ok()?, UdpSocket::bind(at(*port)).ok()?))
        };
        let tried = usual..=usual.saturating_add(FALLBACK_PORTS);
        let found = tried.into_iter().find_map(|port| Some((port, open(&port)?)));
        // If no port is free, the agent reports the bind error for the default port.
        let Some((port, held)) = found else { return Listen(at(usual)) };
        self.held.push(held);
        if port != usual {
            self.moved.push((usual, port));
        }
        Listen(at(port))
    }
}

/// Returns the example commands, one per line. A test runs them.
fn examples(http: SocketAddr, dns: SocketAddr) -> [String; 5] {
    let is_usual = http == SocketAddr::from((Ipv4Addr::LOCALHOST, HTTP));
    let to = if is_usual { String::new() } else { format!(" --http-addr {http}") };
    let at = match http.ip().is_loopback() && http.is_ipv4() {
        true => format!("localhost:{}", http.port()),
        false => http.to_string(),
    };
    [
        format!(r#"curl -X PUT {at}/v1/agent/service/register -d '{{"Name":"web","Port":8080}}'"#),
        format!("dig @{} -p {} web.service.remora SRV +short", dns.ip(), dns.port()),
        format!("curl -X PUT {at}/v1/kv/config/web/color -d blue"),
        format!("curl '{at}/v1/kv/config/web/color?raw'"),
        format!("remora status{to}"),
    ]
}

/// Returns the lines that are printed once the agent is ready.
fn greeting(agent: &Agent, ports: &Ports, flags: &Flags) -> Vec<String> {
    let version = env!("CARGO_PKG_VERSION");
    let mut lines = vec![format!("Remora {version} is ready; everything is gone when it stops.")];
    for listener in agent.listeners() {
        lines.push(format!("  {:<10} {}", listener.name, listener.address));
    }
    for (usual, free) in &ports.moved {
        lines.push(format!("Port {usual} is taken by another program: using {free} instead."));
    }
    let http = flags.http.iter().find_map(HttpListen::addr);
    let (Some(http), Some(dns)) = (http, flags.dns.first()) else { return lines };
    lines.push(format!("In a browser: http://{http}/ui/"));
    lines.push("Try, in another terminal:".to_owned());
    lines.extend(examples(http, dns.0).map(|line| format!("  {line}")));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_that_is_taken_is_replaced_by_the_next_free_one() {
        let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
        let usual = taken.local_addr().expect("an address").port();
        let mut ports = Ports::default();
        let first = ports.free(usual).0.port();
        let second = ports.free(usual).0.port();
        assert!(first > usual && second > first, "{usual}: {first}, then {second}");
        assert_eq!(ports.moved, [(usual, first), (usual, second)]);
    }

    #[test]
    fn the_examples_use_the_chosen_ports() {
        let addr = |text: &str| text.parse().expect("an address");
        let usual = examples(addr("127.0.0.1:8500"), addr("127.0.0.1:8600"));
        assert_eq!(usual[4], "remora status");
        let moved = examples(addr("127.0.0.1:8501"), addr("127.0.0.1:8601")).join("\n");
        assert!(
            moved.contains("curl 'localhost:8501/v1/kv") && moved.contains("-p 8601"),
            "{moved}"
        );
        assert!(moved.ends_with("remora status --http-addr 127.0.0.1:8501"), "{moved}");
    }
}
