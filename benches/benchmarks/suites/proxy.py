"""Upstreams beside nginx and HAProxy, in front of the same origin.

The proxy has one worker, alone on the first core. If the load or the origin is the bottleneck, the rates are
alike and only the CPU time differs. A request that takes 2 s fails the run.

http, tcp     HTTP/1 on SIZE connections (at most 2,000), proxied as HTTP or as TCP
connections   a new connection for each request
large         responses of 1 MB
http2, grpc   8 connections with 8 streams each; for http2, nginx speaks HTTP/1 to the origin
idle          the memory of SIZE connections that are idle after one response
"""

import contextlib
import re
import resource
import socket
import subprocess
import time
from pathlib import Path

from harness.server import Server
from harness.tools import need
from harness.wait import require

from benchmarks import proxies
from benchmarks.figures import CPU, P99, RATE, Figures, Metric, percentile
from benchmarks.load import WARM_UP_SECONDS
from benchmarks.proxies import BACKLOG, GREETING, LARGE_BYTES, PORTS, pin
from benchmarks.workloads import Run, Suite, Workload

# Lets the last requests of the measured window finish under the same load.
COOL_DOWN_SECONDS = 1
TIMEOUT_SECONDS = 2
MAX_CONNECTIONS = 2000
GRPC_PATH = "/grpc.health.v1.Health/Check"
GRPC_RESPONSE_BYTES = 7
WRK_REPORT = """
function done(summary, latency)
  local e = summary.errors
  io.write(string.format("RESULT %d %d %d %d\\n", summary.requests, summary.duration,
    latency:percentile(99), e.status + e.connect + e.read + e.write + e.timeout))
end
"""


def start(run: Run, grpc: bool = False) -> Server:
    # HAProxy reserves two files for each of its 8,000 clients.
    require(resource.getrlimit(resource.RLIMIT_NOFILE)[0] >= 16384, "the limit of open files is below 16,384")
    require(int(Path("/proc/sys/net/core/somaxconn").read_text()) >= BACKLOG, f"net.core.somaxconn is below {BACKLOG}")
    need("taskset", "util-linux")
    proxies.start_origins(run.fleet, run.options.origin if grpc else None)
    return proxies.start_proxy(run.fleet, run.contender.program)


def count_sockets(pid: int) -> int:
    return sum(file.is_socket() for file in Path(f"/proc/{pid}/fd").iterdir() if int(file.name) > 2)


def require_bodies(output: str, min_bytes: int) -> None:
    """h2load ignores grpc-status, but a failed call has no message."""
    data = re.search(r"\((\d+)\) data", output)
    require(data and int(data[1]) >= min_bytes, f"{output}responses had no body")


