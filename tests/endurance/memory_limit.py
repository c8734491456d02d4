"""Limits and measures the memory of agents.

Each limit is a cgroup below that of the test, as described in harness/cgroup.py.
Without a cgroup, the limit is RLIMIT_DATA, which also counts pages that were never touched.
"""

import contextlib
import os
import re
import resource
import threading
from pathlib import Path

from harness.cgroup import find_parent_cgroup, limit_cgroup
from harness.wait import Failure

from .cluster import Cluster

KIB = 1 << 10
MIB = 1 << 20
ROOT = Path(__file__).parents[2]
# The minimum that docs/guides/deploy.md states.
SERVER = 256 * MIB
# For an agent that a cell does not test.
AMPLE = 4096 * MIB
# What docs/reference/capacity.md adds to a size for RLIMIT_DATA.
RESERVED = 128 * MIB
SAMPLE_INTERVAL = 0.02


def read_sidecar_limit():
    values = (ROOT / "charts/remora/values.yaml").read_text()
    match = re.search(r"^sidecar:.*?limits: \{ memory: (\d+)(Mi|Gi)", values, re.MULTILINE | re.DOTALL)
    return int(match[1]) * {"Mi": MIB, "Gi": 1024 * MIB}[match[2]]


def read_anonymous_memory(agent):
    """Returns bytes, or 0 if the agent is not running."""
    if agent.is_running():
        with contextlib.suppress(OSError):
            status = Path(f"/proc/{agent.process.pid}/status").read_text()
            if match := re.search(r"RssAnon:\s*(\d+)", status):
                return int(match[1]) * KIB
    return 0


class LimitedCluster(Cluster):
    """Records the peak memory of its agents, and fails the cell if one of them has died."""

    def __enter__(self):
        super().__enter__()
        self.mechanism = "no limit"
        self.peaks = {}
        self.remarks = []
        self.done = threading.Event()
        threading.Thread(target=self.record_peaks, daemon=True).start()
        return self

    def __exit__(self, kind, error, traceback):
        if error:
            # A dying process closes its sockets before it has an exit status.
            self.done.wait(1)
        self.done.set()
        # A death is the cause of whatever else has failed.
        deaths = [
            f"{agent.name} died with {agent.process.returncode}"
            for agent in self.agents
            if agent.has_started() and agent.process.poll()
        ]
        death = Failure(f"{', '.join(deaths)}\n{error or ''}") if deaths else None
        super().__exit__(kind, death or error, traceback)
        if death:
            raise death

    def record_peaks(self):
        while not self.done.wait(SAMPLE_INTERVAL):
            for agent in self.agents:
                peak = self.peaks.get(agent.name, 0)
                self.peaks[agent.name] = max(peak, read_anonymous_memory(agent))

    def summarize(self):
        peaks = ", ".join(f"{name} {peak // MIB} MiB" for name, peak in list(self.peaks.items()))
        return "; ".join([self.mechanism, f"peak {peaks}", *self.remarks])

    def limit(self, agent, size):
        """Takes effect at the agent's next start."""
        group = find_parent_cgroup() / f"{self.directory.name}-{agent.name}-{size}"
        try:
            group.mkdir()
            self.cleanup.callback(group.rmdir)
            self.mechanism = limit_cgroup(group, size)
            agent.set_limits = lambda: (group / "cgroup.procs").write_text(str(os.getpid()))
        except OSError:
            self.limit_data_segment(agent, size + min(size, RESERVED))
        return agent

    def limit_data_segment(self, agent, size, workers=2):
        """Sets RLIMIT_DATA to exactly this size, even where a cgroup is available."""
        self.mechanism = "RLIMIT_DATA"
        # The limit counts the threads' stacks, so their number must not depend on the machine.
        agent.env["TOKIO_WORKER_THREADS"] = str(workers)
        agent.set_limits = lambda: resource.setrlimit(resource.RLIMIT_DATA, (size, size))
        return agent

    def start_server(self, size=SERVER, config=None):
        self.limit(self.add_servers(1, config)[0], size)
        return self.start_servers()[0]

    def start_server_with_data_limit(self, size, workers, config=None):
        self.limit_data_segment(self.add_servers(1, config)[0], size, workers)
        return self.start_servers()[0]

    def start_sidecar(self, policies=()):
        return self.limit(self.add_edge("edge", policies=policies), read_sidecar_limit()).start()

    def start_role(self, role):
        """Returns a limited server, or a limited edge of a large server."""
        if role == "server":
            return self.start_server()
        self.start_server(AMPLE)
        if role == "sidecar":
            return self.start_sidecar().wait_ready()
        self.add_policy("app", 'key_prefix "app/" { policy = "read" }')
        return self.start_sidecar(["app"]).wait_ready()
