"""Two members of Patroni keep their primary when Remora's leader dies, and replace it when the primary dies."""

import json
import os
import secrets
import signal
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path

from harness.server import request
from harness.tools import ROOT, peer
from harness.usage import process_tree
from harness.wait import require, wait_until

from clients.cluster import Cluster, output, unprivileged

PACKAGE = "patroni[etcd3,consul,psycopg2-binary]==4.1.5"
LIBRARIES = f"{ROOT}/target/peers/patroni"
TTL = 20  # Of the primary's lock, in seconds: Patroni's minimum.
PASSWORD = secrets.token_hex()


class Member:
    def __init__(self, cluster: Cluster, number: int, store: dict[str, object]) -> None:
        name = f"patroni-{number}"
        self.ip = cluster.ip(10 + number)
        self.data = Path(cluster.dir, name)
        self.programs = Path(peer("postgres")).resolve().parent
        config = {
            **store,
            "scope": "test",
            "name": name,
            "restapi": dict.fromkeys(("listen", "connect_address"), f"{self.ip}:8008")
            | {"authentication": {"username": "test", "password": PASSWORD}},
            "bootstrap": {"dcs": {"ttl": TTL, "loop_wait": 2, "retry_timeout": 9}, "initdb": ["no-sync"]},
            "watchdog": {"mode": "off"},
            "postgresql": {
                **dict.fromkeys(("listen", "connect_address"), f"{self.ip}:5433"),
                "bin_dir": str(self.programs),
                "data_dir": str(self.data),
                "pgpass": f"{self.data}.pgpass",
                "authentication": {role: {"username": role, "password": PASSWORD} for role in ("superuser", "replication")},
                "pg_hba": ["host all,replication all 127.0.0.0/8 scram-sha-256"],
                "parameters": {"unix_socket_directories": "", "fsync": "off"},
                "basebackup": ["no-sync", {"checkpoint": "fast"}],
            },
        }
        # PostgreSQL does not run as root.
        command = unprivileged("env", f"PYTHONPATH={LIBRARIES}", sys.executable, "-m", "patroni")
        self.patroni = cluster.spawn(name, [*command, cluster.write(f"{name}.yaml", json.dumps(config))], self.ip)

    def has_role(self, role: str) -> bool:
        return request(self.ip, "GET", f"/{role}", port=8008)[0] == 200

    def sql(self, statement: str) -> str:
        return output(f"{self.programs}/psql", "-XAtwc", statement, f"postgresql://superuser@{self.ip}:5433/postgres")

    def crash(self) -> None:
        """Ends Patroni, which leaves its lock behind, and then PostgreSQL, which is not its child."""
        if self.patroni.stopped:
            return
        helpers = process_tree(self.patroni.pid)[1:] if self.patroni.process.poll() is None else []
        self.patroni.end(signal.SIGKILL)
        for pid in helpers:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        lock = self.data / "postmaster.pid"
        with suppress(FileNotFoundError, ProcessLookupError):
            if (pid := int(lock.read_text().split()[0])) > 0:  # It is negative during initdb.
                os.kill(pid, signal.SIGQUIT)
                wait_until("PostgreSQL stops", lambda: not lock.exists())


def install() -> None:
    peer("postgres")
    subprocess.run(["bash", "-euc", '. scripts/lib/need; need_python "$@"', "need", LIBRARIES, PACKAGE], cwd=ROOT, check=True)


def test(cluster: Cluster, store: dict[str, object]) -> str:
    os.environ["PGPASSWORD"] = PASSWORD
    with ExitStack() as cleanup:

        def start(number: int, role: str) -> Member:
            member = Member(cluster, number, store)
            cleanup.callback(member.crash)
            wait_until(f"a {role}", lambda: member.has_role(role), interval=0.2)
            return member

        primary, replica = start(0, "primary"), start(1, "replica")
        primary.sql("create table writes ()")

        def write() -> None:
            primary.sql("insert into writes default values")
            require(primary.has_role("primary"), "the primary has lost its lock")
            require(replica.has_role("replica"), "the replica has left its role")

        # Longer than the TTL, so the lock holds only if the new leader renews it.
        count = cluster.kill_leader(write, TTL + 5)
        wait_until("the replica has every row", lambda: replica.sql("select count(*) from writes") == str(count))
        primary.crash()
        wait_until("the failover", lambda: replica.has_role("primary"), interval=0.2)
        wait_until("a write after the failover", lambda: replica.sql("insert into writes default values"))
    return f"{count} writes to the same primary, none failed; failed over afterwards"
