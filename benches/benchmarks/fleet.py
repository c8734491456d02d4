"""Starts, queries, measures and stops agents, etcd and Consul on loopback."""

import contextlib
import functools
import http.client
import json
import os
import resource
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Any, NamedTuple, Self, TypeVar

ROOT = str(Path(__file__).resolve().parents[2])
T = TypeVar("T")


class Failure(SystemExit):
    """Ends the script with a message instead of a traceback."""


@functools.cache
def need(program: str, package: str) -> None:
    """Installs the Debian package if the program is missing."""
    script = f". scripts/lib/need; need {program} {package}"
    subprocess.run(["bash", "-euo", "pipefail", "-c", script], cwd=ROOT, check=True)


def check_program(path: str) -> str:
    if not os.path.isfile(path) or not os.access(path, os.X_OK):
        raise Failure(f"there is no program {path}")
    return os.path.abspath(path)


def binary() -> str:
    """Returns the program to measure: $REMORA, or else the one that scripts/build makes."""
    if program := os.environ.get("REMORA"):
        return check_program(program)
    built = subprocess.check_output([f"{ROOT}/scripts/build"], text=True)
    return check_program(os.path.join(ROOT, built.strip()))


@functools.cache
def bench(name: str) -> str:
    """Returns the program of benches/NAME.rs: the one in $NAME, or else a new build."""
    if program := os.environ.get(name.upper()):
        return check_program(program)
    build = ["cargo", "bench", "-p", "remora-benches", "--locked", "--no-run", "--message-format", "json"]
    messages = map(json.loads, subprocess.check_output([*build, "--bench", name], cwd=ROOT).splitlines())
    return str(next(each["executable"] for each in messages if each.get("target", {}).get("kind") == ["bench"]))


@functools.cache
def peer(name: str) -> str:
    """Fetches etcd or Consul, and returns the program."""
    subprocess.run([f"{ROOT}/scripts/lib/peers", f"{ROOT}/target/peers", name], check=True, stdout=sys.stderr)
    return f"{ROOT}/target/peers/{name}"


def request(
    ip: str, method: str, path: str, body: str | bytes | None = None, port: int = 8500, timeout: float = 5
) -> tuple[int, bytes]:
    """Sends one request on a new connection. Returns status and body."""
    with contextlib.closing(http.client.HTTPConnection(ip, port, timeout=timeout)) as connection:
        connection.request(method, path, body)
        response = connection.getresponse()
        return response.status, response.read()


def await_(what: str, check: Callable[[], T | None], timeout: float = 60, interval: float = 0.02) -> T:
    """Retries `check` until it returns a true value. Fails with the last error after the timeout."""
    deadline = time.monotonic() + timeout
    last_error = None
    while time.monotonic() < deadline:
        try:
            if found := check():
                return found
        except (OSError, http.client.HTTPException, ValueError, KeyError) as error:
            last_error = error
        time.sleep(interval)
    raise Failure(f"{what}: not within {timeout} s ({last_error})")


class Memory(NamedTuple):
    """In megabytes of 2^20 bytes."""

    resident: float
    anonymous: float
    peak: float


class Server:
    """A process that can be stopped and started again. `port` is that of its HTTP API."""

    def __init__(
        self, arguments: Sequence[str | Path], ip: str, log: str | Path, token: str = "", port: int = 8500
    ) -> None:
        self.arguments = arguments
        self.ip = ip
        self.log = log
        self.token = token
        self.port = port
        self.start()

    def start(self) -> None:
        environment = {**os.environ, "REMORA_JOIN_TOKEN": self.token}
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen(self.arguments, stdout=log, stderr=log, env=environment)
        self.stopped = False

    @property
    def pid(self) -> int:
        return self.process.pid

    @property
    def address(self) -> str:
        return f"{self.ip}:{self.port}"

    def end(self, how: int) -> None:
        self.stopped = True
        self.process.send_signal(how)
        self.process.wait()

    def cpu(self) -> float:
        """Returns the CPU time so far in seconds, including that of workers and of finished threads."""
        return sum(map(process_cpu, process_tree(self.pid)))

    def memory(self) -> Memory:
        return process_memory(self.pid)


