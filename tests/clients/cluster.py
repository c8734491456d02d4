"""The cluster that each program runs against, and the fault that it must survive."""

import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

from harness.client import Client, encode
from harness.fleet import Fleet
from harness.server import Server, request
from harness.wait import wait_until


class Cluster(Fleet):
    """Three servers, and an edge as the local agent of Consul's clients, which accept only one address."""

    def start(self) -> None:
        self.servers = self.cluster(3)
        self.addresses = [server.address for server in self.servers]
        self.edge = self.agent(3, False, range(3))
        self.edge.wait_ready()
        self.check_alive()

    def leader(self) -> Server:
        alive = [server for server in self.servers if not server.stopped]
        return wait_until("a leader", lambda: next(filter(is_leader, alive), None))

    def put(self, key: str, value: str) -> None:
        with closing(Client(self.leader())) as client:
            client.etcd("kv/put", {"key": encode(key), "value": encode(value)})

    def register(self, service: dict[str, object]) -> None:
        with closing(Client(self.edge)) as client:
            client.fetch("PUT", "/v1/agent/service/register", service)

    def kill_leader(self, check: Callable[[], object], seconds: float) -> int:
        """Repeats `check`, which must never raise, from the kill until `seconds` after the election. Returns how often."""

        def await_election() -> float:
            self.leader()
            return time.monotonic()

        count = 0
        self.leader().end(signal.SIGKILL)
        with ThreadPoolExecutor(1) as pool:
            elected_at = pool.submit(await_election)
            while not count or not elected_at.done() or time.monotonic() < elected_at.result() + seconds:
                check()
                count += 1
                time.sleep(0.05)  # Limits the load.
        return count

    def print_logs(self) -> None:
        for log in sorted(Path(self.dir).glob("*.log")):
            for line in log.read_text(errors="replace").splitlines()[-20:]:
                print(f"{log.name}: {line}", file=sys.stderr)


def is_leader(server: Server) -> bool:
    return f'"{server.ip}:'.encode() in request(server.ip, "GET", "/v1/status/leader")[1]


@contextmanager
def continuously(check: Callable[[], object]) -> Iterator[None]:
    """Repeats `check`, which must never raise, until the end of the `with` block."""
    ended = threading.Event()

    def repeat() -> None:
        while not ended.wait(0.05):
            check()
        check()

    with ThreadPoolExecutor(1) as pool:
        checks = pool.submit(repeat)
        try:
            yield
        finally:
            ended.set()
            checks.result()


def unprivileged(*command: str) -> list[str]:
    """Makes a command run as nobody in a user namespace. The real account may be unable to read the checkout."""
    return ["unshare", "--map-user=65534", "--map-group=65534", *command]


def output(*command: str) -> str:
    """Returns what a command prints. Its failure is an OSError, which `wait_until` retries."""
    done = subprocess.run(["timeout", "30", *command], capture_output=True, text=True, check=False)
    if done.returncode:
        raise OSError(f"{command[0]} has exited with {done.returncode}: {done.stdout}{done.stderr}".strip())
    return done.stdout.strip()
