"""The command line and the report.

A matrix is a module. Its `cells()` returns a dict from full names to functions without arguments,
which raise `Failure`. Each runs in a process of its own. The module's `SAMPLE_SIZE` is the number
of cells in a sample, and `JOBS` the number that run at once.
"""

import argparse
import importlib
import os
import random
import signal
import sys
import time
import traceback
from fnmatch import fnmatch

from harness.wait import Failure

from .allowed import ALLOWED
from .cluster import die_with_parent

MATRICES = ("files", "clocks", "memory", "rights", "apps", "defaults")


def parse_arguments():
    parser = argparse.ArgumentParser(
        prog="tests/endurance/run",
        description=f"Runs the matrices {', '.join(MATRICES)}. REMORA names the binary.",
    )
    parser.add_argument("patterns", nargs="*", help="run only these cells; * matches any text")
    parser.add_argument("--list", action="store_true", help="print the names and run no cell")
    parser.add_argument("--sample", type=int, metavar="SEED", help="run a few cells per matrix")
    parser.add_argument("--jobs", type=int, metavar="N", help="cells that run at once")
    return parser.parse_args()


def select(matrix, patterns, seed):
    cells = [
        (name, cell)
        for name, cell in matrix.cells().items()
        if any(fnmatch(name, pattern) or fnmatch(name, f"{pattern}/*") for pattern in patterns)
    ]
    if seed is None:
        return cells
    return random.Random(seed).sample(cells, min(matrix.SAMPLE_SIZE, len(cells)))


def run_cell(name, cell):
    """Returns whether the cell has passed."""
    begun = time.monotonic()
    verdict = "ok"
    details = []
    try:
        cell()
    except Failure as failure:
        complaints = str(failure).splitlines()
        details = [why for p, text, why in ALLOWED if fnmatch(name, p) and all(text in it for it in complaints)]
        verdict = "allowed" if details else "FAILED"
        details = details or [*complaints, *getattr(failure, "__notes__", [])]
    except Exception:  # noqa: BLE001 - a fault of the harness fails only its cell
        verdict = "BROKEN"
        details = traceback.format_exc().splitlines()
    headline = f"{verdict} {name} ({time.monotonic() - begun:.0f} s)"
    print("\n    ".join([headline, *details]), flush=True)
    return verdict in ("ok", "allowed")


def run_cells(cells, jobs):
    """Returns the number of failures."""
    waiting = list(cells)
    running = failed = 0
    while waiting or running:
        if waiting and running < jobs:
            name, cell = waiting.pop(0)
            if os.fork() == 0:
                # SIGTERM lets the cell clean up.
                die_with_parent(signal.SIGTERM)
                os._exit(0 if run_cell(name, cell) else 1)
            running += 1
        else:
            failed += os.wait()[1] != 0
            running -= 1
    return failed


def main():
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    arguments = parse_arguments()
    patterns = arguments.patterns or ["*"]
    total = failed = 0
    for title in MATRICES:
        # Listing a matrix may start agents, so skip those that no pattern can match.
        if not any(title.startswith(p.partition("*")[0].partition("/")[0]) for p in patterns):
            continue
        matrix = importlib.import_module(f".{title}", __package__)
        cells = select(matrix, patterns, arguments.sample)
        total += len(cells)
        if arguments.list:
            sys.stdout.writelines(f"{name}\n" for name, _ in cells)
        else:
            failed += run_cells(cells, arguments.jobs or matrix.JOBS)
    if not total:
        sys.exit("no cell matches; --list prints the names")
    if not arguments.list:
        print(f"{total - failed} passed, {failed} failed")
    sys.exit(1 if failed else 0)


main()
