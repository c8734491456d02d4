"""The events of the matrix of apps. Each takes a `Trial`, and undoes its fault unless that is permanent."""

import contextlib
import http.client
import itertools
import shutil
import signal
import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from harness.client import Client
from harness.server import request
from harness.tools import need
from harness.wait import Failure, require

from .apps_client import resolve
from .apps_site import RESOLVER_PORT, App, start_all
from .cluster import DEADLINE, Refused, observe, run, wait_until
from .memory_limit import KIB, MIB
from .memory_load import random_text

ROUND_TRIP = 0.6
LOSS_PERCENT = 10
BREAK_DURATION = 3
RESTARTS = 4
SYNC_DELAY_MICROSECONDS = 300_000
SMALL_SERVER = 96 * MIB
OLD_ADDRESS = "127.2.0.1"
NEW_ADDRESS = "127.2.0.2"
# Seconds after which an edge that has no stored catalog at all is restarted without one.
FIRST_STORE_DEADLINE = 15
# An edge needs about 15 MiB beside the two states that it holds while a snapshot arrives.
EDGE_MEMORY = 80 * MIB
# Ten times the share of its memory that an edge's state may take.
BALLAST = 10 * EDGE_MEMORY * 3 // 8
ROW_SIZE = 128 * KIB
BALLAST_ROWS = range(BALLAST // ROW_SIZE)
# The limit of docs/reference/limits.md.
MAX_NOTES = 16 * KIB


def do_nothing(trial):
    trial.hold(trial.require_passing)


def kill_leader(trial):
    leader = trial.cluster.leader()
    leader.kill()
    trial.wait_reported(leader.name, without=leader)
    trial.hold()
    leader.start().wait_ready()


def freeze_leader(trial):
    leader = trial.cluster.leader()
    leader.process.send_signal(signal.SIGSTOP)
    trial.wait_reported(leader.name, without=leader)
    trial.hold()
    leader.process.send_signal(signal.SIGCONT)


def restart_each_server(trial):
    for server in trial.site.servers:
        server.stop()
        trial.wait_reported(server.name, without=server)
        server.start().wait_ready()
        server.wait_passing()


@contextlib.contextmanager
def all_servers_down(site):
    for server in site.servers:
        server.kill()
    yield
    start_all(site.servers)


def kill_all_servers(trial):
    with all_servers_down(trial.site):
        trial.hold()


def slow_down_disk(trial):
    need("strace", "strace")
    calls = "fsync,fdatasync"
    command = ["strace", "-f", "-qq", "-o", "/dev/null", "-p", str(trial.cluster.leader().pid)]
    command += ["-e", f"trace={calls}", "-e", f"inject={calls}:delay_exit={SYNC_DELAY_MICROSECONDS}"]
    with subprocess.Popen(command) as tracer:
        trial.hold()
        require(tracer.poll() is None, "strace cannot delay the leader's calls")
        tracer.terminate()


def write_ballast(server, size):
    """Repeats the writes that a change of the leader interrupts."""
    value = random_text(ROW_SIZE)
    for row in range(size // ROW_SIZE):
        wait_until("a write succeeds", partial(server.must, "PUT", f"/v1/kv/ballast/{row}", value))


def shrink_server(trial):
    site = trial.site
    small = site.servers[-1]
    small.stop()
    # The files of a tmpfs would count as the server's memory.
    small.config["data_dir"] = str(shutil.copytree(small.data_dir, site.cluster.directory / "on-disk"))
    site.limit_memory(small, SMALL_SERVER)
    small.start().wait_ready()
    write_ballast(trial.server, SMALL_SERVER)
    trial.wait_reported("memory is full", without=small)
    trial.hold()
    small.stop()
    small.set_limits = None
    small.start().wait_ready()


def fill_volume(trial):
    full = trial.site.servers[-1]
    with contextlib.suppress(OSError), (full.data_dir / "other").open("wb") as other:
        run("mount", "-o", "remount,size=128m", full.data_dir)
        while True:
            other.write(bytes(MIB))
    # The log has allocated its next segments already.
    write_ballast(trial.server, 48 * MIB)
    trial.wait_reported("disk is full", without=full)
    trial.hold()
    (full.data_dir / "other").unlink()
    run("mount", "-o", "remount,size=50%", full.data_dir)


def fill_store(trial):
    server = trial.server
    server.must("POST", "/admin/servers/set", {"quota": MIB})
    writes = (server.call("PUT", f"/v1/kv/ballast/{row}", bytes(8 * KIB)) for row in itertools.count())
    next(response for response in writes if "no space" in response.text)
    trial.wait_reported("quota")
    trial.hold()
    server.must("POST", "/admin/servers/set", {"quota": 0})


def wait_for_stored_catalog(trial):
    """The caller's edge knows all instances by now, so the next file that it writes has them."""
    site = trial.site
    file = site.caller.data_dir / "catalog"

    def read_version():
        return file.exists() and file.stat().st_mtime_ns

    old = read_version()
    site.callees[0].must("PUT", "/v1/agent/service/register", {"Name": "last-change"})
    with contextlib.suppress(Failure):
        wait_until("there is a stored catalog", file.exists, FIRST_STORE_DEADLINE)
    if file.exists():
        wait_until("the stored catalog is current", lambda: read_version() != old)


def restart_edge_without_servers(trial):
    site = trial.site

    def is_listening():
        site.caller.require_running()
        try:
            for port in [RESOLVER_PORT, *(app.upstream_port for app in site.apps)]:
                socket.create_connection((site.caller.ip, port), DEADLINE).close()
        except OSError as error:
            raise Refused(f"port {port}: {error}") from error
        return True

    with all_servers_down(site):
        # No agent can serve while it is dead.
        trial.caller.stop()
        site.caller.kill()
        site.caller.start()
        wait_until("the caller's edge listens again", is_listening)
        trial.caller.start()
        trial.hold()


def wait_for_catalog_of_callee(trial):
    wait_until("there is a stored catalog", (trial.site.callees[0].data_dir / "catalog").exists)


def reload_edges(trial):
    site = trial.site
    for edge in site.edges:
        edge.config["services"] = [{"name": "reloaded"}]
        edge.write_config()
        site.send_signal(edge, signal.SIGHUP)
        wait_until("the config is applied", partial(edge.must, "GET", "/v1/agent/service/reloaded"))


def restart_caller(trial):
    trial.caller.excuse_streams()
    # The streams are young at the first restart, and older than the drain time at the second.
    trial.site.restart(trial.site.caller)
    trial.hold()
    trial.site.restart(trial.site.caller)


def restart_during_nested_call(trial):
    """An app beside the caller's edge calls its own upstream, in order to answer an open request."""
    site, app = trial.site, App("nested", 8004)
    edge = site.caller
    site.start_instance(app, edge)
    edge.must("PUT", "/v1/agent/service/register", {"Name": app.name, "Port": app.port})
    edge.config["upstreams"].append({"service": app.name, "listen": f"{edge.ip}:{app.upstream_port}"})
    edge.write_config()
    site.send_signal(edge, signal.SIGHUP)

    def call(path):
        site.network.hosts[edge].enter()
        try:
            return request(edge.ip, "GET", path, port=app.upstream_port, timeout=DEADLINE) == (200, app.line)
        except (OSError, http.client.HTTPException):
            return False

    def is_open():
        return any(row["service"] == app.name and row["active"] for row in edge.status()["upstreams"])

    trial.caller.excuse_streams()
    with ThreadPoolExecutor(1) as pool:
        wait_until("the app responds", lambda: pool.submit(call, "/short").result())
        outer = pool.submit(call, f"/nested/{app.upstream_port}")
        wait_until("the call is open", is_open)
        site.restart(edge)
        require(outer.result(), "the nested call has failed")


def restart_callee(trial):
    for _ in range(RESTARTS):
        trial.site.restart(trial.site.callees[0])
        observe(2, trial.require_agents)


def without_servers(happen):
    def happen_without_servers(trial):
        with all_servers_down(trial.site):
            happen(trial)

    return happen_without_servers


def set_mode_of_callees(site, mode):
    for callee in site.callees:
        site.mode_file(callee).write_text(mode)


def slow_down_health(trial):
    set_mode_of_callees(trial.site, "slow")
    trial.hold(trial.require_passing)
    set_mode_of_callees(trial.site, "")


def make_health_use_agent(trial):
    trial.site.mode_file(trial.site.callees[0]).write_text("uses-agent")


def start_slow_app(trial):
    site = trial.site
    newcomer = site.add_edge("newcomer")
    site.mode_file(newcomer).write_text("starting")
    site.start_instance(site.apps[0], newcomer)
    newcomer.start().wait_ready()
    trial.hold()
    site.mode_file(newcomer).unlink()
    wait_until("the new instance is listed", lambda: newcomer.ip in resolve(site.apps[0].name))


def change_address(trial):
    """Nobody calls this host: a direct call to its old address fails too."""
    site = trial.site
    mover = site.add_edge("mover", has_disk=True)
    mover.config["services"] = [{"name": "mover"}]

    def start_at(address):
        site.network.run_ip_on(mover, f"address add {address}/32 dev eth0")
        mover.config["cluster"]["advertise"] = address
        mover.start().wait_ready()
        path = "/v1/catalog/service/mover"
        wait_until(f"{address} is published", lambda: address in trial.server.must("GET", path).text)

    start_at(OLD_ADDRESS)
    site.network.run_ip_on(mover, f"address del {OLD_ADDRESS}/32 dev eth0")
    trial.wait_reported("address")
    mover.stop()
    start_at(NEW_ADDRESS)


def restart_source(trial, agent):
    source = trial.site.find_source(agent)
    # A new leader renews the TTL of every node, which would hide a slow reconnection.
    if source is trial.cluster.leader():
        successor = next(server for server in trial.site.servers if server is not source)
        result = source.cli("servers", "transfer-leader", successor.name)
        require(result.returncode == 0, f"{source.name} stays the leader: {result.stderr}")
    source.stop()
    source.start().wait_ready()


def restart_source_of_callee(trial):
    restart_source(trial, trial.site.callees[0])
    trial.hold()


def start_other_relays(site, count):
    relays = [site.add_relay(f"other{number}") for number in range(count)]
    start_all(relays)
    names = {relay.name for relay in relays}

    def knows_relays(edge):
        return names <= {member["name"] for member in edge.status()["members"]}

    wait_until("the edges know all relays", lambda: all(map(knows_relays, site.edges)))
    return relays


def remove_six_relays(trial):
    site = trial.site
    remaining = list(site.cluster.agents)
    relays = start_other_relays(site, 6)
    for relay in relays:
        relay.stop()
    site.cluster.cleanup.enter_context(site.network.drop(relays, remaining))


def hide_three_relays(trial):
    site = trial.site
    relays = start_other_relays(site, 3)
    site.cluster.cleanup.enter_context(site.network.drop(relays, site.edges))


def delay_packets(trial):
    site = trial.site
    newcomer = site.add_edge("newcomer")
    distant = [site.relay] if site.relay else [*site.edges, newcomer]
    with site.network.delay(distant, site.servers, ROUND_TRIP):
        restart_source(trial, distant[0])
        newcomer.start()
        trial.hold()
        newcomer.wait_ready()


def lose_packets(trial):
    site = trial.site
    with site.network.lose([site.relay] if site.relay else site.edges, site.servers, LOSS_PERCENT):
        trial.hold()


def cut_off_callee(trial):
    site = trial.site
    victim = site.callees[0]
    trial.caller.excused.add(victim.ip)
    with site.network.drop([victim], [agent for agent in site.cluster.agents if agent is not victim]):
        time.sleep(BREAK_DURATION)


def send_to_server(site, requests):
    with contextlib.closing(Client(site.servers[0], site.cluster.token)) as client:
        for arguments in requests:
            client.fetch(*arguments)


def add_keys(trial):
    """The keys stay: the edges must work with them."""
    value = random_text(ROW_SIZE)
    send_to_server(trial.site, (("PUT", f"/v1/kv/ballast/{row}", value) for row in BALLAST_ROWS))
    trial.hold()
    for edge in trial.site.edges:
        wait_for_value(edge, f"ballast/{BALLAST_ROWS[-1]}", value)


def wait_for_value(edge, key, value):
    wait_until(f"{edge.name} reads {key}", lambda: edge.must("GET", f"/v1/kv/{key}?raw").text == value)


def add_instances(trial):
    def register(row):
        # Notes, because `remora status` would download tags, which takes a debug build too long.
        checks = [
            {"CheckID": f"c{n}", "ServiceID": "ballast", "Status": "passing", "Notes": random_text(MAX_NOTES)}
            for n in range(ROW_SIZE // MAX_NOTES)
        ]
        node = {"Node": f"n{row}", "Address": "::1", "Service": {"Service": "ballast"}, "Checks": checks}
        return "PUT", "/v1/catalog/register", node

    send_to_server(trial.site, map(register, BALLAST_ROWS))
    trial.hold()
    trial.wait_reported("memory")
    trial.confirm_checks_are_current()
    removals = (("PUT", "/v1/catalog/deregister", {"Node": f"n{row}"}) for row in BALLAST_ROWS)
    send_to_server(trial.site, removals)
