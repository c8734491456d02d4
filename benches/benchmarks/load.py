"""Runs the load generators of benches/, and background work in this process."""

import contextlib
import functools
import json
import os
import subprocess
import tempfile
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from typing import NamedTuple, TypeVar

from harness.server import Server, total_cpu
from harness.tools import ROOT, check_program
from harness.wait import require

from benchmarks.figures import CPU, P50, P99, RATE, Figures

T = TypeVar("T")
# benches/kv_load.rs replaces this with the eight digits of a key's number.
NUMBER = "########"
# And this with eight random bytes.
RANDOM = "~~~~~~~~"
WARM_UP_SECONDS = 1


@functools.cache
def bench(name: str) -> str:
    """Returns the program of benches/NAME.rs: the one in $NAME, or else a new build."""
    if program := os.environ.get(name.upper()):
        return check_program(program)
    build = ["cargo", "bench", "-p", "remora-benches", "--locked", "--no-run", "--message-format", "json"]
    messages = map(json.loads, subprocess.check_output([*build, "--bench", name], cwd=ROOT).splitlines())
    return str(next(each["executable"] for each in messages if each.get("target", {}).get("kind") == ["bench"]))


class Generator:
    """A running program of benches/, which reports in lines."""

    def __init__(self, name: str, process: "subprocess.Popen[str]") -> None:
        self.name = name
        self.process = process

    def read(self, word: str = "") -> list[float]:
        """Returns the numbers on the next line, which has to begin with `word`."""
        line = self.read_line()
        require(line.startswith(word), f"benches/{self.name}.rs printed {line!r} instead of {word!r}")
        return [float(number) for number in line.removeprefix(word).split()]

    def read_line(self) -> str:
        assert self.process.stdout
        line: str = self.process.stdout.readline()
        require(line, f"benches/{self.name}.rs has failed")
        return line

    def write(self, line: str = "") -> None:
        print(line, file=self.process.stdin, flush=True)


@contextlib.contextmanager
def generator(name: str, *arguments: object, join_token: str = "") -> Iterator[Generator]:
    command = [bench(name), *map(str, arguments)]
    environment = {**os.environ, "REMORA_JOIN_TOKEN": join_token}
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, cwd=ROOT, env=environment) as process:
        try:
            yield Generator(name, process)
        finally:
            process.kill()


class Request(NamedTuple):
    """A request for benches/kv_load.rs, and a text that the body of each response has to contain."""

    content: bytes
    expected: str
    grpc_path: str = ""


def http_request(method: str, path: str, body: str, expected: str) -> Request:
    head = f"{method} {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n\r\n"
    return Request((head + body).encode(), expected)


def grpc_request(path: str, fields: Sequence[str], expected: str = "") -> Request:
    """Encodes a message of byte strings, with field numbers from 1."""
    message = bytearray()
    for number, field in enumerate(fields, 1):
        message.append(number << 3 | 2)
        length = len(field)
        while length >= 0x80:
            message.append(length & 0x7F | 0x80)
            length >>= 7
        message.append(length)
        message += field.encode()
    return Request(bytes(message), expected, path)


class Tally(NamedTuple):
    requests: float
    errors: float
    seconds: float
    p50: float
    p99: float
    p999: float


class Load:
    """The open connections of benches/kv_load.rs."""

    def __init__(self, program: Generator) -> None:
        self.program = program

    def run(self, unit: str, amount: int) -> Tally:
        """Sends for a number of "seconds", or a number of "requests"."""
        self.program.write(f"{unit} {amount}")
        tally = Tally(*self.program.read())
        require(tally.requests and not tally.errors, f"{tally.errors:.0f} bad responses, {tally.requests:.0f} good")
        return tally

    def measure(self, servers: Sequence[Server], seconds: int) -> Figures:
        self.run("seconds", WARM_UP_SECONDS)
        before = total_cpu(servers)
        tally = self.run("seconds", seconds)
        cpu = total_cpu(servers) - before
        return {
            RATE: tally.requests / tally.seconds,
            P50: tally.p50 * 1000,
            P99: tally.p99 * 1000,
            CPU: cpu / tally.requests * 1e6,
        }


@contextlib.contextmanager
def connect(server: Server, request: Request, connections: int, keys: int) -> Iterator[Load]:
    with tempfile.NamedTemporaryFile(prefix="request.") as file:
        file.write(request.content)
        file.flush()
        arguments = [server.address, connections, keys, request.expected, file.name]
        with generator("kv_load", *arguments, *request.grpc_path.split()) as program:
            yield Load(program)


def send_each(server: Server, request: Request, keys: int) -> None:
    """Sends the request once for each key."""
    with connect(server, request, 64, keys) as load:
        load.run("requests", keys)


@contextlib.contextmanager
def background(work: Callable[[threading.Event], T]) -> "Iterator[Future[T]]":
    """Runs `work` in a thread, and sets its event at the end of the block. Its failure fails the run."""
    stop = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        future = pool.submit(work, stop)
        try:
            yield future
        finally:
            stop.set()
        future.result()
