"""What apps do all the time: calls, lookups, reads of a rendered file, and registrations."""

import contextlib
import http.client
import itertools
import socket
import threading
import time
from dataclasses import dataclass
from functools import partial

from harness.server import request
from harness.wait import Failure, require

from .cluster import DEADLINE, wait_until

# Seconds between two attempts of one activity.
PAUSE = 0.3
# Shorter than an election, so that a registration falls into each.
REGISTRATION_PAUSE = 0.5
# Seconds after which a lookup moves on from a frozen server.
SERVER_TIMEOUT = 1


@dataclass
class Miss:
    """A failed attempt. Times are those of the monotonic clock."""

    begun: float
    ended: float
    error: str

    def overlaps(self, other):
        return self.begun <= other.ended and other.begun <= self.ended


class Activity:
    """Repeats an attempt in a thread on a host. `control` does the same without an agent."""

    def __init__(self, name, host, attempt, control=None, pause=PAUSE):
        self.name = name
        self.host = host
        self.attempt = attempt
        self.control = control
        self.pause = pause
        self.attempts = 0
        self.misses = []

    def start(self, stopping):
        self.thread = threading.Thread(target=self.repeat, args=[stopping], daemon=True)
        self.thread.start()

    def repeat(self, stopping):
        self.host.enter()
        while True:
            begun = time.monotonic()
            self.attempts += 1
            try:
                self.attempt()
            except Exception as error:  # noqa: BLE001 - a thread that ends would hide all later misses
                self.misses.append(Miss(begun, time.monotonic(), f"{type(error).__name__}: {error}"))
            if stopping.wait(self.pause):
                return

    def describe_misses(self, origin):
        """Returns None if the control has failed whenever this has."""
        excuses = self.control.misses if self.control else []
        misses = [miss for miss in self.misses if not any(map(miss.overlaps, excuses))]
        if not misses:
            return None
        period = f"from {misses[0].ended - origin:.1f} s to {misses[-1].ended - origin:.1f} s"
        return f"{self.name}: {len(misses)} of {self.attempts} failed, {period}: {misses[0].error}"


class Workload:
    """Activities that start and stop together."""

    def __init__(self):
        self.activities = []
        self.stopping = threading.Event()

    def start(self):
        self.stopping.clear()
        for activity in self.activities:
            activity.start(self.stopping)

    def stop(self):
        """Lets the current attempts finish. Each has a timeout."""
        self.stopping.set()
        for activity in self.activities:
            activity.thread.join()


class Caller(Workload):
    """Uses every app through the caller's edge, and directly."""

    def __init__(self, site):
        super().__init__()
        self.site = site
        self.host = site.network.hosts[site.caller]
        self.controls = []
        self.open_streams = set()
        # The addresses whose absence is no failure.
        self.excused = set()
        for app in site.apps:
            self.add_calls(f"short calls to {app.name}", app, partial(self.call, "/short"))
            self.add_calls(f"slow calls to {app.name}", app, partial(self.call, "/slow"))
            self.add_calls(f"streams from {app.name}", app, self.follow_stream)
            self.add(f"lookups of {app.name}", partial(self.resolve, app))
        self.add("reads of the file", self.read_file)
        self.add("lookups at the servers", self.read_catalog)

    def add(self, name, attempt, control=None):
        self.activities.append(Activity(name, self.host, attempt, control))
        return self.activities[-1]

    def add_calls(self, name, app, send):
        callees = itertools.cycle(self.site.callees)
        control = self.add(f"direct {name}", lambda: send(app, next(callees).ip, app.port))
        self.controls.append(control)
        self.add(name, partial(send, app, self.site.caller.ip, app.upstream_port), control)

    def wait_streaming(self):
        """A stream must be open before an event to be exposed to it."""
        wait_until("all streams are open", lambda: len(self.open_streams) == 2 * len(self.site.apps))

    def excuse_streams(self):
        """A stream does not outlast the process of its proxy."""
        self.controls += [one for one in self.activities if one.name.startswith("streams")]

    def call(self, path, app, ip, port):
        status, body = request(ip, "GET", path, port=port, timeout=DEADLINE)
        require((status, body) == (200, app.line), f"{status} {body[:200]}")

    def follow_stream(self, app, ip, port):
        with contextlib.closing(http.client.HTTPConnection(ip, port, timeout=DEADLINE)) as connection:
            connection.request("GET", "/stream")
            response = connection.getresponse()
            if response.status != 200:
                raise Failure(f"{response.status} {response.read(200)}")
            while not self.stopping.is_set():
                require(response.readline() == app.line, "the stream has ended")
                self.open_streams.add(port)

    def resolve(self, app):
        self.require_instances(app, resolve(app.name))

    def read_file(self):
        for app in self.site.apps:
            self.require_instances(app, self.site.read_file(app.name))

    def read_catalog(self):
        """What callers elsewhere see. An edge that is cut off with the callees misses their expiry."""
        for app in self.site.apps:
            path = f"/v1/health/service/{app.name}?passing&consistent"
            responses = (server.call("GET", path, timeout=SERVER_TIMEOUT) for server in self.site.servers)
            # An event may leave no server that can respond.
            if response := next((one for one in responses if one.status == 200), None):
                self.require_instances(app, [row["Node"]["Address"] for row in response.json()])

    def require_instances(self, app, addresses):
        found = {*addresses, *self.excused}
        missing = [callee.name for callee in self.site.callees if callee.ip not in found]
        require(not missing, f"{app.name} is missing on {' and '.join(missing)}")


class Registrar(Workload):
    """Registers one new service after the other at an edge. Like most apps, it never retries."""

    def __init__(self, site, edge):
        super().__init__()
        self.edge = edge
        self.accepted = []
        self.numbers = itertools.count()
        host = site.network.hosts[edge]
        self.activities = [Activity("registrations", host, self.register, pause=REGISTRATION_PAUSE)]

    def register(self):
        name = f"new-{next(self.numbers)}"
        self.edge.must("PUT", "/v1/agent/service/register", {"Name": name, "Port": 80}, token="")
        self.accepted.append(name)


def resolve(service):
    """Returns the addresses that glibc finds."""
    try:
        results = socket.getaddrinfo(f"{service}.service.remora", None, type=socket.SOCK_STREAM)
    except socket.gaierror as error:
        raise Failure(f"{service}: {error.strerror}") from error
    return {address[0] for *_, address in results}
