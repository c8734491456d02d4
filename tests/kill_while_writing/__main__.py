"""Kills an agent with SIGKILL while it writes templates and a `files:` directory.

Each round changes all keys in one transaction, and kills the agent at another one of the file system
events that follow. Every file must then be whole: its old text or its new one. After a restart, and
without a further change, all files must be current, their reloads must have run, and no temporary
file may be left.

REMORA names a binary to use instead of building the release one.
"""

import argparse
import base64
import collections
import ctypes
import errno
import json
import os
import select
import signal
import socket
import struct
import sys
import tempfile
import time
from pathlib import Path

from harness.server import Server, request
from harness.tools import ROOT, binary
from harness.wait import exit_on_failure, wait_until

TIMEOUT = 60
# Of inotify(7): IN_MODIFY, IN_ATTRIB, IN_CLOSE_WRITE, IN_MOVED_TO, IN_CREATE and IN_DELETE.
EVENTS = 0x2 | 0x4 | 0x8 | 0x80 | 0x100 | 0x200
EVENT_HEADER = struct.Struct("iIII")
# Part of the name of every temporary file.
STAGED = ".remora-stage-"
# The list of files that the agent owns in a `files:` directory.
MANIFEST = "directory/.remora-files"

TEMPLATES = ["plain", "backup", "checked", "rollback"]
# Each reload appends the first line of its file to a log of its own.
RELOADS = {"plain": "plain", "rollback": "rollback", "directory": "directory/top"}

CONFIG = """
node: writer
data_dir: {root}/data
cluster: {{ bind: "{ip}:8300" }}
http: {{ listen: ["{ip}:8500"] }}
dns: {{ listen: [] }}
templates:
  - {{ source: {root}/source, destination: {out}/plain, reload: plain }}
  - {{ source: {root}/source, destination: {out}/backup, backup: true }}
  - {{ source: {root}/source, destination: {out}/checked, check: [test, -s, "{{staged}}"] }}
  - {{ source: {root}/source, destination: {out}/rollback, reload: rollback }}
files:
  - {{ prefix: keys/, directory: {out}/directory, reload: directory }}
reloads:
"""


def text_of(version: int) -> bytes:
    """Returns the text of every file in a version. It spans several pages."""
    return f"version {version}\n".encode() * 2000


def keys_of(version: int) -> list[str]:
    """Returns the keys below the prefix. Each version adds and removes a file and a folder."""
    return ["top", "folder/nested", f"file-{version}", f"folder-{version}/nested"]


def files_of(version: int) -> list[str]:
    return TEMPLATES + [f"directory/{key}" for key in keys_of(version)]


class Events:
    """Counts the changes in some directories."""

    def __init__(self, directories: list[Path]) -> None:
        libc = ctypes.CDLL(None, use_errno=True)
        self.descriptor: int = libc.inotify_init1(os.O_CLOEXEC)
        for directory in directories:
            if libc.inotify_add_watch(self.descriptor, bytes(directory), EVENTS) < 0:
                raise OSError(ctypes.get_errno(), f"cannot watch {directory}")

    def read(self, timeout: float) -> int:
        """Returns the number of events that are queued or arrive first, or 0 after the timeout."""
        if not select.select([self.descriptor], [], [], timeout)[0]:
            return 0
        events = os.read(self.descriptor, 1 << 20)
        count = 0
        while events:
            name_length = EVENT_HEADER.unpack_from(events)[3]
            events = events[EVENT_HEADER.size + name_length :]
            count += 1
        return count


