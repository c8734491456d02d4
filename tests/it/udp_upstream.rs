//! A UDP upstream in an agent that has few file descriptors.

use std::fs;
use std::io::ErrorKind;
use std::net::{TcpStream, UdpSocket};
use std::time::Duration;

use remora_testkit::{Agent, AgentSpec, eventually};

const TIMEOUT: Duration = Duration::from_secs(60);
const DESCRIPTORS: usize = 256;

fn open_descriptors(agent: &Agent) -> usize {
    fs::read_dir(format!("/proc/{}/fd", agent.pid())).unwrap().count()
}

/// Sends a datagram from a new client, and a reply back to it.
fn exchange(agent: &Agent, instance: &UdpSocket) {
    let ip = agent.spec.loopback.0;
    let client = UdpSocket::bind((ip, 0)).unwrap();
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    client.send_to(b"?", (ip, 9001)).unwrap();
    let (_, session) = instance.recv_from(&mut [0]).unwrap();
    instance.send_to(b"!", session).unwrap();
    client.recv(&mut [0]).unwrap();
}

#[test]
fn new_clients_are_served_when_descriptors_run_out() {
    let before = format!("ulimit -n {DESCRIPTORS} || exit 1");
    let spec = AgentSpec { before, ..AgentSpec::server("one") };
    let ip = spec.loopback.0;
    let instance = UdpSocket::bind((ip, 8125)).unwrap();
    instance.set_read_timeout(Some(TIMEOUT)).unwrap();
    let agent = Agent::start(spec.with(&format!(
        "services: [{{ name: stats, address: \"{ip}\", port: 8125 }}]\n\
         upstreams: [{{ service: stats, listen: \"{ip}:9001\", protocol: udp, idle: 1h }}]"
    )));
    let row = || agent.client().get("/status").map(|status| status.json()["upstreams"][0].clone());
    eventually("the instance is known", TIMEOUT, || {
        let row = row()?;
        if row["state"] == "ok" { Ok(()) } else { Err(row.to_string()) }
    });

    for _ in 0..2 * DESCRIPTORS {
        exchange(&agent, &instance);
    }
    let open = open_descriptors(&agent);
    assert!(open < DESCRIPTORS - 16, "the sessions leave the agent too few: {open} are open");

    let connect = || {
        let connection = TcpStream::connect(agent.spec.loopback.http()).unwrap();
        connection.set_nonblocking(true).unwrap();
        connection
    };
    let mut connections: Vec<TcpStream> = (0..DESCRIPTORS - open + 4).map(|_| connect()).collect();
    eventually("no descriptor is left", TIMEOUT, || {
        // The agent soon closes silent connections beyond its limit.
        for connection in &mut connections {
            if !connection.peek(&mut [0]).is_err_and(|it| it.kind() == ErrorKind::WouldBlock) {
                *connection = connect();
            }
        }
        let open = open_descriptors(&agent);
        if open == DESCRIPTORS { Ok(()) } else { Err(open.to_string()) }
    });
    for _ in 0..20 {
        exchange(&agent, &instance);
    }
    drop(connections);
    assert_eq!(eventually("the agent responds", TIMEOUT, row)["errors"], 0);
}
