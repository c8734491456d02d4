"""Every route with the bodies that cost the most to parse."""

import contextlib
import re
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

from harness.wait import require

from .memory_limit import KIB, ROOT
from .memory_load import Connection, encode, require_clear, require_reads

# The smaller size is within the limits of every route, and those on JSON objects and values.
SIZES = (500 * KIB, 2040 * KIB)
CLIENTS = 32
COSTLIEST_ROUTES = 3
# These would stop the agent, and delete the test's token.
SKIPPED = ("/v1/agent/leave", "/v1/acl/logout")
# Fields in which a route decodes a list of large structures. The others get an unknown field.
LIST_FIELDS = {
    "/v1/txn": None,
    "/status/caller": None,
    "/v3/kv/txn": "compare",
    "/v1/catalog/register": "Checks",
    "/v1/agent/service/register": "Checks",
    "/v1/session/create": "ServiceChecks",
    "/v1/acl/token": "Policies",
    "/v1/acl/role": "Policies",
}


def repeat(item, size):
    return f"[{','.join([item] * (size // (len(item) + 1)))}]"


def nest_objects(size):
    # Longer keys keep the smaller body within the limit on objects.
    opening = '{"abc":' if size == SIZES[0] else '{"":'
    return repeat(opening * 100 + "0" + "}" * 100, size)


SHAPES = {
    "nested-objects": nest_objects,
    "nested-lists": lambda size: repeat("[" * 100 + "]" * 100, size),
    "tiny-objects": lambda size: repeat('{"a":0}', size),
    "tiny-values": lambda size: repeat("0", size),
    "huge-string": lambda size: f'"{"a" * size}"',
    "yaml-anchors": lambda size: (
        "".join(f"&a{depth} [" for depth in range(50)) + repeat("1", size * 3 // 4) + "]" * 50
    ),
}


def list_routes():
    """Returns the method and path of each route."""
    fixtures = ROOT / "tests/fixtures/routes"
    rows = [line.split() for line in (fixtures / "consul.txt").read_text().splitlines()]
    rows += [(f"/v3/{path}", "POST") for path in (fixtures / "gateway.txt").read_text().split()]
    manual = (ROOT / "docs/reference/http.md").read_text()
    for paths, methods in re.findall(r"^\| (`/.*?) \| ([A-Z, ]+) \|", manual, re.MULTILINE):
        rows += [(path, methods) for path in re.findall(r"`(/(?!v1/|v3)[^`]*)`", paths)]
    routes = {
        (method, re.sub(r"<[^>]*>|(?<=\w/)$", "127.0.0.1", path))
        for path, methods in rows
        for method in re.findall("GET|PUT|POST|DELETE", methods)
        if path not in SKIPPED
    }
    require(("POST", "/status/syntax") in routes, "cannot parse the tables of http.md")
    return sorted(routes)


def format_body(path, value):
    if path in ("/v3/lock/lock", "/v3/election/campaign"):
        # Callers with the same name would wait for each other.
        return f'{{"name": "{encode(uuid.uuid4().hex)}", "unknown": {value}}}'
    if path == "/v3/watch":
        # The response starts with the first valid request, which must therefore not be YAML.
        request = '{"create_request": {"key": "YQ=="}, "unknown": '
        return f"{request}0}}{value}" if value.startswith("&") else f"{request}{value}}}"
    field = LIST_FIELDS.get(path, "unknown")
    return f'{{"{field}": {value}}}' if field and value else value


def send(agent, method, path, value):
    """Returns the seconds until the response."""
    body = format_body(path, value).encode()
    begun = time.monotonic()
    with contextlib.closing(Connection(agent)) as connection:
        response = connection.send(method, path, body).receive(is_stream=True)
    require_clear(f"{method} {path} with {len(body)} bytes", response)
    return time.monotonic() - begun


def check_routes(cluster, role, shape):
    cluster.acl = True
    agent = cluster.start_role(role)
    # An observer gets no response until the election has a leader.
    lease = agent.must("POST", "/v3/lease/grant", {"TTL": 86_400}).json()["ID"]
    agent.must("POST", "/v3/election/campaign", {"lease": lease})
    routes = list_routes()
    for size in SIZES:
        value = SHAPES[shape](size)
        requests = [(*route, "" if route[0] == "GET" else value) for route in routes]
        seconds = {request: send(agent, *request) for request in requests}
        # Parsing takes time in proportion to what it allocates.
        writes = [request for request in requests if request[2]]
        costliest = sorted(writes, key=seconds.get)[-COSTLIEST_ROUTES:]
        requests += [request for request in costliest for _ in range(CLIENTS // 2)]
        with ThreadPoolExecutor(CLIENTS) as pool:
            list(pool.map(lambda request: send(agent, *request), requests))
    require_reads(agent)
