"""Selects the checks for a set of changed files. Pure.

A check is named as in .config/check.toml.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import PurePosixPath

EVERYTHING = "everything"
# These need root or other tools, as the commands of a page do.
SYSTEM_SCRIPTS = {"tests/chart/run", "tests/hosts/run", "tests/release/run"}
SCRIPTS = SYSTEM_SCRIPTS | {
    "scripts/lib/test-python",
    "scripts/lint",
    "tests/docs/run --links",
    "tests/sim/planted-bugs --check",
}
# The package of each test binary.
SUITES = {
    "against": "remora-tests",
    "chaos": "remora-tests",
    "consul": "remora-tests",
    "it": "remora-tests",
    "mixed": "remora-mixed",
    "replay": "remora-tests",
    "routes": "remora",
    "sim": "remora-sim",
}


@dataclass(frozen=True)
class Repository:
    # The checks for each pattern of paths.
    table: Mapping[str, list[str]]
    # The name of each package with unit tests, by its directory.
    packages: Mapping[str, str]
    # For each module of tests/it that has tests or helpers, the modules that import from it.
    importers: Mapping[str, set[str]]
    # The modules of tests/it that have tests.
    modules: frozenset[str]
    pages: frozenset[str]


@dataclass(frozen=True)
class Plan:
    checks: frozenset[str]

    def units(self) -> list[str]:
        return sorted(check for check in self.checks if check.startswith("remora"))

    def tests(self) -> list[str]:
        return sorted(check for check in self.checks if check.partition("::")[0] in SUITES)

    def pages(self) -> list[str]:
        return sorted(check for check in self.checks if check.endswith(".md"))

    def scripts(self) -> list[str]:
        return sorted(check for check in self.checks if check.startswith(("scripts/", "tests/")))

    def without_system(self) -> "Plan":
        """Returns the part of the plan that scripts/test has too."""
        return Plan(self.checks - SYSTEM_SCRIPTS - set(self.pages()))

    def packages(self) -> list[str]:
        suites = {SUITES[test.partition("::")[0]] for test in self.tests()}
        return sorted(suites.union(self.units()))

    def filterset(self) -> str:
        """Returns nextest's expression for the selected tests."""
        terms = [f"package(={package})" for package in self.units()]
        for test in self.tests():
            suite, _, module = test.partition("::")
            binary = f"binary_id(={SUITES[suite]}::{suite})"
            terms.append(f"({binary} & test(/^{module}::/))" if module else binary)
        return " | ".join(terms)


def select(repository: Repository, changed: Iterable[str]) -> Plan:
    checks: set[str] = set()
    for path in changed:
        # A file that nobody has classified can affect anything.
        checks |= checks_for(repository, path) or {EVERYTHING}
    return Plan(frozenset(checks))


def checks_for(repository: Repository, path: str) -> set[str]:
    """Returns the checks of one file: those of the table, and the tests that the file is part of."""
    checks: set[str] = set()
    for pattern, listed in repository.table.items():
        if fnmatchcase(path, pattern):
            checks.update(listed)
    for directory, package in repository.packages.items():
        if path.startswith(f"{directory}/"):
            checks.add(package)
    if path in repository.pages:
        checks.add(path)
    match PurePosixPath(path).parts:
        case ("tests", "it", name, *_):
            affected = with_importers(repository, name.removesuffix(".rs"))
            checks.update(f"it::{module}" for module in affected & repository.modules)
        case ("tests", name, *_) if name.removesuffix(".rs") in SUITES:
            checks.add(name.removesuffix(".rs"))
    return checks


def with_importers(repository: Repository, module: str) -> set[str]:
    """Returns a module of tests/it, and those that use its helpers, directly or not."""
    found = {module}
    pending = [module]
    while pending:
        for importer in repository.importers.get(pending.pop(), set()) - found:
            found.add(importer)
            pending.append(importer)
    return found


def left_out(repository: Repository, plan: Plan) -> dict[str, list[str]]:
    """Returns what a full run checks and this plan does not, by kind."""
    selected = plan.checks
    modules = set(repository.modules) - {test.removeprefix("it::") for test in selected if test.startswith("it::")}
    omitted = {
        "unit tests": set(repository.packages.values()) - selected,
        "suites": SUITES.keys() - selected - {"it"},
        "modules of tests/it": set() if "it" in selected else modules,
        "scripts": SCRIPTS - selected,
        "pages": set(repository.pages) - selected,
    }
    return {kind: sorted(names) for kind, names in omitted.items() if names}