def run_h2load(
    run: Run, listener: str, connections: int, *flags: str, path: str = "/", body_bytes: int = len(GREETING)
) -> Figures:
    """Takes a window out of the log of all requests, because --warm-up-time would hide errors."""
    require(connections <= MAX_CONNECTIONS, f"the proxies' limits are set for {MAX_CONNECTIONS} connections")
    need("h2load", "nghttp2-client")
    proxy = start(run, listener == "grpc")
    log = Path(run.fleet.dir, "requests.tsv")
    duration = WARM_UP_SECONDS + run.options.seconds + COOL_DOWN_SECONDS
    command = [*pin(False), "h2load", f"-D{duration}s", f"-N{TIMEOUT_SECONDS}s", f"--log-file={log}"]
    command += [f"-c{connections}", *flags, f"http://{proxy.ip}:{PORTS[listener]}{path}"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as h2load:
        try:
            time.sleep(WARM_UP_SECONDS)
            before = proxy.cpu()
            begin = time.time()
            time.sleep(run.options.seconds)
            end = time.time()
            cpu = proxy.cpu() - before
            time.sleep(COOL_DOWN_SECONDS / 2)
            sockets = count_sockets(h2load.pid)
            output = h2load.communicate(timeout=30)[0]
        finally:
            h2load.kill()
    require(h2load.returncode == 0, f"{output}h2load failed")
    require(" 0 failed, 0 errored, 0 timeout" in output, f"{output}requests failed or timed out")
    # In a timed run, h2load continues without a connection that was closed, and reports no error.
    require(sockets == connections, f"{output}only {sockets} of {connections} connections stayed open")
    rows = [[int(field) for field in line.split()[:3]] for line in log.read_text().splitlines()]
    require(all(status == 200 for _, status, _ in rows), f"{output}a status was not 200")
    require(all(micros < TIMEOUT_SECONDS * 1e6 for _, _, micros in rows), f"{output}a request timed out")
    require_bodies(output, len(rows) * body_bytes)
    latencies = [micros for sent, _, micros in rows if begin <= sent / 1e6 < end]
    require(latencies, f"{output}no request finished after the warm-up")
    return {
        RATE: len(latencies) / (end - begin),
        P99: percentile(latencies, 0.99) / 1000,
        CPU: cpu / len(latencies) * 1e6,
    }


def grpc_flags(run: Run) -> list[str]:
    """Returns the flags with which h2load makes 8 calls at a time on each connection."""
    empty_message = run.fleet.write("empty", "\0" * 5)
    return ["-m8", "-d", empty_message, "-H", "te: trailers", "-H", "content-type: application/grpc"]


def measure_grpc(run: Run) -> Figures:
    return run_h2load(run, "grpc", 8, *grpc_flags(run), path=GRPC_PATH, body_bytes=GRPC_RESPONSE_BYTES)


def measure_connections(run: Run) -> Figures:
    """Uses wrk, because h2load would reconnect forever."""
    need("wrk", "wrk")
    proxy = start(run)
    command = [*pin(False), "wrk", "-t1", "-c16", f"--timeout={TIMEOUT_SECONDS}s", "-H", "Connection: close"]
    command += ["-s", run.fleet.write("report.lua", WRK_REPORT), f"http://{proxy.ip}:{PORTS['http']}/"]

    def run_wrk(seconds: int) -> Figures:
        before = proxy.cpu()
        output = subprocess.check_output([*command, f"-d{seconds}s"], text=True, timeout=seconds + 30)
        requests, micros, p99, errors = map(int, output.split("RESULT")[1].split())
        require(requests and not errors, f"{output}requests failed or timed out")
        return {RATE: requests / micros * 1e6, P99: p99 / 1000, CPU: (proxy.cpu() - before) / requests * 1e6}

    run_wrk(WARM_UP_SECONDS)
    return run_wrk(run.options.seconds)


def measure_idle(run: Run) -> Figures:
    proxy = start(run)
    with contextlib.ExitStack() as stack:

        def connect(count: int) -> float:
            for _ in range(count):
                connection = stack.enter_context(socket.create_connection((proxy.ip, PORTS["http"]), TIMEOUT_SECONDS))
                connection.sendall(b"GET / HTTP/1.1\r\nHost: origin\r\n\r\n")
                require(connection.recv(4096).startswith(b"HTTP/1.1 200"), "a status was not 200")
            return proxy.memory().anonymous

        before = connect(100)
        return {Metric("memory per connection, KiB", 2): (connect(run.size) - before) * 1024 / run.size}


PEERS = ("nginx", "haproxy")
SUITE: Suite = {
    "http": Workload(lambda run: run_h2load(run, "http", run.size, "--h1"), PEERS, (1, 64, 250, 512, 2000)),
    "tcp": Workload(lambda run: run_h2load(run, "tcp", run.size, "--h1"), ("haproxy",), (64, 512, 2000)),
    "connections": Workload(measure_connections, PEERS),
    "large": Workload(lambda run: run_h2load(run, "http", 16, "--h1", path="/large", body_bytes=LARGE_BYTES), PEERS),
    "http2": Workload(lambda run: run_h2load(run, "http2", 8, "-m8"), PEERS),
    "grpc": Workload(measure_grpc, PEERS),
    "idle": Workload(measure_idle, PEERS, (5000,)),
}
