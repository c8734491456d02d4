"""The command line and the report."""

import argparse
import asyncio
import fnmatch
import os
import resource
import shlex
import sys
import time

from harness.wait import Failure

from .agent import start_agent
from .allowed import ALLOWED
from .scenarios import product, sample
from .suite import Suite

SAMPLE_SIZE = 150


def parse_arguments():
    parser = argparse.ArgumentParser(
        prog="tests/transparency/run",
        description="Compares exchanges through an upstream with direct ones. REMORA names the "
        "binary. A scenario is named CLIENT/INSTANCE/REQUEST/RESPONSE/SIZE/EVENT[@STAGE].",
    )
    parser.add_argument("patterns", nargs="*", help="run only these names; * matches any text")
    parser.add_argument("--list", action="store_true", help="print the names and run nothing")
    parser.add_argument("--sample", type=int, metavar="SEED", help="run a short sample")
    parser.add_argument(
        "--deadline", type=float, default=30, help="seconds after which a wait fails (default: 30)"
    )
    # Each process has its own, below those that the other tests lease.
    own_ip = "127.99.{}.{}".format(*divmod(os.getpid() % 65_000 + 1, 256))
    parser.add_argument("--ip", default=own_ip, help="loopback address of all listeners")
    return parser.parse_args()


def print_failure(verdict, program):
    print(f"FAILED {verdict.scenario.name}")
    for fault in verdict.faults:
        print(f"  - {fault}")
    for label, outcome in (("direct", verdict.direct), ("through the agent", verdict.proxied)):
        print(f"  {label}:")
        for side, view in outcome.list_views():
            print(f"    {side}: {view}")
    print(f"  allowed differences: {', '.join(verdict.allowed) or 'none'}")
    command = f"REMORA={shlex.quote(program)} tests/transparency/run {verdict.scenario.name}"
    print(f"  to run only this: {command}\n", flush=True)


async def run(scenarios, arguments, is_whole_product):
    """Returns whether the run has passed."""
    program = os.environ["REMORA"]
    begun = time.monotonic()
    failed = 0
    unused = {entry.__name__ for entry in ALLOWED}
    async with start_agent(program, arguments.ip) as agent:
        async for verdict in Suite(agent, arguments.deadline).run(scenarios):
            if verdict.faults:
                failed += 1
                print_failure(verdict, program)
            else:
                unused -= set(verdict.allowed)
    is_list_stale = is_whole_product and bool(unused)
    if is_list_stale:
        print(f"allowed differences that matched nothing: {', '.join(sorted(unused))}")
    print(f"{len(scenarios)} scenarios in {time.monotonic() - begun:.0f} s, {failed} failed")
    return not failed and not is_list_stale


def main():
    arguments = parse_arguments()
    everything = product()
    patterns = arguments.patterns or ["*"]
    scenarios = [one for one in everything if any(fnmatch.fnmatch(one.name, p) for p in patterns)]
    if arguments.sample is not None:
        scenarios = sample(scenarios, arguments.sample, SAMPLE_SIZE)
    if not scenarios:
        sys.exit("no scenario matches; --list prints the names")
    if arguments.list:
        print("\n".join(scenario.name for scenario in scenarios))
        return
    # A batch needs more sockets than the usual soft limit of 1,024.
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    try:
        has_passed = asyncio.run(run(scenarios, arguments, scenarios == everything))
    except Failure as error:
        sys.exit(str(error))
    sys.exit(0 if has_passed else 1)


main()