def process_memory(pid: int) -> Memory:
    texts = [Path(f"/proc/{each}/status").read_text() for each in process_tree(pid)]
    fields = ("VmRSS:", "RssAnon:", "VmHWM:")
    return Memory(*(sum(int(text.split(field)[1].split()[0]) for text in texts) / 1024 for field in fields))


def process_tree(pid: int) -> list[int]:
    """Returns a process, and the workers that its main thread has forked, as nginx and NSD do."""
    try:
        children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    except (FileNotFoundError, ProcessLookupError):
        return []
    return [pid, *(each for child in children for each in process_tree(int(child)))]


def process_cpu(pid: int) -> float:
    # The id that clock_getcpuclockid(3) returns. This clock counts nanoseconds, not ticks.
    return time.clock_gettime(~pid << 3 | 2)


def thread_cpu(pid: int, name: str) -> dict[str, float]:
    """Returns the CPU time of each thread with this name, by its id."""
    times = {}
    for task in Path(f"/proc/{pid}/task").iterdir():
        # A thread may end meanwhile.
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            _, has_name, rest = (task / "stat").read_text().partition(f" ({name}) ")
            if has_name:
                user, system = rest.split()[11:13]
                times[task.name] = (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")
    return times


def cpu(servers: Iterable[Server]) -> float:
    return sum(server.cpu() for server in servers)


class Fleet:
    """The processes of one run, on 127.NETWORK.0.0/16. They are killed at the end of the `with` block."""

    def __init__(self, network: int, remora: str | None = None) -> None:
        self.network = network
        self.remora = remora or binary()
        self.tokens = subprocess.check_output([self.remora, "join-token", "--offline"], text=True).split("\n")
        # Not in /tmp, which may be in memory.
        os.makedirs(f"{ROOT}/target", exist_ok=True)
        self.dir = tempfile.mkdtemp(prefix="bench.", dir=f"{ROOT}/target")
        self.running: list[Server] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if isinstance(error, Exception | Failure):
            self.print_logs()
        # The instrumented program of scripts/lib/train writes its profile when it exits.
        how = signal.SIGTERM if "LLVM_PROFILE_FILE" in os.environ else signal.SIGKILL
        for server in reversed(self.running):
            if server.process.poll() is None:
                workers = process_tree(server.pid)[1:]
                server.end(how)
                for pid in workers:
                    with contextlib.suppress(ProcessLookupError):
                        os.kill(pid, signal.SIGKILL)
        shutil.rmtree(self.dir)

    def print_logs(self) -> None:
        for server in self.running[:5]:
            for line in Path(server.log).read_text(errors="replace").splitlines()[-5:]:
                print(f"{Path(server.log).name}: {line}", file=sys.stderr)

    def check_alive(self) -> None:
        """Fails if a server has crashed, or found its address taken: then another process was measured."""
        for server in self.running:
            if not server.stopped and server.process.poll() is not None:
                raise Failure(f"{Path(server.log).stem} has exited with {server.process.returncode}")

    def ip(self, number: int) -> str:
        high, low = divmod(number, 250)
        return f"127.{self.network}.{high}.{low + 1}"

    def write(self, name: str, text: str) -> str:
        """Writes a file into the fleet's directory, and returns its path."""
        Path(self.dir, name).write_text(text)
        return f"{self.dir}/{name}"

    def add(self, server: Server) -> Server:
        self.running.append(server)
        return server

    def spawn(self, name: str, arguments: Sequence[str], ip: str, port: int = 8500) -> Server:
        return self.add(Server(arguments, ip, f"{self.dir}/{name}.log", port=port))

    def agent(
        self,
        number: int,
        server: bool,
        join: Iterable[int] = (),
        extra: str = "",
        dns: bool = False,
        launcher: Sequence[str] = (),
        program: str | None = None,
    ) -> Server:
        """Starts an agent. `join` holds the numbers of the agents that it joins. `launcher` precedes its command."""
        ip = self.ip(number)
        name = f"agent-{number}"
        role = f"data_dir: {self.dir}/{name}\nrole: server" if server else "role: edge"
        dns_address = f'"{ip}:8600"' if dns else ""
        seeds = ", ".join(f'"{self.ip(other)}:8300"' for other in join)
        config = self.write(
            f"{name}.yaml",
            f"node: {name}\n{role}\n"
            f'cluster: {{ bind: "{ip}:8300", join: [{seeds}] }}\n'
            f'http: {{ listen: ["{ip}:8500"] }}\ndns: {{ listen: [{dns_address}] }}\n{extra}\n',
        )
        arguments = [*launcher, program or self.remora, "agent", "-c", config, "--log", "warn"]
        return self.add(Server(arguments, ip, f"{self.dir}/{name}.log", self.tokens[0 if server else 1]))

    def cluster(self, count: int, extra: str = "", dns: bool = False) -> list[Server]:
        """Starts servers, and waits until all are voters. The first one bootstraps the cluster."""
        servers = [self.agent(0, True, extra=extra, dns=dns)]
        await_("the first server", lambda: ready(servers[0]))
        servers += [self.agent(number, True, [0], extra, dns) for number in range(1, count)]
        await_("all servers vote", lambda: all(ready(s) and len(status(s)["voters"]) == count for s in servers))
        return servers

    def etcd(self, count: int) -> list[Server]:
        """Starts an etcd cluster, with its data on the same disk as the agents'."""
        ips = [f"127.{self.network}.100.{number + 1}" for number in range(count)]
        members = ",".join(f"etcd-{number}=http://{ip}:2380" for number, ip in enumerate(ips))
        servers = []
        for number, ip in enumerate(ips):
            name = f"etcd-{number}"
            arguments = [peer("etcd"), "--name", name, "--data-dir", f"{self.dir}/{name}"]
            arguments += ["--log-level", "error", "--initial-cluster", members]
            for flag in ("--listen-client-urls", "--advertise-client-urls"):
                arguments += [flag, f"http://{ip}:2379"]
            for flag in ("--listen-peer-urls", "--initial-advertise-peer-urls"):
                arguments += [flag, f"http://{ip}:2380"]
            servers.append(self.spawn(name, arguments, ip, 2379))
        await_("etcd", lambda: all(request(ip, "GET", "/health", port=2379)[0] == 200 for ip in ips))
        return servers

    def consul(self, count: int) -> list[Server]:
        """Starts Consul servers with the highest possible connection limit."""
        ips = [f"127.{self.network}.101.{number + 1}" for number in range(count)]
        # Consul does not start if this exceeds the limit on open files.
        max_connections = resource.getrlimit(resource.RLIMIT_NOFILE)[0] - 100
        servers = []
        for number, ip in enumerate(ips):
            name = f"consul-{number}"
            config = {
                "node_name": name,
                "server": True,
                "bootstrap_expect": count,
                "retry_join": ips[:number],
                "retry_interval": "1s",
                "data_dir": f"{self.dir}/{name}",
                "bind_addr": ip,
                "client_addr": ip,
                "log_level": "err",
                "disable_update_check": True,
                "performance": {"raft_multiplier": 1},
                "limits": {"http_max_conns_per_client": max_connections},
                "ports": {"grpc": -1, "serf_wan": -1},
            }
            path = self.write(f"{name}.json", json.dumps(config))
            servers.append(self.spawn(name, [peer("consul"), "agent", "-config-file", path], ip))
        await_("Consul", lambda: all(request(ip, "GET", "/v1/catalog/nodes?consistent")[0] == 200 for ip in ips))
        return servers


def ready(server: Server) -> bool:
    return request(server.ip, "GET", "/readyz")[0] == 200


def status(server: Server) -> Any:
    return json.loads(request(server.ip, "GET", "/status")[1])
