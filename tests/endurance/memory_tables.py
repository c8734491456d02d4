"""Every table that callers can grow, with large and with tiny rows."""

import contextlib
import itertools
import json
import re
import time
from collections.abc import Callable
from dataclasses import dataclass, replace

from harness.wait import require

from .cluster import DEADLINE, wait_until
from .memory_limit import KIB, MIB, SERVER, read_anonymous_memory
from .memory_load import Connection, encode, random_text, require_clear, require_reads

MAX_CONNECTIONS = 64
TXN_OPS = 128
# No row takes less memory, so a table of tiny rows must be refused after a known number.
MIN_ROW_SIZE = 64
# Errors of a busy machine, which say nothing about the table.
TRANSIENT = ("unknown", "leader", "timed out")
NODE = {"Node": "external", "Address": "127.0.0.1"}
AUTH_METHOD = {
    "Type": "jwt",
    "Config": {"JWKSURL": "https://127.0.0.1:1/", "ClaimMappings": {"a": "a"}},
}


@dataclass
class Table:
    """A request is a tuple of method, path and body."""

    # From a number to the request that adds `rows` rows.
    create: Callable
    # From that number and the response. None if the agent must drop the rows by itself.
    delete: Callable | None
    listing: tuple
    rows: int = 1
    setup: tuple = ()
    acl: bool = False


def etcd(path, **body):
    return "POST", f"/v3/{path}", body


def put(path, **body):
    return "PUT", f"/v1/{path}", body


def put_keys(prefix, rows, size=0):
    pairs = ({"key": encode(f"{prefix}/{row}"), "value": random_text(size)} for row in range(rows))
    return [{"request_put": pair} for pair in pairs]


def key_range(prefix):
    return {"key": encode(f"{prefix}/"), "range_end": encode(f"{prefix}0")}


def keys(rows, size):
    return Table(
        lambda n: etcd("kv/txn", success=put_keys(f"k/{n}", rows, size)),
        lambda n, _: etcd("kv/deleterange", **key_range(f"k/{n}")),
        ("GET", "/v1/kv/k/?recurse"),
        rows,
    )


def history(rows, size):
    request = etcd("kv/txn", success=put_keys("k", rows))
    return Table(
        lambda _: ("PUT", "/v1/kv/k/0", random_text(size).encode()) if size else request,
        None,
        etcd("kv/range", **key_range("k")),
        rows,
    )


def tombstones(rows, size):
    padding = random_text(size)

    def create(n):
        # Later requests may still be in flight.
        deletion = {"request_delete_range": key_range(f"k/{n - MAX_CONNECTIONS}")}
        return etcd("kv/txn", success=[deletion, *put_keys(f"k/{n}/{padding}", rows)])

    return Table(create, None, ("GET", "/v1/kv/k/?keys"), rows)


def catalog(listing, rows=1, **fields):
    return Table(
        lambda n: put("catalog/register", Node=f"n{n}", Address="127.0.0.1", **fields),
        lambda n, _: put("catalog/deregister", Node=f"n{n}"),
        ("GET", f"/v1/{listing}"),
        rows,
    )


def instances(tags):
    """Each has a service of its own, because instances of one service share equal tags."""

    def create(n):
        service = {"Service": f"s{n}", "Tags": tags}
        return put("catalog/register", Node=f"n{n}", Address="127.0.0.1", Service=service)

    return replace(catalog("catalog/services"), create=create)


def catalog_txn(kind, rows, make_row):
    def request(verb, n):
        target = {"Verb": verb, "Node": NODE["Node"]}
        operations = [{kind: target | {kind: make_row(f"r{n}-{row}")}} for row in range(rows)]
        return "PUT", "/v1/txn", operations

    return Table(
        lambda n: request("set", n),
        lambda n, _: request("delete", n),
        ("GET", "/v1/internal/ui/nodes"),
        rows,
        setup=(put("catalog/register", **NODE),),
    )


def local(kind, rows=1, **fields):
    return Table(
        lambda n: put(f"agent/{kind}/register", Name=f"r{n}", **fields),
        lambda n, _: put(f"agent/{kind}/deregister/r{n}"),
        ("GET", f"/v1/agent/{kind}s"),
        rows,
    )


def sessions(**fields):
    return Table(
        lambda _: put("session/create", NodeChecks=[], **fields),
        lambda _, created: put(f"session/destroy/{created['ID']}"),
        ("GET", "/v1/session/list"),
    )


def queries(**fields):
    return Table(
        lambda n: ("POST", "/v1/query", {"Name": f"q{n}", "Service": {"Service": "a", **fields}}),
        lambda _, created: ("DELETE", f"/v1/query/{created['ID']}"),
        ("GET", "/v1/query"),
    )


