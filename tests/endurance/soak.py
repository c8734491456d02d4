"""Churn with ever-new names and constant live data. Nothing may grow in the second half."""

import argparse
import collections
import contextlib
import doctest
import http.client
import itertools
import json
import os
import signal
import sys
import time
import uuid
from pathlib import Path

from harness.wait import Failure, require

from .cluster import Cluster, Refused, wait_until
from .memory_limit import KIB, MIB, read_anonymous_memory
from .memory_load import Connection, Mock, encode, resolve

# Seconds.
ROUND = 1
SAMPLE_INTERVAL = 5
# Rounds for which a name exists.
LIFETIME = 4
# Twice the longest retention period, which is that of tombstones.
STEADY_MINUTES = 30
# Per round. They fill the ring of recent changes in 12 minutes, and cause a snapshot every three.
PADDING_WRITES = 10
PADDING = bytes(36 * KIB)
PROXY_PORT = 9000
# Share of a kind of step that may fail, because a loaded machine causes elections.
MAX_FAILURES = 0.1
# Growth that counts as noise. The log is apart from the other files: it moves by whole segments.
TOLERANCES = {"memory KiB": 2048, "descriptors": 4, "log MiB": 32, "files KiB": 256, "series": 40}

POLICY = 'key_prefix "" { policy = "read" } service_prefix "" { policy = "write" } node_prefix "" { policy = "read" }'
TEMPLATE = """{{ range services }}{{ range service .Name }}{{ .ID }} {{ end }}{{ end }}
{{ range ls "soak" }}{{ keyOrDefault (print "soak/" .Key) "" }} {{ end }}"""


