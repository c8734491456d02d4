"""The cells apps/health/CASE/PROTOCOL: which instances lose their traffic, and which keep it.

The caller has a fixed number of workers, so an instance that holds on to calls can stop it.
"""

import contextlib
import select
import signal
import socket
import sys
import threading
import time
from dataclasses import dataclass
from functools import partial

from harness.server import Server
from harness.wait import require

from . import apps_protocols
from .apps_site import Site, start_all
from .cluster import Cluster, die_with_parent, observe, wait_until

WORKERS = 8
PORT = 8001
UPSTREAM_PORT = 9001
# Seconds: between a worker's calls, and after which it gives one up. No case lasts that long.
PAUSE = 0.01
PATIENCE = 120
# The same for a worker that does give up.
IMPATIENCE = 2
# Seconds in which the upstream must find the sick instance, with a margin for a busy machine.
DETECTION = 5
# Seconds for which the calls are observed then.
WINDOW = 6
# The calls from which the upstream has learned what is usual.
WARM_UP_CALLS = 300


@dataclass
class Call:
    """`ended` is None while it is open. It has either the instance that has answered, or an error."""

    begun: float
    ended: float | None = None
    instance: str | None = None
    error: str | None = None


class Scene:
    """A caller, and the instances of one service, each with its own host and agent."""

    def __init__(self, cluster, protocol, count, has_fallback, has_zones=False):
        self.protocol = protocol
        self.calls = []
        self.site = site = Site(cluster, "edge")
        site.start_servers(1, {"cluster": {"max_expiry_pause": "0s"}})
        self.callees = [site.add_edge(f"callee{number}") for number in range(count)]
        self.instances = [self.start_instance(callee) for callee in self.callees]
        self.caller = site.add_edge("caller")
        listen = f"{self.caller.ip}:{UPSTREAM_PORT}"
        kind = "tcp" if protocol == "tcp" else "http"
        upstream = {"service": "app", "listen": listen, "protocol": kind}
        if has_fallback:
            upstream["fallback"] = [{"service": "spare"}]
            self.callees[-1].config["services"][0]["name"] = "spare"
            self.callees[0].config["services"][0]["checks"][0]["timeout"] = "1s"
        if has_zones:
            for zone, edge in [(0, self.caller), *enumerate(self.callees)]:
                edge.config["locality"] = {"region": "region", "zone": f"zone{zone}"}
        self.caller.config["upstreams"] = [upstream]
        start_all([*self.callees, self.caller])
        wait_until("the upstream has all instances", lambda: self.count_instances("ok", "fallback") == count)

    def start_instance(self, edge):
        site = self.site
        arguments = [self.protocol, edge.name, str(PORT), site.mode_file(edge)]
        log = site.cluster.directory / f"app-{edge.name}.log"
        instance = Server([sys.executable, "-P", apps_protocols.__file__, *arguments], edge.ip, log)

        def prepare_child():
            site.network.hosts[edge].enter()
            die_with_parent()

        instance.before_exec = prepare_child
        site.cluster.cleanup.callback(instance.end, signal.SIGKILL)
        check = {"http": f"http://127.0.0.1:{PORT + 1}/", "interval": "1s", "timeout": "30s"}
        edge.config["services"] = [{"name": "app", "port": PORT, "checks": [check]}]
        return instance.start()

    def count_instances(self, *states):
        return sum(row["state"] in states for row in self.caller.status()["upstreams"])

    def start_workers(self):
        for _ in range(WORKERS):
            threading.Thread(target=self.work, daemon=True).start()
        wait_until("the first calls are answered", lambda: len(self.calls) > WARM_UP_CALLS)

    def work(self, patience=PATIENCE):
        self.site.network.hosts[self.caller].enter()
        client = None
        while True:
            call = Call(time.monotonic())
            self.calls.append(call)
            try:
                address = (self.caller.ip, UPSTREAM_PORT)
                client = client or apps_protocols.CLIENTS[self.protocol](address, patience)
                call.instance = client.call()
            except Exception as error:  # noqa: BLE001 - a worker that ends would hide all later calls
                client, call.error = None, f"{type(error).__name__}: {error}"
            call.ended = time.monotonic()
            time.sleep(PAUSE)

    def set_modes(self, *modes):
        for callee, mode in zip(self.callees, modes, strict=False):
            self.site.mode_file(callee).write_text(mode)

    def observe_calls(self, seconds):
        """Returns the calls that begin in this time."""
        first = len(self.calls)
        observe(seconds, self.caller.require_running)
        return self.calls[first:]

    def wait_answered_by_all(self):
        first, names = len(self.calls), {callee.name for callee in self.callees}
        wait_until("all instances answer", lambda: names <= {call.instance for call in self.calls[first:]})


def require_no_error(calls):
    errors = [call.error for call in calls if call.error]
    require(not errors, f"{len(errors)} of {len(calls)} calls have failed: {errors[:1]}")


@contextlib.contextmanager
def frozen(scene):
    scene.instances[0].process.send_signal(signal.SIGSTOP)
    yield
    scene.instances[0].process.send_signal(signal.SIGCONT)


@contextlib.contextmanager
def deadlocked(scene):
    scene.set_modes("deadlocked")
    yield
    scene.set_modes("")


def dark(scene):
    return scene.site.network.isolate(scene.callees[0])


