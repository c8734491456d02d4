"""The matrix clocks/WHO/AMOUNT/DIRECTION/WHEN: a wall clock is wrong, and is then corrected.

The rule: no agent exits, no lease expires early, and `remora status` reports the clock. After the
correction, everything works again without a restart.

libfaketime shifts the clock of one process. It cannot be loaded into a static binary.
"""

import base64
import itertools
import re
import time
from datetime import datetime
from email.utils import parsedate_to_datetime
from functools import partial
from pathlib import Path

from harness.wait import require

from .cluster import Cluster, Refused, observe, wait_until

SAMPLE_SIZE = 2
JOBS = 8
WHO = ("leader", "follower", "edge", "all")
AMOUNTS = {"hour": 3600, "year": 365 * 86400}
DIRECTIONS = {"ahead": 1, "behind": -1}
WHEN = ("start", "step")
# Seconds for which a clock stays wrong: enough for the periodic checks of certificates and
# connections to act on it.
OBSERVATION = 25
# Longer than any cell, and shorter than any error of a clock.
LEASE_TTL = 1800


def cells():
    table = {}
    for who, amount, direction, when in itertools.product(WHO, AMOUNTS, DIRECTIONS, WHEN):
        offset = AMOUNTS[amount] * DIRECTIONS[direction]
        table[f"clocks/{who}/{amount}/{direction}/{when}"] = partial(play, who, offset, when)
    return table


def play(who, offset, when):
    with Cluster() as cluster:
        edge = start_agents(cluster)
        agents = list(cluster.agents)
        leader = cluster.leader()
        follower, witness = (server for server in cluster.servers if server is not leader)
        victims = {"leader": [leader], "follower": [follower], "edge": [edge], "all": agents}[who]
        grant_lease(leader)
        witness.wait_passing()

        if when == "start":
            for agent in reversed(victims):
                agent.stop()
        for agent in victims:
            set_clock(agent, offset)
            if when == "start":
                agent.start()
        for agent in victims:
            confirm_clock(agent, offset)
        observe(OBSERVATION, partial(check_survival, agents))
        if who != "all":
            wait_until("the status reports the clock", partial(is_reported, victims[0], witness))
            witness.wait_writable()

        for agent in victims:
            set_clock(agent, 0)
        wait_for_recovery(agents)
        # Open connections hide a bad certificate, so have the victims accept and open new ones.
        for server in cluster.servers:
            cluster.add_edge(f"via-{server.name}", sources=[server]).start().wait_ready().stop()
        for server in cluster.servers:
            if [server] != victims:
                server.stop()
                server.start().wait_ready()
        wait_for_recovery(agents)


def start_agents(cluster):
    """Starts three servers. Returns an edge that has a stored certificate, and no join token."""
    # libfaketime leaves files there when its process is killed.
    cluster.mount_tmpfs(Path("/dev/shm"))
    for server in cluster.add_servers(3):
        cluster.mount_tmpfs(server.data_dir)
        install_clock(server)
    cluster.start_servers()
    edge = cluster.add_edge("edge1", has_disk=True)
    install_clock(edge)
    edge.start().wait_ready().stop()
    del edge.config["cluster"]["token_file"]
    return edge.start().wait_ready()


def install_clock(agent):
    library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
    if library is None:
        raise RuntimeError("libfaketime is missing: scripts/lib/install-system-tools installs it")
    agent.env |= {
        "LD_PRELOAD": str(library),
        "FAKETIME_TIMESTAMP_FILE": str(agent.cluster.directory / f"{agent.name}.offset"),
        "FAKETIME_NO_CACHE": "1",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        "NO_FAKE_STAT": "1",
    }
    set_clock(agent, 0)


def set_clock(agent, offset):
    staged = Path(agent.cluster.write_file("offset", f"{offset:+d}\n"))
    staged.replace(agent.env["FAKETIME_TIMESTAMP_FILE"])


def confirm_clock(agent, offset):
    """Without this, a cell could pass because the fault never happened."""

    def probe():
        agent.require_running()
        if "libfaketime" not in Path(f"/proc/{agent.process.pid}/maps").read_text():
            raise Refused("libfaketime is not loaded: REMORA must be dynamically linked")
        response = agent.call("GET", "/v1/agent/metrics")
        # hyper's cached `Date` never goes back, so it serves only for an agent that is starting.
        if response.status == 200:
            date = datetime.strptime(response.json()["Timestamp"], "%Y-%m-%d %H:%M:%S %z UTC")
        elif "date" in response.headers:
            date = parsedate_to_datetime(response.headers["date"])
        else:
            raise Refused(response)
        return abs(date.timestamp() - time.time() - offset) < 600

    wait_until(f"{agent.name} responds with the shifted date", probe)


def grant_lease(server):
    lease = server.must("POST", "/v3/lease/grant", {"TTL": LEASE_TTL}).json()["ID"]
    server.must("POST", "/v3/kv/put", {"key": base64.b64encode(b"leased").decode(), "lease": lease})


def check_survival(agents):
    for agent in agents:
        agent.require_running()


def is_reported(victim, witness):
    """A healthy server must report the clock, unless the victim is cut off from it."""
    victim.require_running()
    output = witness.diagnose()
    if re.search(rf"(?im)^(?=.*clock).*\b{victim.name}\b", output):
        return True
    members = witness.status()["members"]
    is_alive = any(member["name"] == victim.name and member["alive"] for member in members)
    if not (is_alive and victim.is_ready()) and "clock" in victim.diagnose().lower():
        return True
    raise Refused(f"{witness.name} says of {victim.name}: {output}")


def has_unexpired_certificate(agent):
    return datetime.fromisoformat(agent.status()["certificate_ends"]).timestamp() > time.time()


def wait_for_recovery(agents):
    for agent in agents:
        agent.wait_ready()
        agent.wait_writable()
        wait_until(f"{agent.name} has renewed its certificate", partial(has_unexpired_certificate, agent))
        # The agent has just applied its own write, so its state is current.
        response = agent.call("GET", "/v1/kv/leased?stale")
        require(response.status == 200, f"the lease expired early: {response}")
    for agent in agents:
        agent.wait_passing()
