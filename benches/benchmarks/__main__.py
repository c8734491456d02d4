"""Runs benchmarks on loopback, and prints their results as Markdown.

The contenders of a case take turns, in reverse order in every second round. Each run has new processes and
data directories. A cell shows the median and the range of the rounds; a ratio is taken within each round.
A failed or wrong response fails the script.

A case is WORKLOAD or WORKLOAD-SIZE, as in `scripts/bench kv:grpc-put-256,json-get failover`.
A program of benches/ is built unless the variable of its name specifies one, such as KV_LOAD.
"""

import argparse
import importlib
import os
import resource
import signal
import subprocess
import sys
import textwrap
from collections.abc import Mapping, Sequence
from pathlib import Path

from harness.fleet import Fleet
from harness.tools import binary, check_program
from harness.wait import Failure, exit_on_failure

from benchmarks import chart, load, rounds, tables
from benchmarks.figures import Figures
from benchmarks.rounds import Lineup
from benchmarks.workloads import Case, Options, Run, Suite, select_cases

NAMES = [
    "kv",
    "keys",
    "capacity",
    "failover",
    "memory",
    "instances",
    "scaling",
    "lookup",
    "dns",
    "proxy",
    "sidecar",
    "counts",
    "disk",
    "expiry",
    "watches",
    "edges",
    "views",
    "surveys",
    "files",
    "datacenters",
]
MODULES = {name: importlib.import_module(f"benchmarks.suites.{name}") for name in NAMES}
SUITES: dict[str, Suite] = {name: module.SUITE for name, module in MODULES.items()}
MIN_ROUNDS = 5


def describe_suites() -> str:
    parts = []
    for name, suite in SUITES.items():
        defaults = ", ".join(case.name for case in select_cases(suite, []))
        text = f"{(MODULES[name].__doc__ or '').strip()}\n\n{textwrap.fill(f'Default: {defaults}', 110)}"
        parts.append(f"{name}\n{textwrap.indent(text, '    ')}")
    return "\n\n".join(parts)


def positive(text: str) -> int:
    if int(text) < 1:
        raise ValueError(text)
    return int(text)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="scripts/bench",
        description=__doc__,
        epilog=describe_suites(),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("suites", nargs="*", metavar="SUITE[:CASE,...]", help="default: all")
    parser.add_argument(
        "--remora",
        action="append",
        metavar="[NAME=]FILE",
        help="a binary to measure; repeat it to compare several; default: $REMORA, or that of scripts/build",
    )
    parser.add_argument("--peers", metavar="LIST", help="only these peers, separated by commas, or `none`")
    parser.add_argument(
        "--chart",
        type=Path,
        metavar="FILE",
        help="also measure the cases of the README's chart, and draw it as SVG for the last binary",
    )
    for flag, default, meaning in (
        ("--rounds", MIN_ROUNDS, f"publish no figure of fewer than {MIN_ROUNDS}"),
        ("--seconds", 5, "the duration of a timed run"),
        ("--servers", 3, "kv: the size of the cluster"),
        ("--value-bytes", 256, "kv, keys: the size of a value"),
        ("--write-rate", 100, "watches, edges: writes per second"),
        ("--network", 80, "the servers listen on 127.N.0.0/16"),
    ):
        parser.add_argument(flag, type=positive, default=default, metavar="N", help=f"{meaning}; default: {default}")
    arguments = parser.parse_intermixed_args()

    known = {peer for suite in SUITES.values() for workload in suite.values() for peer in workload.peers}
    arguments.peers = set(arguments.peers.split(",")) - {"none"} if arguments.peers else known
    if unknown := arguments.peers - known:
        parser.error(f"unknown peers: {', '.join(sorted(unknown))}; there are: {', '.join(sorted(known))}")
    if arguments.chart:
        arguments.suites = [*chart.selection(), *arguments.suites]
        if missing := {row.peer for row in chart.ROWS} - arguments.peers:
            parser.error(f"--chart also needs these peers: {', '.join(sorted(missing))}")
    if arguments.network > 255:
        parser.error("--network must be at most 255")
    return arguments


