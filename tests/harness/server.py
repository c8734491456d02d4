"""One process with an HTTP API: an agent, or a peer such as etcd."""

import contextlib
import http.client
import json
import os
import subprocess
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Any, Self

from harness.usage import Memory, process_cpu, process_memory, process_tree
from harness.wait import require, wait_until

HTTP_PORT = 8500
PEER_PORT = 8300
DNS_PORT = 8600


def request(
    ip: str, method: str, path: str, body: str | bytes | None = None, port: int = HTTP_PORT, timeout: float = 5
) -> tuple[int, bytes]:
    """Sends one request on a new connection. Returns status and body."""
    with contextlib.closing(http.client.HTTPConnection(ip, port, timeout=timeout)) as connection:
        connection.request(method, path, body)
        response = connection.getresponse()
        return response.status, response.read()


class Server:
    """A process that can be stopped and started again. Its output is appended to `log_file`.

    `token` is an agent's join token, and `port` that of the HTTP API. `env`, `cwd` and `before_exec`,
    which the child process calls, apply at each start.
    """

    def __init__(
        self, arguments: Sequence[str | Path], ip: str, log_file: str | Path, token: str = "", port: int = HTTP_PORT
    ) -> None:
        self.arguments = arguments
        self.ip = ip
        self.log_file = Path(log_file)
        self.name = self.log_file.stem
        self.token = token
        self.port = port
        self.env: dict[str, str] = {}
        self.cwd: Path | None = None
        self.before_exec: Callable[[], object] | None = None
        # Whether the process is down on purpose: it has not been started yet, or has been ended.
        self.stopped = True
        self._process: subprocess.Popen[bytes] | None = None
        self._log_offset = 0

    def start(self) -> Self:
        token = {"REMORA_JOIN_TOKEN": self.token} if self.token else {}
        with self.log_file.open("ab") as log:
            self._log_offset = log.tell()
            self._process = subprocess.Popen(
                self.arguments,
                cwd=self.cwd,
                env=os.environ | token | self.env,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                preexec_fn=self.before_exec,  # noqa: PLW1509 - the hooks take no lock
            )
        self.stopped = False
        return self

    @property
    def process(self) -> subprocess.Popen[bytes]:
        assert self._process, f"{self.name} has not been started"
        return self._process

    @property
    def pid(self) -> int:
        return self.process.pid

    @property
    def address(self) -> str:
        return f"{self.ip}:{self.port}"

    def has_started(self) -> bool:
        return self._process is not None

    def is_running(self) -> bool:
        return self.has_started() and self.process.poll() is None

    def require_running(self) -> None:
        require(self.is_running(), f"{self.name} exited with {self.process.returncode}")

    def end(self, signal_number: int) -> None:
        """Sends a signal, and waits until the process has exited."""
        self.stopped = True
        if self.is_running():
            self.process.send_signal(signal_number)
            self.process.wait()

    def log(self) -> str:
        """Returns the output since the last start."""
        return self.log_file.read_bytes()[self._log_offset :].decode(errors="replace")

    def is_ready(self) -> bool:
        return request(self.ip, "GET", "/readyz", port=self.port)[0] == 200

    def wait_ready(self, timeout: float = 60) -> Self:
        """Waits until an agent is ready. Fails at once if it exits."""

        def probe() -> bool:
            self.require_running()
            status, body = request(self.ip, "GET", "/readyz", port=self.port)
            if status != 200:
                # The body names the conditions that are not met, and so explains a timeout.
                raise http.client.HTTPException(body.decode(errors="replace").strip())
            return True

        wait_until(f"{self.name} is ready", probe, timeout)
        return self

    def status(self) -> Any:
        return json.loads(request(self.ip, "GET", "/status", port=self.port)[1])

    def cpu(self) -> float:
        """Returns the CPU time so far in seconds, including that of workers and of finished threads."""
        return sum(map(process_cpu, process_tree(self.pid)))

    def memory(self) -> Memory:
        return process_memory(self.pid)


def total_cpu(servers: Iterable[Server]) -> float:
    return sum(server.cpu() for server in servers)
