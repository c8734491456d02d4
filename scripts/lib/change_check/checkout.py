"""Reads the checkout: its changes, and what there is to check."""

import re
import subprocess
import tomllib
from collections import defaultdict
from pathlib import Path

from change_check.plan import Repository

ROOT = Path(__file__).resolve().parents[3]


def git(root: Path, *arguments: str) -> str:
    return subprocess.run(["git", *arguments], cwd=root, check=True, capture_output=True, text=True).stdout


def changed_files(root: Path, base: str) -> list[str]:
    """Returns the files that differ from a commit: committed, staged, edited, new or deleted."""
    # A renamed file counts under both names.
    tracked = git(root, "diff", "-z", "--name-only", "--no-renames", base, "--")
    untracked = git(root, "ls-files", "-z", "--others", "--exclude-standard")
    return sorted(set((tracked + untracked).split("\0")) - {""})


def default_base(root: Path) -> str:
    """Returns the commit at which this branch left the main line, or else the one before the last."""
    for main_line in ("origin/HEAD", "origin/main", "main", "HEAD"):
        try:
            base = git(root, "merge-base", "HEAD", main_line).strip()
        except subprocess.CalledProcessError:
            continue
        if changed_files(root, base):
            return base
        break
    return "HEAD~1"


def read_repository(root: Path) -> Repository:
    table = tomllib.loads((root / ".config/check.toml").read_text())
    packages = {"src": "remora", "fuzz": "remora-fuzz"}
    for manifest in root.glob("crates/*/Cargo.toml"):
        name = manifest.parent.name
        packages[f"crates/{name}"] = f"remora-{name}"
    importers: dict[str, set[str]] = defaultdict(set)
    modules = set()
    for file in (root / "tests/it").rglob("*.rs"):
        module = file.relative_to(root / "tests/it").parts[0].removesuffix(".rs")
        code = file.read_text()
        for imported in re.findall(r"\bcrate::(\w+)", code):
            importers[imported].add(module)
        if re.search(r"(?m)^\s*#\[(tokio::)?test\b", code):
            modules.add(module)
    pages = [*root.glob("*.md"), *root.glob("docs/**/*.md")]
    return Repository(
        table, packages, importers, frozenset(modules), frozenset(str(page.relative_to(root)) for page in pages)
    )
