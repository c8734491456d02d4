"""Responses to A and SRV queries over UDP, beside NSD, Knot DNS and dnsmasq with one worker each, and Consul.

small   SIZE services of 3 instances
large   SIZE services of 10 instances
churn   like large, while 1,000 instances per second change. NSD, Knot DNS and dnsmasq serve static zones
"""

import getpass
import random
import re
import subprocess
import threading
import time
from functools import partial

from harness.client import Client
from harness.fleet import Fleet
from harness.server import Server
from harness.tools import need
from harness.wait import Failure, require, wait_until

from benchmarks import load
from benchmarks.catalog import PORT, Catalog, node_address, service_name
from benchmarks.figures import Figures, Metric
from benchmarks.workloads import Run, Suite, Workload

DNS_PORT = 8600
CHANGES_PER_SECOND = 1000
MAX_CHANGES_PER_TXN = 60
# The size of a compressed A record.
MIN_RECORD_BYTES = 16


def write_zone(processes: Fleet, catalog: Catalog) -> str:
    lines = ["$ORIGIN consul.", "$TTL 0", "@ SOA ns hostmaster 1 3600 600 86400 0", "@ NS ns", "ns A 127.0.0.1"]
    lines += [f"node-{node}.node.dc1 A {node_address(node)}" for node in range(catalog.nodes)]
    for instance in range(catalog.instances):
        name = f"{catalog.service_of(instance)}.service"
        node = catalog.node_of(instance)
        lines += [f"{name} A {node_address(node)}", f"{name} SRV 1 1 {PORT} node-{node}.node.dc1"]
    return processes.write("consul.zone", "\n".join([*lines, ""]))


def start_nsd(processes: Fleet, catalog: Catalog) -> Server:
    need("nsd", "nsd")
    config = f"""
server:
  ip-address: {processes.ip(0)}@{DNS_PORT}
  server-count: 1
  username: ""
  database: ""
  pidfile: "{processes.dir}/nsd.pid"
  zonesdir: "{processes.dir}"
  xfrdir: "{processes.dir}"
  xfrdfile: "{processes.dir}/xfrd.state"
  zonelistfile: "{processes.dir}/zone.list"
  round-robin: yes
  rrl-ratelimit: 0
remote-control:
  control-enable: no
zone:
  name: consul
  zonefile: {write_zone(processes, catalog)}
"""
    return processes.spawn("nsd", ["nsd", "-d", "-c", processes.write("nsd.conf", config)], processes.ip(0))


def start_knot(processes: Fleet, catalog: Catalog) -> Server:
    need("knotd", "knot")
    config = f"""
server:
  rundir: {processes.dir}
  listen: {processes.ip(0)}@{DNS_PORT}
  udp-workers: 1
  tcp-workers: 1
  background-workers: 1
database:
  storage: {processes.dir}
zone:
  - domain: consul
    file: {write_zone(processes, catalog)}
    zonefile-load: whole
    journal-content: none
"""
    return processes.spawn("knot", ["knotd", "-c", processes.write("knot.conf", config)], processes.ip(0))


def start_dnsmasq(processes: Fleet, catalog: Catalog) -> Server:
    need("dnsmasq", "dnsmasq-base")
    hosts = [f"{node_address(node)} node-{node}.node.dc1.consul\n" for node in range(catalog.nodes)]
    records = []
    for instance in range(catalog.instances):
        name = f"{catalog.service_of(instance)}.service.consul"
        node = catalog.node_of(instance)
        hosts.append(f"{node_address(node)} {name}\n")
        records.append(f"srv-host={name},node-{node}.node.dc1.consul,{PORT},1,1\n")
    config = f"""
port={DNS_PORT}
listen-address={processes.ip(0)}
bind-interfaces
user={getpass.getuser()}
pid-file={processes.dir}/dnsmasq.pid
no-resolv
no-hosts
local=/consul/
local-ttl=0
addn-hosts={processes.write("dnsmasq.hosts", "".join(hosts))}
{"".join(records)}"""
    arguments = ["dnsmasq", "--keep-in-foreground", f"--conf-file={processes.write('dnsmasq.conf', config)}"]
    return processes.spawn("dnsmasq", arguments, processes.ip(0))