class Writer:
    """An agent, its keys, and the files that it writes."""

    def __init__(self, root: Path, ip: str) -> None:
        self.root = root
        self.out = root / "out"
        self.ip = ip
        self.version = 0
        config = CONFIG.format(root=root, out=self.out, ip=ip)
        for name, file in RELOADS.items():
            command = ["sh", "-c", f"head -n 1 {self.out / file} >> {root / name}.reloads"]
            reload = {"command": command, "rollback": name == "rollback"}
            config += f"  {name}: {json.dumps(reload)}\n"
        (root / "remora.yaml").write_text(config)
        (root / "source").write_text("{{ key('keys/top') }}")
        arguments: list[str | Path] = [binary(), "agent", "-c", root / "remora.yaml", "--log", "warn"]
        self.agent = Server(arguments, ip, root / "log").start()

    def change_keys(self) -> None:
        """Writes the next version of all keys."""
        version = self.version + 1
        value = base64.b64encode(text_of(version)).decode()
        operations = [{"Verb": "delete-tree", "Key": "keys/"}]
        operations += [{"Verb": "set", "Key": f"keys/{key}", "Value": value} for key in keys_of(version)]
        body = json.dumps([{"KV": operation} for operation in operations])
        wait_until("the keys are written", lambda: request(self.ip, "PUT", "/v1/txn", body)[0] == 200)
        self.version = version

    def is_port_free(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((self.ip, 8500)) == errno.ECONNREFUSED

    def read_files(self) -> dict[str, bytes]:
        files = (path for path in self.out.rglob("*") if path.is_file())
        return {str(path.relative_to(self.out)): path.read_bytes() for path in files}

    def find_torn_files(self) -> list[str]:
        """Returns the files that are neither old nor new. The agent must not be running."""
        files = self.read_files()
        whole = [text_of(self.version - 1), text_of(self.version)]
        lasting = set(files_of(self.version - 1)) & set(files_of(self.version))
        problems = [f"{name} is missing" for name in sorted(lasting - files.keys())]
        for name, text in files.items():
            if STAGED in name or name.endswith(".remora-reload"):
                continue
            if name == MANIFEST:
                is_whole = text.rstrip().endswith(b"}")
            else:
                is_whole = text in whole or (name == "backup.bak" and text == text_of(self.version - 2))
            if not is_whole:
                problems.append(f"{name} is torn: {len(text)} bytes that begin with {text[:20]!r}")
        return problems

    def find_unfinished_work(self) -> list[str]:
        """Returns the files and reloads that are not current."""
        files = self.read_files()
        current = text_of(self.version)
        problems = [f"{name} is not current" for name in files_of(self.version) if files.get(name) != current]
        for name in RELOADS:
            log = self.root / f"{name}.reloads"
            if not log.exists() or f"version {self.version}\n" not in log.read_text():
                problems.append(f"the reload of {name} has not run")
        others = files.keys() - {*files_of(self.version), "backup.bak", MANIFEST}
        return problems + [f"{name} is left" for name in sorted(others) if STAGED not in name]

    def find_staged_files(self) -> list[Path]:
        return list(self.out.rglob(f"*{STAGED}*"))

    def wait_until_finished(self) -> list[str]:
        """Waits until all files and reloads are current. Returns what is not, after the timeout."""
        deadline = time.monotonic() + TIMEOUT
        while True:
            try:
                problems = self.find_unfinished_work()
            except FileNotFoundError as error:
                problems = [f"{error.filename} was removed while it was read"]
            if not problems or time.monotonic() > deadline:
                return problems
            time.sleep(0.02)

    def describe_moment(self) -> str:
        if self.find_staged_files():
            return "with a staged file"
        unfinished = self.find_unfinished_work()
        if any(problem.endswith("is not current") for problem in unfinished):
            return "between two files"
        return "with a pending reload" if unfinished else "after the last reload"


def kill_at(writer: Writer, events: Events, moment: int) -> tuple[str, list[str]]:
    """Kills the agent at an event of the next change, and restarts it. Returns a description of that
    moment, and the problems."""
    while events.read(0):
        pass
    writer.change_keys()
    count = events.read(TIMEOUT)
    # The kernel merges equal events, so a change may have fewer than the first one had.
    while count < moment and (more := events.read(1)):
        count += more
    writer.agent.end(signal.SIGKILL)
    description = writer.describe_moment()
    problems = writer.find_torn_files()

    # A child that the agent was just starting has copies of its sockets until it calls exec.
    wait_until("the agent's port is free", writer.is_port_free)
    writer.agent.start()
    writer.agent.wait_ready()
    problems += writer.wait_until_finished()
    for path in writer.find_staged_files():
        problems.append(f"the temporary file {path.relative_to(writer.out)} is left")
        # The next round starts clean.
        path.unlink()
    return description, problems


def run(writer: Writer, moments: int) -> int:
    """Returns the number of moments that have failed."""
    writer.change_keys()
    if problems := writer.wait_until_finished():
        sys.exit(f"before the first kill: {problems}")
    events = Events([writer.out, writer.out / "directory", writer.out / "directory/folder"])
    writer.change_keys()
    if problems := writer.wait_until_finished():
        sys.exit(f"before the first kill: {problems}")
    events_per_change = events.read(0)

    descriptions: collections.Counter[str] = collections.Counter()
    failed = 0
    for number in range(moments):
        moment = 1 + number * events_per_change // moments
        description, problems = kill_at(writer, events, moment)
        descriptions[description] += 1
        failed += bool(problems)
        for problem in problems:
            print(f"killed at event {moment} of {events_per_change}: {problem}", flush=True)
    for description, count in descriptions.most_common():
        print(f"{count:4} kills {description}")
    print(f"{moments} moments, {failed} failed")
    return failed


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("moments", nargs="?", type=int, default=200, help="number of kills (default: 200)")
    parser.add_argument("--ip", default="127.77.9.1", help="loopback address of the agent")
    arguments = parser.parse_args()
    # On a disk, a write takes long enough to be interrupted. /tmp may be in memory.
    target = Path(ROOT) / "target"
    target.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="kill.", dir=target) as directory:
        writer = Writer(Path(directory), arguments.ip)
        failed = 1
        try:
            failed = run(writer, arguments.moments)
        finally:
            writer.agent.end(signal.SIGKILL)
            if failed:
                print((writer.root / "log").read_text()[-4000:], file=sys.stderr)
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    with exit_on_failure():
        main()
