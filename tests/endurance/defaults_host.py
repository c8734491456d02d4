"""A machine on which the real installer can run: it has its own users, /etc, /var/lib, /run and processes."""

import contextlib
import http.client
import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from harness.server import HTTP_PORT, PEER_PORT
from harness.wait import require

from .apps_network import Network
from .cluster import (
    DEADLINE,
    Agent,
    Cluster,
    Refused,
    Response,
    die_with_parent,
    wait_until,
)

SYSTEMCTL = Path(__file__).with_name("defaults_systemctl")
HOME = "/var/lib/home"
DATA = "/var/lib/remora"
# The group of an app's files, and its user.
APP = "webapp"
# `helper` is in the agent's group, which is the way to use the control socket.
STRANGERS = ("nobody", "helper")

BOOT = f"""
set -eu
hostname "$NAME"
mount -t overlay -o "lowerdir=/etc,upperdir=$DISK/etc,workdir=$DISK/work" overlay /etc
exec 3<"$PROGRAM" 4<"$SYSTEMCTL"
mount -t tmpfs -o mode=755 tmpfs /run
mount -t tmpfs -o mode=755 tmpfs /var/lib
mkdir /run/bin {HOME} {DATA}
mount -t tmpfs -o mode=700 tmpfs {DATA}
touch /run/bin/remora
mount --no-canonicalize --bind /proc/self/fd/3 /run/bin/remora
cat <&4 >/run/bin/systemctl
chmod 755 /run/bin/systemctl
rm -rf /etc/remora
mkdir /etc/remora
sed -i -E '/^(remora|helper|{APP}):/d' /etc/passwd /etc/group /etc/shadow /etc/gshadow
useradd --system --no-log-init --user-group remora
useradd --system --no-log-init --user-group --groups remora helper
useradd --system --no-log-init --user-group {APP}
echo booted
# The first process must reap the others.
exec env --ignore-signal=CHLD sleep infinity
"""


class Host(Agent):
    """The process of this `Agent` is the host's first. The agent itself runs under `systemctl`."""

    def __init__(self, cluster: Cluster, network: Network, name: str, ip: str) -> None:
        super().__init__(cluster, name, ip, {})
        self.network = network
        self.peer = f"{ip}:{PEER_PORT}"
        self.journal = cluster.directory / f"{name}.journal"
        self.journal.touch()
        disk = cluster.directory / f"{name}.disk"
        cluster.mount_tmpfs(disk)
        for part in ("etc", "work"):
            (disk / part).mkdir(0o755)
        self.env = {"NAME": name, "DISK": str(disk), "PROGRAM": cluster.program, "SYSTEMCTL": str(SYSTEMCTL)}
        self.arguments = ["unshare", "--mount", "--uts", "--pid", "--mount-proc", "--kill-child", "sh", "-c", BOOT]
        cluster.agents.append(network.add_host(self))

    def has_booted(self) -> bool:
        self.require_running()
        return "booted" in self.log_file.read_text()

    def log(self) -> str:
        """Returns the agent's output since its last start."""
        return self.log_file.read_text().removesuffix("booted\n") + self.journal.read_text(errors="replace")

    def path(self, path: str) -> Path:
        """Returns where the cell finds a file of the host. A relative path is in the home directory."""
        return Path(f"/proc/{self.pid}/root{Path(HOME, path)}")

    def attempt(self, script: str, user: str = "root") -> subprocess.CompletedProcess[str]:
        """Runs a script in the home directory, with the usual umask."""
        spaces = {"net": "net", "mount": "mnt", "uts": "uts", "pid": "pid_for_children"}
        command = ["nsenter", *(f"--{option}=/proc/{self.pid}/ns/{name}" for option, name in spaces.items())]
        command += ["setpriv", "--reuid", user, "--regid", "nogroup" if user == "nobody" else user, "--init-groups"]
        command += ["bash", "-o", "pipefail", "-ec", f"cd {HOME}\n{script}"]
        env = {"PATH": "/run/bin:/usr/sbin:/usr/bin:/sbin:/bin", "JOURNAL": str(self.journal), "RUST_BACKTRACE": "0"}
        return subprocess.run(
            command,
            env=env,
            umask=0o022,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=2 * DEADLINE,
            preexec_fn=die_with_parent,
            check=False,
        )

    def run(self, script: str, user: str = "root") -> str:
        result = self.attempt(script, user)
        require(result.returncode == 0, f"`{script}` has failed on {self.name}: {result.stderr.strip()[-600:]}")
        return result.stdout

    def retry(self, script: str) -> None:
        """Repeats a script until it succeeds."""

        def probe() -> bool:
            result = self.attempt(script)
            if result.returncode != 0:
                raise Refused(result.stderr.strip())
            return True

        wait_until(f"`{script}` succeeds on {self.name}", probe)

    def receive(self, sender: "Host", path: str) -> None:
        """Copies a file or a directory into the home directory, as scp does."""
        subprocess.run(["cp", "-a", sender.path(path), self.path(".")], check=True)

    @contextlib.contextmanager
    def entered(self) -> Iterator[None]:
        """Moves the calling thread into the host's network."""
        self.network.hosts[self].enter()
        try:
            yield
        finally:
            self.network.router.enter()

    def connect(self, timeout: float = DEADLINE) -> http.client.HTTPConnection:
        return http.client.HTTPConnection("127.0.0.1", HTTP_PORT, timeout=timeout)

    def call(self, *arguments: Any, **options: Any) -> Response:
        """Sends a request as a local user of the host."""
        with self.entered():
            response: Response = super().call(*arguments, **options)
        return response

    def has_agent(self) -> bool:
        return self.attempt("systemctl is-active remora").returncode == 0

    def start_agent(self, *arguments: str) -> None:
        """Starts or restarts the agent. Arguments replace its config file."""
        self.path("/run/arguments").unlink(missing_ok=True)
        if arguments:
            self.path("/run/arguments").write_text(shlex.join(arguments))
        self.run("systemctl restart remora")

    def stop_agent(self) -> None:
        self.run("systemctl stop remora")

    def lose_disk(self) -> None:
        self.run(f"systemctl stop remora; find {DATA} -mindepth 1 -delete")