def select(argument: str) -> list[Case]:
    name, _, cases = argument.partition(":")
    if name not in SUITES:
        raise Failure(f"unknown suite {name}; there are: {', '.join(SUITES)}")
    return select_cases(SUITES[name], cases.split(",") if cases else [])


def name_binaries(arguments: Sequence[str]) -> dict[str, str]:
    binaries = {}
    for argument in arguments:
        name, _, path = argument.rpartition("=")
        name = name or ("Remora" if len(arguments) == 1 else os.path.basename(path))
        if name in binaries:
            raise Failure(f"two binaries are called {name}: specify --remora NAME=FILE")
        binaries[name] = check_program(path)
    return binaries or {"Remora": binary()}


def line_up(case: Case, peers: set[str], binaries: Mapping[str, str]) -> Lineup:
    if case.workload.scale > 1:
        return rounds.against_itself(case.workload.scale, binaries)
    if taken := binaries.keys() & case.workload.peers:
        raise Failure(f"a binary cannot have the name of a peer: {', '.join(taken)}")
    return rounds.against_peers([peer for peer in case.workload.peers if peer in peers], binaries)


def run_suite(lineups: Mapping[Case, Lineup], arguments: argparse.Namespace, origin: str) -> Mapping[Case, tables.Results]:
    options = Options(arguments.seconds, arguments.servers, arguments.value_bytes, arguments.write_rate, origin)
    results: dict[Case, dict[str, list[Figures]]] = {case: {} for case in lineups}
    for number, case, contender in rounds.interleave(lineups, arguments.rounds):
        print(
            f"round {number} of {arguments.rounds}, {case.name}, {contender.name}: ",
            end="",
            file=sys.stderr,
            flush=True,
        )
        with Fleet(arguments.network, contender.binary, case.workload.in_memory) as processes:
            figures = case.workload.measure(Run(contender, case.size, options, processes))
            processes.check_alive()
        print("; ".join(f"{m.name}: {value:,.{m.decimals}f}" for m, value in figures.items()), file=sys.stderr)
        results[case].setdefault(contender.name, []).append(figures)
    return results


def describe_run(program: str, count: int) -> str:
    version = subprocess.check_output([program, "--version"], text=True).splitlines()[0]
    return f"{version}, on {len(os.sched_getaffinity(0))} cores. Bars: the median of {count} rounds. Lines: their range."


def main() -> None:
    arguments = parse_arguments()
    selected = {argument: select(argument) for argument in arguments.suites or SUITES}
    binaries = name_binaries(arguments.remora or [])
    for name in {name for cases in selected.values() for case in cases for name in case.workload.benches}:
        load.bench(name)
    # A connection needs a file at both ends. The servers inherit the limit.
    max_files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    os.environ["PATH"] += ":/usr/sbin"
    # The servers have to be stopped after SIGTERM too.
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    if arguments.rounds < MIN_ROUNDS:
        print(f"Fewer than {MIN_ROUNDS} rounds: these figures are not for publication.\n")
    measured: dict[tuple[str, str], tables.Results] = {}
    for argument, cases in selected.items():
        lineups = {case: line_up(case, arguments.peers, binaries) for case in cases}
        results = run_suite(lineups, arguments, origin=next(iter(binaries.values())))
        measured |= {(argument.partition(":")[0], case.name): results[case] for case in cases}
        report = tables.format_tables([(case.name, lineup, results[case]) for case, lineup in lineups.items()])
        print(f"## {argument}\n\nMedian (minimum to maximum). Rounds: {arguments.rounds}.\n\n{report}\n", flush=True)
    if arguments.chart:
        *_, (name, program) = binaries.items()
        arguments.chart.write_text(chart.draw(measured, name, describe_run(program, arguments.rounds)))


if __name__ == "__main__":
    with exit_on_failure():
        main()
