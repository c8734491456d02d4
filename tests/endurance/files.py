"""The matrix files/WHERE/FILE/DAMAGE: an agent starts with a damaged file.

The rule: no agent serves less or wrong data, starts a new cluster or loses the CA keys. It serves
everything, or it stops or stays unready and reports the file. An edge whose disk fails serves from
memory. Putting the file back and restarting undoes all harm.
"""

import atexit
import contextlib
import re
from functools import partial

from harness.wait import require

from . import damage
from .cluster import Cluster, Refused, observe, wait_until
from .specimen import Specimen, list_files

SAMPLE_SIZE = 3
JOBS = 8
# The number of servers, and the agents that have the damage.
PLACES = {
    "lone": (1, ["s1"]),
    "one": (3, ["s1"]),
    "all": (3, ["s1", "s2", "s3"]),
    "edge": (1, ["edge"]),
}
# Seconds in which an agent that waits gets the chance to do harm.
OBSERVATION = 5


def cells():
    cleanup = contextlib.ExitStack()
    atexit.register(cleanup.close)
    specimens = {count: Specimen(cleanup.enter_context(Cluster()), count) for count in (1, 3)}
    table = {}
    for place, (count, names) in PLACES.items():
        specimen = specimens[count]
        directory = specimen.directory_of(names[0])
        # The only file of a series has two labels.
        labels = {file: label for label, file in list_files(directory).items()}
        for file, label in labels.items():
            for kind in damage.list_kinds(directory / file, directory):
                cell = partial(start_damaged, specimen, names, label, kind)
                table[f"files/{place}/{label}/{kind}"] = cell
    for kind in [*damage.OF_CONTENT, "intact"]:
        table[f"files/running-leader/snapshot/{kind}"] = partial(send_damaged, specimens[3], kind)
    for kind in damage.OF_DISK:
        table[f"files/running-edge/data_dir/{kind}"] = partial(renew_without_disk, kind)
    return table


def start_damaged(specimen, names, label, kind):
    with Cluster() as cluster:
        specimen.copy_to(cluster, has_edge="edge" in names)
        victims = {a: list_files(a.data_dir)[label] for a in cluster.agents if a.name in names}
        healthy = [agent for agent in cluster.agents if agent not in victims]
        with contextlib.ExitStack() as repairs:
            for agent, file in victims.items():
                damage.inflict(kind, agent.data_dir / file)
                repairs.callback(damage.repair_disk, kind, agent.data_dir / file)
                repairs.callback(agent.kill)
            for agent in cluster.agents:
                agent.start()
            wait_for_service(specimen, healthy)
            if kind == "intact" or ("edge" in names and kind in damage.OF_DISK):
                wait_for_service(specimen, victims)
            unready = wait_for_outcome(specimen, victims)
            wait_for_service(specimen, healthy)

        for agent, file in victims.items():
            if agent in cluster.servers and label != "authority":
                require(any(agent.data_dir.rglob("authority")), f"{agent.name} lost the CA keys")
            # For an agent that repairs itself, the old file would be new damage.
            is_rejoining = healthy and (agent.data_dir / "lost").exists()
            if kind in damage.OF_CONTENT and agent in unready and not is_rejoining:
                damage.put_back(specimen.directory_of(agent.name) / file, agent.data_dir / file)
            agent.start()
        wait_for_service(specimen, cluster.agents, "after the repair")
        wait_until("all servers vote after the repair", cluster.do_all_servers_vote)
        # Only a server that has the CA keys can admit an agent.
        cluster.add_edge("newcomer", sources=cluster.servers[:1]).start().wait_ready()


def send_damaged(specimen, kind):
    """A server with a new disk needs the snapshot that was damaged under the running leader."""
    with Cluster() as cluster:
        specimen.copy_to(cluster)
        cluster.start_servers()
        leader = cluster.leader()
        follower = next(server for server in cluster.servers if server is not leader)
        follower.stop()
        damage.inflict(kind, max(leader.data_dir.glob("snapshots/*.snap")))
        damage.empty(follower.data_dir)
        follower.start()
        wait_until("the new server has all keys", partial(specimen.check_keys, follower))
        wait_until("the new server votes", cluster.do_all_servers_vote)
        leader.kill()
        wait_for_service(specimen, [leader.start()], "after a restart")


def renew_without_disk(kind):
    """The disk fails under a running edge, which then needs new certificates."""
    with Cluster() as cluster:
        cluster.add_servers(1, {"cluster": {"certificate_ttl": "12s"}})
        (server,) = cluster.start_servers()
        edge = cluster.add_edge("edge", has_disk=True)
        cluster.mount_tmpfs(edge.data_dir)
        edge.start().wait_ready()
        damage.inflict(kind, edge.data_dir)
        cluster.cleanup.callback(damage.repair_disk, kind, edge.data_dir)
        expiries = set()

        def has_renewed_twice():
            expiries.add(edge.status()["certificate_ends"])
            return len(expiries) > 2

        wait_until("the edge has renewed its certificate twice", has_renewed_twice)
        server.stop()
        server.start()
        edge.wait_ready().wait_writable()


def wait_for_service(specimen, agents, when="despite the damage"):
    def probe(agent):
        require(agent.is_running(), f"{agent.name} exited instead of serving {when}")
        return specimen.check_everything(agent)

    for agent in agents:
        wait_until(f"{agent.name} serves everything {when}", partial(probe, agent))
        agent.wait_writable()


def wait_for_outcome(specimen, victims):
    """Returns the agents that do not serve, once they have reported why."""
    unready = set()

    def probe():
        unready.clear()
        for agent, file in victims.items():
            try:
                specimen.check_everything(agent)
            except Refused:
                unready.add(agent)
                if not agent.is_running():
                    check_exit(agent, file)
                # A server may wait for a quorum of others that have stopped.
                elif agent.is_ready() or not any(is_reported(*one) for one in victims.items()):
                    raise
        return True

    settle = partial(wait_until, "each agent serves everything or reports the file", probe)
    settle()
    if any(agent.is_running() for agent in unready):
        observe(OBSERVATION, settle)
    return unready


def check_exit(agent, file):
    code = agent.process.returncode
    require(code > 0 and "panicked" not in agent.log(), f"{agent.name} crashed or quit: {code}")
    require(is_reported(agent, file), f"{agent.name} exited without reporting {file}")


def is_reported(agent, file):
    """A subdirectory stands for its files: an agent cannot know the number of a missing one."""
    lines = [line for line in agent.log().splitlines() if " INFO " not in line]
    text = "\n".join([*lines, agent.call("GET", "/readyz").text])
    if not file.parts:
        return str(agent.data_dir) in text or "disk" in text
    return re.search(rf"[/`]{re.escape(file.parts[0])}\b", text)
