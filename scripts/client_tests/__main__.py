"""Runs real programs against three servers of $REMORA (default: target/debug/remora), and kills the leader."""

import argparse
import os
import signal
import sys
from collections.abc import Callable
from http.client import HTTPException

from benchmarks.fleet import ROOT, Failure, check_program

from client_tests import coredns, patroni, traefik
from client_tests.cluster import Cluster

NETWORK = 83
TESTS: dict[str, Callable[[Cluster], str]] = {
    "coredns": coredns.test,
    "traefik": traefik.test,
    "patroni-etcd": lambda cluster: patroni.test(cluster, {"etcd3": {"hosts": cluster.addresses}}),
    "patroni-consul": lambda cluster: patroni.test(cluster, {"consul": {"host": cluster.edge.address}}),
}


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/test-clients", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"{', '.join(TESTS)}; default: all")
    names = parser.parse_args().names or list(TESTS)
    if unknown := [name for name in names if name not in TESTS]:
        parser.error(f"{unknown[0]} is none of {', '.join(TESTS)}")
    remora = check_program(os.environ.get("REMORA", f"{ROOT}/target/debug/remora"))
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    # These would override the configuration, and could lead a program to a cluster that is in use.
    for variable in list(os.environ):
        if variable.startswith(("CONSUL_", "PATRONI_", "PG", "REMORA_")) or variable.lower().endswith("_proxy"):
            del os.environ[variable]
    exit_code = 0
    for name in names:
        try:
            with Cluster(NETWORK, remora) as cluster:
                cluster.start()
                result = TESTS[name](cluster)
                cluster.check_alive()
            print(f"ok      {name}: {result}", flush=True)
        except (Failure, OSError, HTTPException) as error:
            print(f"FAILED  {name}: {error}", flush=True)
            exit_code = 1
    return exit_code


if __name__ == "__main__":
    sys.exit(main())
