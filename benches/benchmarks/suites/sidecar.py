"""What an app notices of its sidecar, which is an edge of three servers.

memory    the sidecar's own memory, with a service, an upstream and a template
latency   what a proxy adds to the median of requests on one connection, beside HAProxy, as in proxy:http-1
death     from the failure of one of two instances to the last call that reaches it. It then closes each connection
          without a response. Its own sidecar checks it every second, and the caller makes up to 500 calls per second,
          in round robin
file      from the write of a key at a server until the sidecar has replaced its file, SIZE times
"""

import contextlib
import http.server
import json
import statistics
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from harness.client import Client
from harness.server import Server, request
from harness.tools import need
from harness.wait import require, wait_until

from benchmarks import proxies
from benchmarks.figures import ANONYMOUS, RESIDENT, Figures, Metric
from benchmarks.suites import files, proxy
from benchmarks.workloads import Run, Suite, Workload

SERVERS = 3
APP_PORT = 18080
UPSTREAM_PORT = 19000
SETTLE_SECONDS = 3
LATENCY_REQUESTS = 20_000
CALL_PAUSE_SECONDS = 0.002
ADDED_LATENCY = Metric("added latency, us")


class App(http.server.ThreadingHTTPServer):
    has_failed = False
    last_call = 0.0


class Handler(http.server.BaseHTTPRequestHandler):
    server: App

    def do_GET(self) -> None:
        if self.path != "/health":
            self.server.last_call = time.monotonic()
        if not self.server.has_failed:
            self.send_response_only(200)
            self.send_header("Content-Length", "0")
            self.end_headers()


@contextlib.contextmanager
def start_pod(run: Run, number: int) -> Iterator[tuple[App, Server, Path]]:
    """Starts an instance of `web` with its sidecar. Also yields the file that has the value of the key `color`."""
    ip = run.fleet.ip(SERVERS + number)
    file = Path(run.fleet.dir, f"pod-{number}", "color")
    file.parent.mkdir()
    check = {"http": f"http://{ip}:{APP_PORT}/health", "interval": "1s"}
    # The default policy may prefer one instance before any has failed.
    upstream = {"service": "web", "listen": f"{ip}:{UPSTREAM_PORT}", "protocol": "http", "balance": "round_robin"}
    config = {
        "services": [{"name": "web", "address": ip, "port": APP_PORT, "checks": [check]}],
        "upstreams": [upstream],
        "templates": [{"destination": str(file), "contents": "{{ key('color') }}"}],
    }
    extra = "\n".join(f"{key}: {json.dumps(value)}" for key, value in config.items())
    with App((ip, APP_PORT), Handler) as app:
        threading.Thread(target=app.serve_forever).start()
        try:
            yield app, run.fleet.agent(SERVERS + number, False, range(SERVERS), extra, dns=True).wait_ready(), file
        finally:
            app.shutdown()


def start_servers(run: Run) -> Client:
    client = Client(run.start(SERVERS)[0])
    client.call("PUT", "/v1/kv/color", "blue")
    return client


def call(sidecar: Server) -> bool:
    return request(sidecar.ip, "GET", "/", port=UPSTREAM_PORT)[0] == 200


def measure_memory(run: Run) -> Figures:
    start_servers(run)
    with start_pod(run, 0) as (_, sidecar, _):
        wait_until("a call succeeds", lambda: call(sidecar))
        time.sleep(SETTLE_SECONDS)
        memory = sidecar.memory()
    return {ANONYMOUS: memory.anonymous, RESIDENT: memory.resident}


def median_latency(run: Run, ip: str) -> float:
    """Returns microseconds."""
    log = Path(run.fleet.dir, f"{ip}.tsv")
    command = [*proxies.pin(False), "h2load", "--h1", f"-n{LATENCY_REQUESTS}", f"--log-file={log}"]
    output = subprocess.check_output([*command, f"http://{ip}:{proxies.PORTS['http']}/"], text=True, timeout=120)
    require(f"status codes: {LATENCY_REQUESTS} 2xx" in output, f"{output}requests failed")
    return statistics.median(int(line.split()[2]) for line in log.read_text().splitlines())


def measure_latency(run: Run) -> Figures:
    need("h2load", "nghttp2-client")
    proxied = median_latency(run, proxy.start(run).ip)
    return {ADDED_LATENCY: proxied - median_latency(run, run.fleet.ip(proxies.ORIGIN))}


def measure_death(run: Run) -> Figures:
    start_servers(run)
    with start_pod(run, 0) as (survivor, caller, _), start_pod(run, 1) as (victim, _, _):
        wait_until("both instances get calls", lambda: call(caller) and survivor.last_call and victim.last_call)
        victim.has_failed = True
        failed_at = time.monotonic()
        failed_calls = 0
        while time.monotonic() < failed_at + run.options.seconds:
            failed_calls += not call(caller)
            time.sleep(CALL_PAUSE_SECONDS)
        require(victim.last_call > failed_at, "no call has reached the failed instance")
        healthy = Client(caller).call("GET", "/v1/health/service/web?passing")
        require(len(healthy) == 1, "the failed instance is still listed, so later calls may reach it")
    return {
        Metric("from the failure to the last call, ms"): (victim.last_call - failed_at) * 1000,
        Metric("failed calls"): failed_calls,
    }


def measure_file(run: Run) -> Figures:
    client = start_servers(run)
    with start_pod(run, 0) as (_, _, file), files.Renames(file.parent) as renames:
        values = map(str, range(run.size))
        return files.summarize([renames.time_change(client, "/v1/kv/color", it, [file.name], it) for it in values])


SUITE: Suite = {
    "memory": Workload(measure_memory),
    "latency": Workload(measure_latency, ("haproxy",)),
    "death": Workload(measure_death),
    "file": Workload(measure_file, sizes=(30,)),
}