def loses_traffic(fault, scene):
    """The caller goes on with the other instances, and the sick one returns by itself."""
    with fault(scene):
        scene.observe_calls(DETECTION)
        calls = scene.observe_calls(WINDOW)
        scene.observe_calls(1)
        require(len(calls) > WINDOW * WORKERS, f"the caller has made only {len(calls)} calls")
        require(scene.count_instances("ok") == 2, "the upstream does not report the sick instance")
        # One may be a trial.
        stuck = [call for call in calls if call.ended is None or call.error]
        require(len(stuck) <= 1, f"the sick instance still gets calls: {stuck}")
        if fault is dark and scene.protocol == "http":
            # The agent retries the calls that the host has not acknowledged.
            earlier = scene.calls[: scene.calls.index(calls[0])]
            wait_until("the earlier calls end", lambda: sum(call.ended is None for call in earlier) <= 1)
            require_no_error(earlier)
    scene.wait_answered_by_all()


def keeps_traffic(modes, scene):
    scene.set_modes(*modes)
    calls = scene.observe_calls(DETECTION + WINDOW)
    require_no_error(calls)
    require(" is suspect" not in scene.caller.log(), "an instance was suspect")
    scene.wait_answered_by_all()


def pause(scene):
    with frozen(scene):
        scene.observe_calls(1)
    keeps_traffic([], scene)


def slow_beside_failing(scene):
    """A quick error is no answer, so it does not make the slow instances suspect."""
    scene.set_modes("slow", "slow", "failing")
    answered = {call.instance for call in scene.observe_calls(DETECTION + WINDOW)}
    require({"callee0", "callee1"} <= answered, f"only {answered} have answered")
    require(" is suspect" not in scene.caller.log(), "an instance was suspect")


def lose_agent(scene):
    scene.callees[0].kill()
    server = scene.site.servers[0]
    wait_until("the instance is critical", lambda: not server.must("GET", "/v1/health/service/app?passing").json())
    scene.observe_calls(WINDOW)
    require_no_error(scene.calls)


def deadlock_among_long_polls(scene):
    """The slow calls delay the verdict, and the sick instance must not take all workers meanwhile."""
    scene.set_modes(*["long-polls"] * 3)
    scene.observe_calls(DETECTION + WINDOW)
    scene.set_modes("deadlocked")
    scene.observe_calls(2 * (DETECTION + WINDOW))
    calls = list(scene.calls)
    scene.observe_calls(apps_protocols.LONG_POLL + 1)
    require_no_error(calls)
    # It gets three, and may get more while a long poll has just made its peers seem slow.
    stuck = sum(call.ended is None for call in calls)
    require(stuck <= WORKERS - 2, f"the sick instance has taken {stuck} workers")


def use_fallback(scene):
    """The calls that wait have no peer to be compared with, so the caller gets further workers."""
    require({call.instance for call in scene.calls} <= {"callee0", None}, "the fallback was used too early")
    with frozen(scene):
        scene.observe_calls(DETECTION)
        scene.start_workers()
        calls = scene.observe_calls(WINDOW)
        require_no_error(calls)
        require({call.instance for call in calls} - {None} == {"callee1"}, "the fallback has not taken over")
    scene.wait_answered_by_all()


def idle_pool(scene):
    """Connections on which the client has not spoken are no unanswered calls."""
    scene.site.network.hosts[scene.caller].enter()
    pool = [socket.create_connection((scene.caller.ip, UPSTREAM_PORT)) for _ in range(2 * WORKERS)]
    scene.site.network.router.enter()
    keeps_traffic([], scene)
    closed, _, _ = select.select(pool, [], [], 0)
    require(not closed, f"{len(closed)} idle connections were closed")


# The number of instances, and what happens to them.
CASES = {
    "frozen": (3, partial(loses_traffic, frozen)),
    "deadlocked": (3, partial(loses_traffic, deadlocked)),
    "deadlocked-among-long-polls": (3, deadlock_among_long_polls),
    "dark-host": (3, partial(loses_traffic, dark)),
    "fallback": (2, use_fallback),
    "all-slow": (3, partial(keeps_traffic, ["slow"] * 3)),
    "long-polls": (3, partial(keeps_traffic, ["long-polls"] * 3)),
    "idle-pool": (3, idle_pool),
    "pause": (3, pause),
    "slow-beside-failing": (3, slow_beside_failing),
    "only-instance-slow": (1, partial(keeps_traffic, ["slow"])),
    "only-agent-lost": (1, lose_agent),
}


def cells():
    plays = {name: partial(play, *case) for name, case in CASES.items()} | {"alone-in-zone": play_alone_in_zone}
    return {
        f"apps/health/{name}/{protocol}": partial(function, protocol)
        for name, function in plays.items()
        for protocol in apps_protocols.CLIENTS
    }


def play(count, happen, protocol):
    with Cluster() as cluster:
        scene = Scene(cluster, protocol, count, has_fallback=happen is use_fallback)
        scene.start_workers()
        happen(scene)


def play_alone_in_zone(protocol):
    """The only instance in the zone of a caller with one worker hangs before its first call."""
    with Cluster() as cluster:
        scene = Scene(cluster, protocol, 3, has_fallback=False, has_zones=True)
        with deadlocked(scene):
            threading.Thread(target=scene.work, args=[IMPATIENCE], daemon=True).start()
            wait_until("the other zones answer", lambda: len(scene.calls) > WARM_UP_CALLS)
            failed = [call for call in scene.calls if call.error]
            # Three show the silence, and a slow machine may see a trial.
            require(len(failed) <= 4, f"{len(failed)} calls have failed")
        wait_until("the calls return to their zone", lambda: {it.instance for it in scene.calls[-20:-1]} == {"callee0"})
