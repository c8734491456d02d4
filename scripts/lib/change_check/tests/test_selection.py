import fnmatch
import re
import subprocess
import tempfile
import unittest
from pathlib import Path

from change_check.checkout import (
    ROOT,
    changed_files,
    default_base,
    git,
    read_repository,
)
from change_check.plan import EVERYTHING, SUITES, Plan, checks_for, left_out, select

REPOSITORY = read_repository(ROOT)
LISTED = Plan(frozenset(check for checks in REPOSITORY.table.values() for check in checks))


def repository_files():
    if (ROOT / ".git").exists():
        return [name for name in git(ROOT, "ls-files", "-z").split("\0") if (ROOT / name).is_file()]
    # An export has no repository.
    directories = [path for path in ROOT.iterdir() if path.name != "target"]
    paths = [*directories, *(path for directory in directories for path in directory.rglob("*"))]
    return [str(path.relative_to(ROOT)) for path in paths if path.is_file()]


class Table(unittest.TestCase):
    def test_every_module_of_the_integration_tests_is_listed(self):
        listed = {test.split("::")[1] for test in LISTED.tests() if test.startswith("it::")}
        self.assertEqual(REPOSITORY.modules - listed, set(), "add these to .config/check.toml")

    def test_every_crate_has_checks_beyond_its_own_unit_tests(self):
        for directory, package in REPOSITORY.packages.items():
            checks = checks_for(REPOSITORY, f"{directory}/src/lib.rs")
            if package != "remora-fuzz":
                self.assertTrue(checks - {package, "it::tidy"}, f"add {directory} to .config/check.toml")

    def test_every_file_has_checks(self):
        unknown = [path for path in repository_files() if not checks_for(REPOSITORY, path)]
        self.assertEqual(unknown, [], "add these to .config/check.toml")

    def test_every_pattern_matches_a_file(self):
        files = repository_files()
        self.assertEqual([pattern for pattern in REPOSITORY.table if not fnmatch.filter(files, pattern)], [])

    def test_every_listed_check_exists(self):
        kinds = [*LISTED.units(), *LISTED.tests(), *LISTED.pages(), *LISTED.scripts(), EVERYTHING]
        self.assertEqual(sorted(kinds), sorted(LISTED.checks))
        self.assertLessEqual(set(LISTED.units()), set(REPOSITORY.packages.values()))
        self.assertLessEqual(set(LISTED.pages()), REPOSITORY.pages)
        for script in LISTED.scripts():
            self.assertTrue((ROOT / script.split()[0]).is_file(), script)
        for test in LISTED.tests():
            path = ROOT.joinpath("tests", *test.split("::"))
            self.assertTrue(path.is_dir() or path.with_suffix(".rs").is_file(), test)

    def test_every_test_binary_is_known(self):
        manifests = [ROOT / "Cargo.toml", ROOT / "tests/Cargo.toml", *ROOT.glob("tests/*/Cargo.toml")]
        found = {}
        for text in map(Path.read_text, manifests):
            package = re.search(r'\[package]\nname = "(.*)"', text)[1]
            found |= dict.fromkeys(re.findall(r'\[\[test]]\nname = "(.*)"', text), package)
        self.assertEqual(found, SUITES)