def find_floors(samples):
    """Returns the first decile of each third of the second half, which a sawtooth does not move."""
    bounds = [len(samples) * sixth // 6 for sixth in range(3, 7)]
    windows = [sorted(samples[start:end]) for start, end in itertools.pairwise(bounds)]
    return [window[len(window) // 10] for window in windows]


def is_growing(samples, tolerance):
    """Returns whether the floor rises twice in a row, and by more than `tolerance` in all.

    >>> def judge(curve):
    ...     return is_growing([curve(t) + t * 7919 % 5 for t in range(360)], 10)
    >>> judge(lambda t: t / 8), judge(lambda t: t // 50 * 8)  # leaks
    (True, True)
    >>> judge(lambda t: t % 26 * 4), judge(lambda t: t % 26 * 4 + t / 4)  # sawtooth, with a leak
    (False, True)
    >>> judge(lambda t: min(t, 190)), judge(lambda t: 99 * (t > 270))  # warm-up, a single step
    (False, False)
    """
    first, middle, last = find_floors(samples)
    return last - first > tolerance and min(middle - first, last - middle) > tolerance / 4


def measure(agent):
    agent.require_running()
    metrics = wait_until("there are metrics", lambda: agent.must("GET", "/metrics")).text
    sizes = collections.Counter()
    for path in agent.data_dir.rglob("*"):
        with contextlib.suppress(FileNotFoundError):
            sizes["log" if path.parent.name == "wal" else "files"] += path.stat().st_blocks * 512
    return {
        "memory KiB": read_anonymous_memory(agent) // KIB,
        "descriptors": len(os.listdir(f"/proc/{agent.process.pid}/fd")),
        "log MiB": sizes["log"] // MIB,
        "files KiB": sizes["files"] // KIB,
        "series": sum(not line.startswith("#") for line in metrics.splitlines()),
    }


def format_name(kind, number):
    return f"{kind}-{number:040}"


class Churn:
    """A step schedules its deletion first, because a failed write may still take effect."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.app = Mock(b"ok")
        cluster.add_servers(3, {"limits": {"history": "1m"}, "dns": {"ignore_acls": True}})
        cluster.start_servers()
        cluster.add_policy("soak", POLICY)
        relay = cluster.add_edge("relay", role="relay", has_disk=True).start().wait_ready()
        self.edges = [
            self.start_edge("edge", sources=[relay]),
            self.start_edge("limited", policies=["soak"]),
        ]
        self.agents = list(cluster.agents)
        # All pods share one join token, as those of a deployment do.
        self.pod = cluster.add_edge("pod", {"services": [{"name": "pod", "port": 80}]})
        self.deletions = collections.deque()
        self.attempts = collections.Counter()
        self.failures = collections.defaultdict(list)
        self.round = 0

    def start_edge(self, name, **options):
        edge = self.cluster.add_edge(name, {"dns": {"ignore_acls": True}}, has_disk=True, **options)
        listen = f"{edge.ip}:{PROXY_PORT}"
        edge.config["upstreams"] = [{"service": "*", "protocol": "http", "listen": listen}]
        template = {"contents": TEMPLATE, "engine": "consul-template"}
        edge.config["templates"] = [template | {"destination": str(edge.data_dir / "rendered")}]
        return edge.start().wait_ready()

    def run_round(self):
        # The periods are coprime with the number of agents, so each step visits all of them.
        periods = {
            self.register_node: 1,
            self.register_service: 1,
            self.lock_key: 1,
            self.lease_key: 1,
            self.use_token: 1,
            self.pad_log: 1,
            # Rare, because each adds 6 KiB to caches that would take hours to reach their bounds.
            self.look_up: 7,
            self.use_proxy: 7,
            self.replace_pod: 19,
        }
        self.round += 1
        for step, period in periods.items():
            if self.round % period == 0:
                self.attempt(step, self.agents[self.round % len(self.agents)])
        while self.deletions and self.deletions[0][0] <= self.round:
            self.attempt(self.delete, *self.deletions.popleft()[1:])

    def attempt(self, step, *arguments):
        self.attempts[step.__name__] += 1
        try:
            step(*arguments)
        except (Refused, OSError, http.client.HTTPException) as error:
            self.failures[step.__name__].append(str(error))

    def delete_later(self, agent, *request):
        self.deletions.append((self.round + LIFETIME, agent, *request))

    def delete(self, agent, *request):
        response = agent.call(*request)
        if response.status == 0 or response.status >= 500:
            self.delete_later(agent, *request)
        if response.status != 200:
            raise Refused(f"{request} at {agent.name}: {response}")

    def register_node(self, agent):
        name = format_name("external", self.round)
        self.delete_later(agent, "PUT", "/v1/catalog/deregister", {"Node": name})
        node = {"Node": name, "Address": "127.0.0.1", "Check": {"Name": name, "Status": "passing"}}
        service = {"Service": name, "Tags": [name], "Port": self.app.server_port}
        agent.must("PUT", "/v1/catalog/register", node | {"Service": service})

    def register_service(self, agent):
        name = format_name("local", self.round)
        self.delete_later(agent, "PUT", f"/v1/agent/service/deregister/{name}")
        # One service outlives its instances.
        service = {"Name": "stable" if self.round % 5 else name, "ID": name, "Address": "127.0.0.1"}
        service |= {"Port": self.app.server_port, "Check": {"HTTP": self.app.url, "Interval": "9s"}}
        agent.must("PUT", "/v1/agent/service/register", service)

    def lock_key(self, agent):
        name = format_name("lock", self.round)
        request = {"Name": name, "TTL": "10s", "Behavior": "delete"}
        session = agent.must("PUT", "/v1/session/create", request).json()["ID"]
        # The others expire.
        if self.round % 5:
            self.delete_later(agent, "PUT", f"/v1/session/destroy/{session}")
        agent.must("PUT", f"/v1/kv/soak/{name}?acquire={session}", name)

    def lease_key(self, agent):
        lease = agent.must("POST", "/v3/lease/grant", {"TTL": 5}).json()["ID"]
        key = encode(format_name("leased", self.round))
        agent.must("POST", "/v3/kv/put", {"key": key, "value": key, "lease": lease})

    def use_token(self, agent):
        accessor = str(uuid.uuid4())
        self.delete_later(agent, "DELETE", f"/v1/acl/token/{accessor}")
        identity = {"ServiceName": format_name("external", self.round)}
        request = {"AccessorID": accessor, "ServiceIdentities": [identity]}
        token = agent.must("PUT", "/v1/acl/token", request).json()["SecretID"]
        agent.must("GET", "/v1/acl/token/self", token=token)

    def pad_log(self, _agent):
        """The comparison fails, so the value enters the log, but adds no noise to the history."""
        connections = [Connection(self.agents[0]) for _ in range(PADDING_WRITES)]
        for connection in connections:
            connection.send("PUT", "/v1/kv/padding?cas=1", PADDING)
        for connection in connections:
            with contextlib.closing(connection):
                if (response := connection.receive()).status != 200:
                    raise Refused(str(response))

    def look_up(self, agent):
        for kind in ("external", "missing"):
            name = format_name(kind, self.round)
            agent.must("GET", f"/v1/health/service/{name}?index=1&wait=10ms")
            if not resolve(agent, f"{name}.service.consul"):
                raise Refused(f"no DNS response from {agent.name}")

    def use_proxy(self, _agent):
        hosts = ("stable", format_name("external", self.round - LIFETIME // 2))
        for edge, host in itertools.product(self.edges, hosts):
            with contextlib.closing(http.client.HTTPConnection(edge.ip, PROXY_PORT, 10)) as client:
                client.request("GET", "/", headers={"Host": host})
                if (status := client.getresponse().status) != 200:
                    raise Refused(f"{host} through {edge.name}: {status}")

    def replace_pod(self, _agent):
        has_failed = self.pod.has_started() and not self.pod.is_ready()
        self.pod.stop(signal.SIGKILL if self.round % 2 else signal.SIGTERM)
        self.pod.config["node"] = format_name("pod", self.round)
        self.pod.start()
        if has_failed:
            raise Refused("a pod has not become ready")

    def require_success(self):
        """A load that was refused proves nothing."""
        for step, errors in self.failures.items():
            summary = f"{step} failed {len(errors)} of {self.attempts[step]} times: {errors[-1]}"
            require(len(errors) <= MAX_FAILURES * self.attempts[step], summary)
            print(summary)
        for edge in self.edges:
            rendered = (edge.data_dir / "rendered").read_text()
            require("lock-" in rendered, f"{edge.name} has rendered no key")


def run_churn(churn, minutes):
    """Returns the samples by agent and resource. After a delay, the rounds catch up."""
    samples = {agent.name: collections.defaultdict(list) for agent in churn.agents}
    begun = time.monotonic()
    while (elapsed := churn.round * ROUND) < minutes * 60:
        time.sleep(max(0, begun + elapsed - time.monotonic()))
        churn.run_round()
        if elapsed % SAMPLE_INTERVAL == 0:
            for agent in churn.agents:
                for resource, value in measure(agent).items():
                    samples[agent.name][resource].append(value)
        if elapsed % 60 == 0 and elapsed:
            memory = ", ".join(f"{name} {rows['memory KiB'][-1]}" for name, rows in samples.items())
            failures = sum(map(len, churn.failures.values()))
            print(f"minute {elapsed / 60:.0f}: {failures} failed steps; KiB: {memory}", flush=True)
    return samples


def report(samples):
    """Prints the table, and returns what grows."""
    growing = []
    print(f"{'agent':9}{'resource':12}{'floors of the second half':>27}{'peak':>9}{'tolerance':>11}")
    for (resource, tolerance), name in itertools.product(TOLERANCES.items(), samples):
        values = samples[name][resource]
        verdict = "ok"
        if is_growing(values, tolerance):
            verdict = "GROWS"
            growing.append(f"{resource} of {name}")
        figures = "".join(f"{value:9}" for value in [*find_floors(values), max(values)])
        print(f"{name:9}{resource:12}{figures}{tolerance:11}  {verdict}")
    return growing


def main():
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    parser = argparse.ArgumentParser(prog="tests/endurance/run-soak", description=__doc__)
    parser.add_argument("minutes", type=int, metavar="MINUTES")
    parser.add_argument("--samples", type=Path, metavar="FILE", help="write all samples as JSON")
    arguments = parser.parse_args()
    if arguments.minutes < 1:
        parser.error("MINUTES must be at least 1")
    if arguments.minutes < STEADY_MINUTES:
        print(f"warning: below {STEADY_MINUTES} minutes, bounded tables still grow in the second half")
    require(not doctest.testmod().failed, "the verdict fails its own examples")
    with Cluster(acl=True) as cluster:
        churn = Churn(cluster)
        samples = run_churn(churn, arguments.minutes)
        if arguments.samples:
            arguments.samples.write_text(json.dumps(samples))
        growing = report(samples)
        churn.require_success()
    require(not growing, f"still growing: {', '.join(growing)}")
    print("ok: nothing grows")


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit("\n    ".join([f"FAILED: {failure}", *getattr(failure, "__notes__", [])]))