def acl(kind, plural, key, **fields):
    has_name = kind not in ("token", "binding-rule")
    return Table(
        lambda n: put(f"acl/{kind}", **fields, **({"Name": f"r{n}"} if has_name else {})),
        lambda _, created: ("DELETE", f"/v1/acl/{kind}/{created[key]}"),
        ("GET", f"/v1/acl/{plural}"),
        setup=(put("acl/auth-method", Name="method", **AUTH_METHOD),),
        acl=True,
    )


def accounts(kind, key, width, **fields):
    return Table(
        lambda n: etcd(f"auth/{kind}/add", name=f"{n:0{width}}", **fields),
        lambda n, _: etcd(f"auth/{kind}/delete", **{key: f"{n:0{width}}"}),
        etcd(f"auth/{kind}/list"),
    )


def permissions(roles=1024):
    padding = random_text(30 * KIB)
    return Table(
        lambda n: etcd("auth/role/grant", name=f"r{n % roles}", perm=key_range(f"{n}{padding}")),
        lambda n, _: etcd("auth/role/revoke", role=f"r{n % roles}", **key_range(f"{n}{padding}")),
        etcd("auth/role/get", role="r0"),
        setup=tuple(etcd("auth/role/add", name=f"r{n}") for n in range(roles)),
    )


def list_tables():
    text = random_text(4000)
    long_tags = [f"{n}{text}" for n in range(64)]
    short_tags = [f"{n:x}" for n in range(4096)]
    meta = {f"k{n:0120}": text[:512] for n in range(64)}
    checks = [{"Name": f"c{n}"} for n in range(256)]
    verbose_checks = [check | {"Notes": text * 4, "Output": text} for check in checks[:16]]
    rules = "".join(f'key "{n}" {{policy="read"}}\n' for n in range(2400))
    identities = [{"ServiceName": f"s{n:0250}"} for n in range(256)]
    grants = {"Description": text, "ServiceIdentities": identities}
    audiences = {"Type": "jwt", "Config": AUTH_METHOD["Config"] | {"BoundAudiences": short_tags}}
    binding = {"AuthMethod": "method", "BindType": "service", "BindName": "a"}
    selector = {"Description": text, "Selector": " or ".join(['value.a == "b"'] * 200)}
    no_password = {"options": {"no_password": True}}
    return {
        "keys/large": keys(1, 640 * KIB),
        "keys/tiny": keys(TXN_OPS, 0),
        "history/large": history(1, 500 * KIB),
        "history/tiny": history(TXN_OPS, 0),
        "tombstones/large": tombstones(4, 30 * KIB),
        "tombstones/tiny": tombstones(TXN_OPS - 1, 0),
        "leases/tiny": Table(
            lambda _: etcd("lease/grant", TTL=86_400),
            lambda _, created: etcd("lease/revoke", ID=created["ID"]),
            etcd("lease/leases"),
        ),
        "sessions/large": sessions(Name=text * 10),
        "sessions/tiny": sessions(TTL="24h"),
        "nodes/large": catalog("catalog/nodes", NodeMeta=meta),
        "nodes/tiny": catalog_txn("Node", TXN_OPS, lambda name: NODE | {"Node": name}),
        "instances/large": instances(long_tags),
        "instances/tags": instances(short_tags),
        "instances/tiny": catalog("health/service/a", Service={"Service": "a"}),
        "txn-instances/large": catalog_txn(
            "Service", 1, lambda name: {"ID": name, "Service": name, "Tags": long_tags}
        ),
        "txn-instances/tiny": catalog_txn(
            "Service", TXN_OPS, lambda name: {"ID": name, "Service": name}
        ),
        "agent-instances/large": local("service", Tags=long_tags),
        "agent-instances/tiny": local("service"),
        "checks/large": catalog("health/state/any", len(verbose_checks), Checks=verbose_checks),
        "checks/tiny": catalog("health/state/any", len(checks), Checks=checks),
        # The catalog does not hold a check's request.
        "agent-checks/large": local(
            "check", HTTP="http://127.0.0.1:1/", Interval="1h", Body=text * 15, Notes=text
        ),
        "agent-checks/tiny": local("check", TTL="24h"),
        "queries/large": queries(Tags=[f"{n:012}" for n in range(1000)]),
        "queries/tiny": queries(),
        "policies/large": acl("policy", "policies", "ID", Rules=rules),
        "policies/tiny": acl("policy", "policies", "ID"),
        "tokens/large": acl("token", "tokens", "AccessorID", **grants),
        "tokens/tiny": acl("token", "tokens", "AccessorID"),
        "roles/large": acl("role", "roles", "ID", **grants),
        "roles/tiny": acl("role", "roles", "ID"),
        "auth-methods/large": acl("auth-method", "auth-methods", "Name", **audiences),
        "auth-methods/tiny": acl("auth-method", "auth-methods", "Name", **AUTH_METHOD),
        "binding-rules/large": acl("binding-rule", "binding-rules", "ID", **binding, **selector),
        "binding-rules/tiny": acl("binding-rule", "binding-rules", "ID", **binding),
        "etcd-users/large": accounts("user", "name", 256, **no_password),
        "etcd-users/tiny": accounts("user", "name", 1, **no_password),
        "etcd-roles/large": permissions(),
        "etcd-roles/tiny": accounts("role", "role", 1),
    }


