"""The cells of the matrix of memory in which RLIMIT_DATA must stop counting memory that was freed."""

import base64
import os

from harness.wait import require

from .memory_limit import MIB, RESERVED, SERVER
from .memory_load import encode, require_reads
from .memory_quota import try_restore
from .memory_tables import etcd, is_out_of_space, key_range

# The largest value that the allocator puts in a page with others, and so the size of a request.
LARGE = 500_000
RESTORES = 10
# Every so many values survive a deletion, and keep the allocator from using their region for another size.
SURVIVOR_STRIDE = 40


def fill(server, value_size):
    """Writes random values below `drop/` and `keep/` until the server refuses them."""
    rows = min(100, LARGE // value_size)
    written = 0
    while True:
        puts = []
        for number in range(written, written + rows):
            key = f"{'drop' if number % SURVIVOR_STRIDE else 'keep'}/{value_size}/{number}"
            value = base64.b64encode(os.urandom(value_size)).decode()
            puts.append({"request_put": {"key": encode(key), "value": value}})
        response = server.call(*etcd("kv/txn", success=puts))
        if response.status != 200:
            break
        written += rows
    require(is_out_of_space(response), f"a write has failed: {response}")
    require(written * value_size > SERVER // 4, f"only {written} values of {value_size} bytes fit")


def check_repeated_restores(cluster, workers):
    server = cluster.start_server_with_data_limit(SERVER + RESERVED, workers)
    fill(server, LARGE)
    backup = str(cluster.directory / "backup")
    require(server.cli("snapshot", "save", backup).returncode == 0, "cannot save the backup")
    done = sum(try_restore(server, backup) for _ in range(RESTORES))
    cluster.remarks.append(f"{done} of {RESTORES} restores done")
    require(done > 1, "no restore has succeeded after another")
    require_reads(server)


def check_changing_sizes(cluster, workers):
    """Under an operator's quota, the values of each size take most of the memory in turn."""
    server = cluster.start_server_with_data_limit(768 * MIB, workers, {"limits": {"quota": "2GiB"}})
    for value_size in (400_000, 8_000, 60_000):
        fill(server, value_size)
        server.must(*etcd("kv/deleterange", **key_range("drop")))
        server.wait_writable()
    require_reads(server)
