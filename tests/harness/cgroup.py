"""Memory limits by cgroups of either version.

In version 2, a cgroup with processes cannot limit its children, unless it is the root: set
ENDURANCE_CGROUP to the directory of a delegated one.
"""

import os
from pathlib import Path


def find_parent_cgroup() -> Path:
    if delegated := os.environ.get("ENDURANCE_CGROUP"):
        return Path(delegated)
    lines = Path("/proc/self/cgroup").read_text().splitlines()
    paths = dict(line.split(":", 2)[1:] for line in lines)
    if "memory" in paths:
        return Path(f"/sys/fs/cgroup/memory{paths['memory']}")
    return Path(f"/sys/fs/cgroup{paths.get('', '')}")


def limit_cgroup(group: Path, size: int) -> str:
    """Returns the name of the mechanism."""
    if (group / "memory.limit_in_bytes").exists():
        (group / "memory.limit_in_bytes").write_text(str(size))
        (group / "memory.swappiness").write_text("0")
        return "cgroup v1"
    if not (group / "memory.max").exists():
        raise FileNotFoundError(f"{group} has no memory controller")
    (group / "memory.max").write_text(str(size))
    if (group / "memory.swap.max").exists():
        (group / "memory.swap.max").write_text("0")
    return "cgroup v2"