class Selection(unittest.TestCase):
    def test_a_file_selects_its_checks_and_no_others(self):
        for path, selected, omitted in [
            ("crates/dns/src/lookup.rs", ["remora-dns", "it::dns", "it::tidy"], ["remora-state", "sim"]),
            ("crates/state/src/deleted.rs", ["remora-state", "sim"], ["it::dns"]),
            ("crates/etcd-proto/src/lib.rs", ["it::generated"], ["it::etcd_auth"]),
            ("src/cli/commands/kv/watch.rs", ["remora", "it::keys"], ["it::locks"]),
            ("docs/guides/dns.md", ["docs/guides/dns.md"], ["README.md", "remora-dns"]),
            ("docs/guides/deleted.md", ["tests/docs/run --links"], ["docs/guides/deleted.md"]),
            ("tests/it/dns/stale.rs", ["it::dns"], ["it::acl"]),
            ("tests/it/run_process.rs", ["it::restarts"], ["it::run_process"]),
            ("tests/it/audit.rs", ["it::audit", "it::audit_routes"], ["it::acl"]),
            ("tests/sim/net.rs", ["sim"], ["mixed"]),
            ("tests/routes.rs", ["routes"], ["remora"]),
            ("tests/k8s/kube", ["scripts/lint"], ["sim"]),
            ("Cargo.lock", [EVERYTHING], []),
            ("unclassified", [EVERYTHING], []),
        ]:
            with self.subTest(path):
                checks = select(REPOSITORY, [path]).checks
                self.assertLessEqual(set(selected), checks)
                self.assertFalse(checks.intersection(omitted))
                self.assertEqual(EVERYTHING in checks, EVERYTHING in selected)

    def test_a_plan_builds_only_the_packages_of_its_tests(self):
        plan = Plan(frozenset(["remora-dns", "it::dns", "sim", "README.md", "scripts/lint"]))
        self.assertEqual(plan.packages(), ["remora-dns", "remora-sim", "remora-tests"])
        self.assertEqual(
            plan.filterset(),
            "package(=remora-dns) | (binary_id(=remora-tests::it) & test(/^dns::/)) | binary_id(=remora-sim::sim)",
        )

    def test_pages_and_system_suites_can_be_left_out(self):
        plan = select(REPOSITORY, ["README.md", "charts/remora/values.yaml"])
        self.assertEqual(plan.checks - plan.without_system().checks, {"README.md", "tests/chart/run"})
        self.assertIn("tests/docs/run --links", plan.without_system().scripts())

    def test_what_is_not_selected_is_reported(self):
        omitted = left_out(REPOSITORY, Plan(frozenset(["remora-dns", "it::dns", "sim", "README.md"])))
        for kind, selected, other in [
            ("unit tests", "remora-dns", "remora-state"),
            ("modules of tests/it", "dns", "acl"),
            ("suites", "sim", "mixed"),
            ("pages", "README.md", "docs/tutorial.md"),
        ]:
            self.assertNotIn(selected, omitted[kind])
            self.assertIn(other, omitted[kind])


class Changes(unittest.TestCase):
    def setUp(self):
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        git(self.root, "init", "--initial-branch=main")
        self.commit("edited", "deleted", "renamed", "unchanged", ".gitignore")
        self.commit("last")

    def commit(self, *names):
        for name in names:
            (self.root / name).write_text("ignored" if name == ".gitignore" else name)
        git(self.root, "add", "--all")
        git(self.root, "-c", "user.name=test", "-c", "user.email=test@example.com", "commit", "--message=change")

    def changed(self):
        return changed_files(self.root, default_base(self.root))

    def test_a_clean_main_branch_checks_its_last_commit(self):
        self.assertEqual(self.changed(), ["last"])

    def test_every_kind_of_change_on_a_branch_counts(self):
        git(self.root, "switch", "--create", "feature")
        self.commit("first")
        self.commit("second")
        git(self.root, "mv", "renamed", "moved")
        (self.root / "deleted").unlink()
        for name in ("edited", "new with ü", "ignored"):
            (self.root / name).write_text("other")
        self.assertEqual(self.changed(), ["deleted", "edited", "first", "moved", "new with ü", "renamed", "second"])

    def test_commits_that_are_not_pushed_count(self):
        git(self.root, "update-ref", "refs/remotes/origin/main", "HEAD")
        self.commit("first")
        self.commit("second")
        self.assertEqual(self.changed(), ["first", "second"])

    def test_an_unknown_base_is_an_error(self):
        self.assertRaises(subprocess.CalledProcessError, changed_files, self.root, "nowhere")
