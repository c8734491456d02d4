"""Real data directories for the matrix of files. They are made once, and each cell gets a copy."""

import copy
import os
import re
import shutil

from harness.wait import require

from .cluster import Refused, wait_until

# Part of one early key, one late key and each registration, so it marks bytes that are in use.
MARKER = "marker-of-live-data"
KEYS = "/v1/kv/data/?recurse"


class Specimen:
    """A stopped cluster with keys in its snapshot, keys only in its log, and registrations."""

    def __init__(self, cluster, server_count):
        self.cluster = cluster
        for server in cluster.add_servers(server_count):
            cluster.mount_tmpfs(server.data_dir)
        cluster.start_servers()
        leader = cluster.leader()
        if server_count == 1:
            cluster.add_edge("edge", has_disk=True).start().wait_ready()
            # An edge has a history file only after a restore.
            leader.must("PUT", "/admin/snapshot", leader.must("GET", "/admin/snapshot").body)
        for agent in cluster.agents:
            register_service(agent.wait_ready())
        write_keys(leader, "early")
        self.age_logs()
        write_keys(leader, "late")
        self.keys = leader.must("GET", f"{KEYS}&consistent").json()
        self.cluster_id = leader.status()["cluster_id"]
        wait_until("all agents have all keys", self.is_replicated)
        for agent in reversed(cluster.agents):
            agent.stop()

    def age_logs(self):
        # Until then, a server could do without its snapshot.
        oldest = {server: min(list_segments(server)) for server in self.cluster.servers}
        self.pad_until("all logs are purged", lambda s: not oldest[s].exists())
        # The loss of the last segment is hardest to detect if that does not record the purge.
        newest = {server: max(list_segments(server)) for server in self.cluster.servers}
        self.pad_until("there are new segments", lambda s: max(list_segments(s)) > newest[s])

    def pad_until(self, what, is_done):
        def probe():
            # A failed comparison takes space in the log, but none in the state.
            leader = self.cluster.leader()
            for _ in range(4):
                leader.must("PUT", "/v1/kv/padding?cas=1", os.urandom(500_000))
            return all(map(is_done, self.cluster.servers))

        wait_until(what, probe)

    def is_replicated(self):
        return all(a.must("GET", f"{KEYS}&stale").json() == self.keys for a in self.cluster.agents)

    def directory_of(self, name):
        return self.cluster.directory / name

    def copy_to(self, cluster, has_edge=False):
        """Adds the same agents at the same addresses, each with a disk of its own."""
        for original in self.cluster.agents if has_edge else self.cluster.servers:
            agent = cluster.add_agent(original.name, copy.deepcopy(original.config))
            agent.config["data_dir"] = str(agent.data_dir)
            cluster.mount_tmpfs(agent.data_dir)
            shutil.copytree(original.data_dir, agent.data_dir, dirs_exist_ok=True)
            if original in self.cluster.servers:
                cluster.servers.append(agent)

    def check_keys(self, agent):
        """Raises `Failure` for wrong keys or another cluster, and `Refused` for no service."""
        readiness = agent.call("GET", "/readyz")
        if readiness.status == 200:
            require(agent.status()["cluster_id"] == self.cluster_id, "there is a new cluster")
            response = agent.call("GET", f"{KEYS}&stale")
        else:
            response = agent.call("GET", f"{KEYS}&consistent", timeout=1)
        if response.status in (200, 404):
            keys = response.json() if response.status == 200 else []
            count = sum(key in self.keys for key in keys)
            require(keys == self.keys, f"{agent.name} serves {count} of {len(self.keys)} keys")
        for one in (readiness, response):
            if one.status != 200:
                raise Refused(f"{agent.name}: {one}")
        return True

    def check_everything(self, agent):
        self.check_keys(agent)
        local = agent.must("GET", "/v1/agent/services").json().get(f"app-{agent.name}", {})
        catalog = agent.must("GET", f"/v1/catalog/service/app-{agent.name}?stale").json()
        tags = [local.get("Tags"), *(row["ServiceTags"] for row in catalog)]
        if tags != [[MARKER], [MARKER]]:
            raise Refused(f"the registration at {agent.name} is lost or changed: {tags}")
        return True


def register_service(agent):
    service = {"Name": f"app-{agent.name}", "Port": 80, "Tags": [MARKER]}
    path = "/v1/agent/service/register"
    wait_until("a service is registered", lambda: agent.must("PUT", path, service))


def write_keys(server, prefix):
    for number in range(20):
        server.must("PUT", f"/v1/kv/data/{prefix}{number}", MARKER if number == 10 else "value")


def list_segments(server):
    return server.data_dir.glob("wal/*.wal")


def list_files(directory):
    """Returns relative paths by label. Of numbered files, it takes the first and the last."""
    series = {}
    for path in sorted(directory.rglob("*")):
        relative = path.relative_to(directory)
        label = re.sub(r"\d[\d-]*", "N", ":".join(relative.parts))
        series.setdefault(label, []).append(relative)
    files = {"data_dir": directory.relative_to(directory)}
    for label, paths in series.items():
        files[label.replace("N", "first")] = paths[0]
        files[label.replace("N", "last")] = paths[-1]
    return files
