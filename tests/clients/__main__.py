"""Runs real programs against three servers of $REMORA (default: target/debug/remora), and kills the leader.

Each test has its own network and process table. The setup `secure` has ACLs, mutual TLS and edges with policies.
"""

import argparse
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial
from http.client import HTTPException
from typing import TypeVar

from harness.tools import ROOT, check_program, need, peer
from harness.wait import Failure, exit_on_failure

from clients import coredns, nomad, nomad_move, patroni, terraform, traefik, vault
from clients.cluster import Cluster
from clients.hosts import Hosts

C = TypeVar("C", bound=Cluster)
NETWORK = 83
TESTS: dict[str, Callable[[Cluster], str]] = {
    "coredns": coredns.test,
    "traefik": traefik.test,
    "patroni-etcd": lambda cluster: patroni.test(cluster, {"etcd3": {"hosts": cluster.addresses}}),
    "patroni-consul": lambda cluster: patroni.test(cluster, {"consul": {"host": cluster.edge.address}}),
}
# Each scenario runs in each setup.
SETUPS = ("plain", "secure")
SCENARIOS: dict[str, Callable[[Hosts], str]] = {
    "nomad": nomad.test,
    "nomad-move": nomad_move.test,
    "vault-consul": partial(vault.test, storage="consul"),
    "vault-etcd": partial(vault.test, storage="etcd"),
    "terraform": terraform.test,
}
NAMES = [*TESTS, *(f"{scenario}/{setup}" for scenario in SCENARIOS for setup in SETUPS)]


def install(scenario: str) -> None:
    """Fetches what a test needs, which it cannot do from its own network."""
    need("ip", "iproute2")
    need("dig", "bind9-dnsutils")
    need("openssl", "openssl")
    program = scenario.partition("-")[0]
    if program == "patroni":
        patroni.install()
    else:
        peer(program)
    if scenario == "nomad-move":
        peer("consul")


def run_isolated(name: str) -> bool:
    install(name.partition("/")[0])
    unshare = ["unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
    if os.getuid():
        unshare.append("--map-root-user")
    # The shell stays, to reap orphans such as Nomad's tasks. They all end with it.
    init = ["bash", "-c", 'ip link set lo up && "$@"; exit $?', "init"]
    # Other variables could override the programs' configuration.
    environment = {key: value for key, value in os.environ.items() if key in ("PYTHONPATH", "REMORA", "LANG")}
    environment["PATH"] = f"{ROOT}/target/peers:{os.environ['PATH']}:/usr/sbin"
    environment["CHECKPOINT_DISABLE"] = "1"  # HashiCorp's update checks.
    command = [*unshare, *init, sys.executable, "-B", "-P", "-m", "clients", "--isolated", name]
    return subprocess.run(command, env=environment, umask=0o077, check=False).returncode == 0


def run(name: str, cluster: C, test: Callable[[C], str]) -> int:
    started_at = time.monotonic()
    os.environ.update(HOME=cluster.dir, TMPDIR=cluster.dir)
    try:
        with cluster:
            cluster.start()
            result = test(cluster)
            cluster.check_alive()
    except (Failure, OSError, HTTPException) as error:
        print(f"FAILED  {name}: {error}")
        return 1
    print(f"ok      {name}: {result} ({time.monotonic() - started_at:.0f} s)")
    return 0


def main() -> int:
    parser = argparse.ArgumentParser(prog="tests/clients/run", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"{', '.join(NAMES)}; without a setup: both; default: all")
    parser.add_argument("--isolated", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    names = arguments.names or NAMES
    if unknown := [name for name in names if name not in NAMES and name not in SCENARIOS]:
        parser.error(f"{unknown[0]} is none of {', '.join(NAMES)}")
    remora = check_program(os.environ.get("REMORA", f"{ROOT}/target/debug/remora"))
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if name := arguments.isolated:
        scenario, _, setup = name.partition("/")
        if setup:
            return run(name, Hosts(NETWORK, remora, is_secure=setup == "secure"), SCENARIOS[scenario])
        return run(name, Cluster(NETWORK, remora), TESTS[name])
    passed = [run_isolated(name) for name in NAMES if name in names or name.partition("/")[0] in names]
    return 0 if all(passed) else 1


if __name__ == "__main__":
    with exit_on_failure():
        sys.exit(main())