def is_out_of_space(response):
    return response.status != 200 and "space" in response.text


def is_transient(response):
    return response.status >= 500 and any(text in response.text for text in TRANSIENT)


class Filler:
    """Grows and shrinks one table through one agent."""

    def __init__(self, agent, table):
        self.agent = agent
        self.table = table
        self.numbers = itertools.count()
        self.created = []
        self.baseline = read_anonymous_memory(agent)
        _, path, body = table.create(0)
        length = len(body if isinstance(body, bytes) else json.dumps(body))
        # Base64 adds a third.
        payload = length * 3 // 4 if path.startswith("/v3/") else length
        self.request_size = max(payload, table.rows * MIN_ROW_SIZE)
        self.width = max(1, min(MAX_CONNECTIONS, 128 * KIB // length))
        for request in table.setup:
            agent.must(*request)

    def exchange(self, items, make_request):
        """Yields each item with its response. Concurrent requests share an fsync."""
        items = iter(items)
        with contextlib.ExitStack() as stack:
            pool = [Connection(self.agent) for _ in range(self.width)]
            for connection in pool:
                stack.callback(connection.close)
            last_success = time.monotonic()
            while batch := list(zip(pool, items, strict=False)):
                for connection, item in batch:
                    connection.send(*make_request(item))
                for item, response in [(item, connection.receive()) for connection, item in batch]:
                    require_clear("a write", response)
                    if is_transient(response):
                        require(time.monotonic() < last_success + DEADLINE, f"writes: {response}")
                    else:
                        last_success = time.monotonic()
                        yield item, response

    def grow(self, size):
        """Writes about `size` bytes. Returns the first refusal, or None."""
        cluster = self.agent.cluster
        numbers = itertools.islice(self.numbers, size // self.request_size)
        try:
            for number, response in self.exchange(numbers, self.table.create):
                if response.status != 200:
                    return response
                self.created.append((number, response.body))
            return None
        finally:
            rows = len(self.created) * self.table.rows
            growth = max(0, cluster.peaks.get(self.agent.name, 0) - self.baseline)
            cluster.remarks.append(f"{rows} rows, {growth // max(rows, 1)} bytes each")

    def grow_unrefused(self, size):
        refusal = self.grow(size)
        require(not refusal, f"a write was refused: {refusal}")

    def fill(self):
        """Grows the table until the agent refuses, for lack of space or at a number of rows."""
        refusal = self.grow(SERVER + 64 * MIB)
        require(refusal, "more than a server's memory was accepted")
        require(len(self.created) > MAX_CONNECTIONS // 8, f"refused from the start: {refusal}")
        self.agent.cluster.remarks.append(f"refused with {str(refusal)[:90]}")
        if is_out_of_space(refusal):
            wait_until(
                "`remora status` reports the lack of space",
                lambda: self.agent.cli("status", "--check").returncode in (1, 2),
            )
        else:
            is_row_limit = re.search(r"\d{4} (bytes|entries|services|checks|prepared)", refusal.text)
            require(is_row_limit, f"the refusal mentions neither space nor a limit: {refusal}")
        return refusal

    def shrink(self, share):
        """Deletes that share of the rows, after which a write must succeed."""

        def make_request(row):
            return self.table.delete(row[0], json.loads(row[1] or "null"))

        rows = self.created[: int(len(self.created) * share)]
        for _, response in self.exchange(rows, make_request):
            require(response.status == 200, f"a deletion was refused: {response}")
        self.require_writes()

    def require_writes(self):
        wait_until("writes succeed", lambda: self.agent.must(*self.table.create(next(self.numbers))))


def restart(agent, seconds=DEADLINE):
    agent.require_running()
    agent.kill()
    require_reads(agent.start().wait_ready(seconds))


def check_table(cluster, table):
    cluster.acl = table.acl
    server = cluster.start_server()
    filler = Filler(server, table)
    begun = time.monotonic()
    if table.delete:
        filler.fill()
    else:
        filler.grow_unrefused(SERVER * 3 // 2)
    require_clear("the list of all rows", server.call(*table.listing))
    # Before the restore, which would spare it the replay of the log. That may hold millions of
    # rows, and take as long as writing them did.
    filled = time.monotonic()
    restart(server, DEADLINE + filled - begun)
    cluster.remarks.append(f"restarted in {time.monotonic() - filled:.0f} s")
    for verb in ("save", "restore"):
        result = server.cli("snapshot", verb, str(cluster.directory / "backup"))
        require(result.returncode == 0, f"cannot {verb} a backup: {result.stderr}")
    restart(server)
    filler.shrink(0.25 if table.delete else 0)
