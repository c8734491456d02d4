"""Starts and stops clusters of Remora, etcd and Consul on loopback."""

import contextlib
import json
import os
import resource
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Self

from harness.server import Server, request
from harness.tools import ROOT, binary, peer
from harness.usage import process_tree
from harness.wait import wait_until


class Fleet:
    """The processes of one run, on 127.NETWORK.0.0/16. They are killed at the end of the `with` block."""

    def __init__(self, network: int, remora: str | None = None, in_memory: bool = False) -> None:
        self.network = network
        self.remora = remora or binary()
        self.tokens = subprocess.check_output([self.remora, "join-token", "--offline"], text=True).split("\n")
        # Not in /tmp, which is in memory on some machines only.
        os.makedirs(f"{ROOT}/target", exist_ok=True)
        self.dir = tempfile.mkdtemp(prefix="bench.", dir="/dev/shm" if in_memory else f"{ROOT}/target")
        self.running: list[Server] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if isinstance(error, Exception):
            self.print_logs()
        # The instrumented program of scripts/lib/train writes its profile when it exits.
        how = signal.SIGTERM if "LLVM_PROFILE_FILE" in os.environ else signal.SIGKILL
        for server in reversed(self.running):
            if server.is_running():
                workers = process_tree(server.pid)[1:]
                server.end(how)
                for pid in workers:
                    with contextlib.suppress(ProcessLookupError):
                        os.kill(pid, signal.SIGKILL)
        shutil.rmtree(self.dir)

    def print_logs(self) -> None:
        for server in self.running[:5]:
            for line in server.log().splitlines()[-5:]:
                print(f"{server.name}: {line}", file=sys.stderr)

    def check_alive(self) -> None:
        """Fails if a server has crashed, or found its address taken: then another process was measured."""
        for server in self.running:
            if not server.stopped:
                server.require_running()

    def ip(self, number: int) -> str:
        high, low = divmod(number, 250)
        return f"127.{self.network}.{high}.{low + 1}"

    def write(self, name: str, text: str) -> str:
        """Writes a file into the fleet's directory, and returns its path."""
        Path(self.dir, name).write_text(text)
        return f"{self.dir}/{name}"

    def add(self, server: Server) -> Server:
        """Starts a server, which ends with the fleet."""
        self.running.append(server.start())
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
        name: str = "",
        presence_ttl: str = "",
    ) -> Server:
        """Starts an agent. `join` holds the numbers of the agents that it joins. `launcher` precedes its command."""
        ip = self.ip(number)
        name = name or f"agent-{number}"
        ttl = f", presence_ttl: {presence_ttl}" if presence_ttl else ""
        role = f"data_dir: {self.dir}/{name}\nrole: server" if server else "role: edge"
        dns_address = f'"{ip}:8600"' if dns else ""
        seeds = ", ".join(f'"{self.ip(other)}:8300"' for other in join)
        config = self.write(
            f"{name}.yaml",
            f"node: {name}\n{role}\n"
            f'cluster: {{ bind: "{ip}:8300", join: [{seeds}]{ttl} }}\n'
            f'http: {{ listen: ["{ip}:8500"] }}\ndns: {{ listen: [{dns_address}] }}\n{extra}\n',
        )
        arguments = [*launcher, program or self.remora, "agent", "-c", config, "--log", "warn"]
        return self.add(Server(arguments, ip, f"{self.dir}/{name}.log", self.tokens[0 if server else 1]))

    def cluster(self, count: int, extra: str = "", dns: bool = False, launcher: Sequence[str] = ()) -> list[Server]:
        """Starts servers, and waits until all are voters. The first one bootstraps the cluster."""
        servers = [self.agent(0, True, extra=extra, dns=dns, launcher=launcher).wait_ready()]
        servers += [self.agent(number, True, [0], extra, dns, launcher) for number in range(1, count)]
        wait_until("all servers vote", lambda: all(s.is_ready() and len(s.status()["voters"]) == count for s in servers))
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
        wait_until("etcd", lambda: all(request(ip, "GET", "/health", port=2379)[0] == 200 for ip in ips))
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
        wait_until("Consul", lambda: all(request(ip, "GET", "/v1/catalog/nodes?consistent")[0] == 200 for ip in ips))
        return servers