STATIC = {"nsd": start_nsd, "knot": start_knot, "dnsmasq": start_dnsmasq}


def start(run: Run, catalog: Catalog) -> Server:
    if start_static := STATIC.get(run.contender.program):
        server = start_static(run.fleet, catalog)
    else:
        [server] = run.start(1, dns=True)
        catalog.register(server)
    name = f"{service_name(catalog.services - 1)}.service.consul"
    dig = ["dig", "+short", "+tries=1", "+time=1", "-p", str(DNS_PORT), f"@{server.ip}", name, "A"]

    def has_all_instances() -> bool:
        run.fleet.check_alive()
        lines = subprocess.run(dig, capture_output=True, text=True, check=False).stdout.splitlines()
        return sum(line.startswith("10.") for line in lines) == catalog.per_service

    wait_until("the last service has all its instances", has_all_instances, 300, 0.2)
    return server


def change_ports(server: Server, catalog: Catalog, stop: threading.Event) -> float:
    """Changes random instances, and returns the changes per second."""
    client = Client(server)
    chance = random.Random(2)
    changed = 0
    start = time.monotonic()
    while not stop.is_set():
        due = int((time.monotonic() - start) * CHANGES_PER_SECOND) - changed
        if due <= 0:
            time.sleep(0.05)
            continue
        chosen = chance.sample(range(catalog.instances), min(due, MAX_CHANGES_PER_TXN, catalog.instances))
        operations = [each for n in chosen for each in catalog.set_instance(n, PORT + chance.randrange(1000))]
        client.fetch("PUT", "/v1/txn", operations)
        changed += len(chosen)
    return changed / (time.monotonic() - start)


def run_dnsperf(run: Run, server: Server, catalog: Catalog, record_type: str) -> Figures:
    questions = [f"{service_name(number)}.service.consul {record_type}\n" for number in range(catalog.services)]
    random.Random(1).shuffle(questions)
    command = ["dnsperf", "-s", server.ip, "-p", str(DNS_PORT), "-d", run.fleet.write("questions", "".join(questions))]
    command += ["-e", "-c", "8", "-T", "1", "-q", "200", "-l", str(run.options.seconds)]
    before = server.cpu()
    output = subprocess.check_output(command, text=True)
    cpu = server.cpu() - before

    def read(label: str) -> float:
        if found := re.search(rf"{label}\s+([\d.]+)", output):
            return float(found[1])
        raise Failure(f"{output}dnsperf has not printed `{label}`")

    responses = read("Queries completed:")
    require(read("NOERROR") == responses, f"{output}some responses were errors")
    require(read(", response") >= read("size:  request") + MIN_RECORD_BYTES, f"{output}responses had no records")
    return {
        Metric(f"{record_type}, responses/s", higher_is_better=True): read("Queries per second:"),
        Metric(f"{record_type}, CPU time per response, us", 1): cpu / responses * 1e6,
        # UDP drops what exceeds the socket's buffer.
        Metric(f"{record_type}, lost queries"): read("Queries lost:"),
    }


def measure(run: Run, per_service: int, nodes: int, churn: bool = False) -> Figures:
    need("dnsperf", "dnsperf")
    need("dig", "bind9-dnsutils")
    catalog = Catalog(run.size, per_service, nodes)
    server = start(run, catalog)

    def query() -> Figures:
        return run_dnsperf(run, server, catalog, "A") | run_dnsperf(run, server, catalog, "SRV")

    if not churn or run.contender.program in STATIC:
        return query()
    with load.background(partial(change_ports, server, catalog)) as changes:
        figures = query()
    return {**figures, Metric("changes/s", higher_is_better=True): changes.result()}


PEERS = (*STATIC, "consul")
SUITE: Suite = {
    "small": Workload(partial(measure, per_service=3, nodes=30), PEERS, (1000,)),
    "large": Workload(partial(measure, per_service=10, nodes=1000), PEERS, (10_000,)),
    "churn": Workload(partial(measure, per_service=10, nodes=1000, churn=True), PEERS, (10_000,)),
}
