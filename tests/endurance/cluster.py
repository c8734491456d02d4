"""Agents in a network and mount namespace of their own. REMORA names the binary. Needs root."""

import contextlib
import ctypes
import http.client
import json
import os
import shutil
import signal
import subprocess
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

from harness import wait
from harness.server import DNS_PORT, HTTP_PORT, PEER_PORT, Server
from harness.wait import Failure

# Seconds after which a wait fails. Only a failing cell takes that long.
DEADLINE = float(os.environ.get("ENDURANCE_DEADLINE", "90"))
POLL_INTERVAL = 0.2

LIBC = ctypes.CDLL(None, use_errno=True)
CLONE_NEWNS = 0x20000
CLONE_NEWNET = 0x40000000
PR_SET_PDEATHSIG = 1


class Refused(Failure):
    """A request that had to succeed did not. `wait_until` tries again; any other `Failure` ends the cell."""


def wait_until(what, probe, seconds=DEADLINE):
    """Returns the first true result of `probe`."""
    return wait.wait_until(what, probe, seconds, POLL_INTERVAL, retry_on=(Refused,))


def observe(seconds, check):
    """Repeats a check that something does not happen. A slow machine cannot make it fail."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        check()
        time.sleep(1)


def run(*command):
    subprocess.run(command, check=True, stdin=subprocess.DEVNULL)


def die_with_parent(number=signal.SIGKILL):
    """The parent is a thread: start no agent from one that ends early."""
    LIBC.prctl(PR_SET_PDEATHSIG, number)


def merge(base, changes):
    merged = dict(base)
    for key, value in changes.items():
        merged[key] = merge(base.get(key, {}), value) if isinstance(value, dict) else value
    return merged


@dataclass
class Response:
    """Status 0 means that there was no response. The body then holds the error."""

    status: int
    headers: dict
    body: bytes

    @property
    def text(self):
        return self.body.decode(errors="replace")

    def json(self):
        return json.loads(self.body)

    def __str__(self):
        return f"{self.status} {self.text.strip()[:500]}"


class Agent(Server):
    """`config` and `set_limits`, which the child process calls, apply at each start."""

    def __init__(self, cluster, name, ip, config):
        command = [cluster.program, "agent", "-c", cluster.directory / f"{name}.json"]
        super().__init__(command, ip, cluster.directory / f"{name}.log")
        self.cluster = cluster
        self.cwd = cluster.directory
        self.peer = f"{ip}:{PEER_PORT}"
        self.data_dir = cluster.directory / name
        defaults = {
            "node": name,
            "cluster": {"advertise": ip},
            "http": {"listen": [f"{ip}:{HTTP_PORT}"]},
            "dns": {"listen": [f"{ip}:{DNS_PORT}"], "forward": "off"},
        }
        self.config = merge(defaults, config)
        # A backtrace would push its cause out of the report.
        self.env = {"RUST_BACKTRACE": "0"}
        self.before_exec = self.prepare_child
        self.set_limits = None

    def start(self):
        self.write_config()
        return super().start()

    def write_config(self):
        self.cluster.write_file(f"{self.name}.json", json.dumps(self.config))

    def prepare_child(self):
        die_with_parent()
        if self.set_limits:
            self.set_limits()

    def stop(self, number=signal.SIGTERM):
        if self.is_running():
            self.process.send_signal(number)
            wait_until(f"{self.name} has stopped", lambda: not self.is_running())

    def kill(self):
        self.end(signal.SIGKILL)

    def is_ready(self):
        return self.call("GET", "/readyz").status == 200

    def wait_ready(self, seconds=DEADLINE):
        return super().wait_ready(seconds)

    def connect(self, timeout=DEADLINE):
        return http.client.HTTPConnection(self.ip, HTTP_PORT, timeout=timeout)

    def call(self, method, path, body=None, token=None, headers=None, timeout=DEADLINE):
        """Sends a dict or list as JSON. The default token is the management token; "" is none."""
        if isinstance(body, dict | list):
            body = json.dumps(body)
        headers = dict(headers or {})
        if token := self.cluster.token if token is None else token:
            headers["Authorization" if path.startswith("/v3/") else "X-Consul-Token"] = token
        try:
            with contextlib.closing(self.connect(timeout)) as connection:
                connection.connect()
                # An agent may refuse a request before it has read the body.
                with contextlib.suppress(BrokenPipeError, ConnectionResetError):
                    connection.request(method, path, body, headers)
                response = connection.getresponse()
                fields = {name.lower(): value for name, value in response.getheaders()}
                return Response(response.status, fields, response.read())
        except (OSError, http.client.HTTPException) as error:
            return Response(0, {}, repr(error).encode())

    def must(self, method, path, body=None, **options):
        response = self.call(method, path, body, **options)
        if response.status != 200:
            raise Refused(f"{method} {path[:200]} at {self.name}: {response}")
        return response

    def status(self):
        return self.must("GET", "/status").json()

    def diagnose(self):
        """Returns the output of `remora status`."""
        result = self.cli("status")
        return result.stdout + result.stderr

    def wait_passing(self):
        def probe():
            self.require_running()
            if not (output := self.diagnose()).startswith("PASSING"):
                raise Refused(output)
            return True

        wait_until(f"the status at {self.name} is PASSING", probe)

    def wait_writable(self):
        wait_until("a write succeeds", lambda: self.must("PUT", "/v1/kv/probe", self.name))

    def cli(self, *arguments):
        return self.cluster.cli(*arguments, "--http-addr", f"{self.ip}:{HTTP_PORT}")


class Cluster:
    """A context manager. It moves the calling thread into new namespaces for good.

    With `acl`, the default policy is deny, and `start_servers` sets `token`, a management token.
    """

    def __init__(self, acl=False):
        self.program = os.environ["REMORA"]
        self.acl = acl
        self.token = ""
        self.agents = []
        self.servers = []
        self.addresses_used = 0
        self.cleanup = contextlib.ExitStack()

    def __enter__(self):
        if LIBC.unshare(CLONE_NEWNS | CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), "cannot create namespaces; run this as root")
        run("mount", "--make-rprivate", "/")
        run("ip", "link", "set", "lo", "up")
        self.directory = Path(tempfile.mkdtemp(prefix="remora-endurance-"))
        self.cleanup.callback(shutil.rmtree, self.directory)
        return self

    def __exit__(self, _kind, error, _traceback):
        for agent in self.agents:
            agent.kill()
        for agent in self.agents[:8]:
            if error and agent.has_started():
                for line in agent.log().splitlines()[-6:]:
                    error.add_note(f"{agent.name}| {line[:400]}")
        self.cleanup.close()

    def mount_tmpfs(self, path):
        path.mkdir(exist_ok=True)
        run("mount", "-t", "tmpfs", "-o", "mode=700", "tmpfs", path)
        self.cleanup.callback(run, "umount", "--lazy", path)

    def write_file(self, name, text):
        path = self.directory / name
        path.touch(0o600)
        path.write_text(text)
        return str(path)

    def cli(self, *arguments, has_token=True):
        env = os.environ | ({"REMORA_TOKEN": self.token} if self.token and has_token else {})
        command = [self.program, *arguments]
        return subprocess.run(
            command, env=env, capture_output=True, text=True, timeout=DEADLINE, check=False
        )

    def add_agent(self, name, config):
        high, low = divmod(self.addresses_used, 250)
        self.addresses_used += 1
        agent = Agent(self, name, f"127.1.{high}.{low + 1}", config)
        if config["role"] != "edge":
            agent.config["cluster"]["bind"] = agent.peer
        self.agents.append(agent)
        return agent

    def add_servers(self, count, config=None):
        """Returns the servers s1, s2 and so on, which `start_servers` starts."""
        base = {"role": "server"} | ({"acl": {"enabled": True}} if self.acl else {})
        for number in range(1, count + 1):
            server = self.add_agent(f"s{number}", merge(base, config or {}))
            server.config["data_dir"] = str(server.data_dir)
            self.servers.append(server)
        if count > 1:
            token = self.cli("join-token", "--offline").stdout.split()[0]
            token_file = self.write_file("servers.token", token)
            peers = [server.peer for server in self.servers]
            for server in self.servers:
                server.config["cluster"].update(join=peers, expect=count, token_file=token_file)
        return self.servers

    def start_servers(self):
        for server in self.servers:
            server.start()
        for server in self.servers:
            server.wait_ready()
        if self.acl and not self.token:
            self.token = self.servers[0].must("PUT", "/v1/acl/bootstrap").json()["SecretID"]
        wait_until("all servers vote", self.do_all_servers_vote)
        return self.servers

    def do_all_servers_vote(self):
        statuses = [server.status() for server in self.servers]
        ids = {status.get("id") for status in statuses}
        return all(set(status.get("voters", ())) == ids for status in statuses)

    def add_edge(self, name, config=None, role="edge", policies=(), sources=None, has_disk=False):
        """Returns an edge or relay that has not started. It joins `sources`, or the servers."""
        request = {"role": role}
        if policies:
            request["policies"] = list(policies)
        elif self.acl and role != "server":
            request["all_rights"] = True
        token = self.leader().must("POST", "/admin/join-token", request).json()["token"]
        membership = {
            "join": [source.peer for source in sources or self.servers],
            "token_file": self.write_file(f"{name}.token", token),
        }
        edge = self.add_agent(name, merge({"role": role, "cluster": membership}, config or {}))
        if has_disk:
            edge.config["data_dir"] = str(edge.data_dir)
        return edge

    def add_policy(self, name, rules):
        """Creates a policy, and returns the secret of a token that has it."""
        leader = self.leader()
        leader.must("PUT", "/v1/acl/policy", {"Name": name, "Rules": rules})
        token = leader.must("PUT", "/v1/acl/token", {"Policies": [{"Name": name}]})
        return token.json()["SecretID"]

    def leader(self):
        def find():
            for server in self.servers:
                with contextlib.suppress(Refused):
                    if server.status().get("raft") == "leader":
                        return server
            return None

        return wait_until("there is a leader", find)
