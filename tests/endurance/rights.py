"""The matrix `rights`: no response depends on hidden rows, and streams end with their rights."""

import base64
import contextlib
import http.client
import json
import os
import re
import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from urllib.parse import quote

from harness.wait import require

from . import rights_bounds, rights_lending, rights_values
from . import rights_routes as routes
from .cluster import DEADLINE, Cluster, Refused, wait_until
from .memory_load import encode
from .rights_routes import expand

# A sample of `rights/fields`, the largest part that CI runs, has all of its cells.
SAMPLE_SIZE = 20
JOBS = 3
ROLES = ("server", "edge", "limited-edge")
ENDS = ("deleted", "expired", "logged-out", "policy-narrowed", "role-narrowed")
MARKER = "covert"
FILTERED = "x-consul-results-filtered-by-acls"
MIN_TOKEN_TTL = 60


def grant(level, *subjects):
    return "".join(f'{subject} {{ policy = "{level}" }}\n' for subject in subjects)


def start(cluster, role, edge_rules=None):
    """Returns the server, and the agent that gets the requests."""
    template = {
        "engine": "consul-template",
        "contents": '{{ keyOrDefault "app/private/covert" "" }}{{ service "covert" }}',
        "destination": str(cluster.directory / "rendered"),
    }
    config = {
        "dns": {"ignore_acls": True},
        "http": {"control_socket": str(cluster.directory / "control.sock")},
        "upstreams": [{"service": "web", "listen": "127.0.0.1:9000"}],
        "templates": [template],
    }
    if role == "server":
        config["upstreams"].append({"service": "db", "listen": "127.0.0.1:9001"})
    cluster.add_servers(1, config if role == "server" else None)
    (server,) = cluster.start_servers()
    if role == "server":
        return server, server
    rules = edge_rules or grant("read", 'node_prefix ""')
    rules += grant("read", 'key_prefix "app/"', 'service "covert"')
    # `plant` registers these at the edge.
    rules += grant("write", 'service "web"', 'service "db"')
    cluster.add_policy("edge", rules)
    edge = cluster.add_edge("e1", config, policies=["edge"] if role == "limited-edge" else [])
    return server, edge.start().wait_ready()


def plant(server, agent):
    """Stores rows that have the marker, beside some that do not. Returns the id of a session."""
    node = {"Node": "far", "ID": routes.NODE_ID, "Address": "127.0.0.2"}
    node["NodeMeta"] = {"rack": MARKER}
    disk = {"CheckID": "disk", "Name": MARKER, "Status": "warning", "Output": MARKER}
    for name, instance in (("web", "web-covert"), ("db", "db")):
        service = {"Service": name, "ID": instance, "Address": "covert.localhost", "Port": 1}
        service["Tags"] = ["web", "blue"]
        check = {"CheckID": name, "Name": MARKER, "ServiceID": instance, "Status": "passing"}
        rows = {"Service": service, "Checks": [disk, check]}
        server.must("PUT", "/v1/catalog/register", node | rows)
    probe = {"CheckID": MARKER, "TCP": server.peer, "Interval": "1h", "Status": "passing"}
    agent.must("PUT", "/v1/agent/service/register", {"Name": "web", "Port": 1})
    database = {"Name": "db", "Tags": [MARKER], "Check": probe}
    agent.must("PUT", "/v1/agent/service/register", database)
    wait_until("the check has run", lambda: agent.must("GET", "/status/checks").json())
    for key, value in (("key", "plain"), ("private/key", MARKER), ("private/covert", MARKER)):
        server.must("PUT", f"/v1/kv/app/{key}", value)
    server.must("POST", "/v3/lease/grant", {"ID": 9, "TTL": 3600})
    server.must("POST", "/v3/kv/put", {"key": encode("app/private/covert-lease"), "lease": 9})
    leader = {"name": encode("app/private"), "lease": 9, "value": encode(MARKER)}
    server.must("POST", "/v3/election/campaign", leader)
    for name, tags in (("web", []), (MARKER, []), ("blue", ["blue"]), ("red", ["red"])):
        query = {"Name": name, "Service": {"Service": "web", "Tags": tags}}
        server.must("POST", "/v1/query", query)
    agent.must("PUT", "/v1/event/fire/covert")
    session = {"Node": "far", "Name": MARKER, "NodeChecks": ["disk"]}
    return agent.must("PUT", "/v1/session/create", session).json()["ID"]


def has_marker(text):
    fields = re.findall(r'"((?:[A-Za-z0-9+/]{4})+(?:[A-Za-z0-9+/]{2,3}=+)?)"', text)
    return MARKER in text or any(MARKER.encode() in base64.b64decode(f"{it}==") for it in fields)


def list_row_requests(agent, session, rows):
    """Returns the requests for rows, once each shows the marker to the management token."""

    def shows_marker(request):
        response = agent.call(*request)
        if not has_marker(response.text):
            raise Refused(str(response))
        return True

    requests = [
        (method, path.format(agent=agent.name, session=session), body)
        for method, path, body in map(expand, rows)
    ]
    for request in requests:
        wait_until(f"{request} shows the marker", partial(shows_marker, request))
    return requests


def list_guesses(requests):
    """Returns pairs of paths with a right and a wrong guess of something that is hidden."""
    parameters = [("node-meta=rack:covert", "node-meta=rack:other"), ("tag=blue", "tag=red")]
    parameters += [("name=covert", "name=other"), ("passing=1", "passing=0")]
    for field in ("NodeMeta.rack", "Node.Meta.rack", "Meta.rack", "Name"):
        parameters.append([f"filter={quote(f'{field} == {it}')}" for it in (MARKER, "other")])
    pairs = [
        ("/v1/health/state/warning", "/v1/health/state/unknown"),
        ("/v1/catalog/node/abcdef", "/v1/catalog/node/abcdee"),
        ("/v1/catalog/node-services/abcdef", "/v1/catalog/node-services/abcdee"),
        ("/v1/query/blue/execute", "/v1/query/red/execute"),
    ]
    for method, path, _ in requests:
        if method == "GET" and path.startswith("/v1/") and "?" not in path:
            pairs += [(f"{path}?{right}", f"{path}?{wrong}") for right, wrong in parameters]
    return pairs


def describe(response):
    return response.status, response.headers.get(FILTERED), response.status == 200 and response.text


def records_changes(server, agent):
    """An edge takes what happens just after its start for a part of its first state."""
    service = {"Service": "web", "ID": os.urandom(4).hex()}
    node = {"Node": "early", "Address": "127.0.0.3", "Service": service}
    server.must("PUT", "/v1/catalog/register", node)
    return agent.must("GET", "/status/changes").json()


def check_rows(role):
    with Cluster(acl=True) as cluster:
        server, agent = start(cluster, role)
        hidden = {
            "upstreams": [{"service": "web", "listen": "127.0.0.1:9002"}],
            "templates": [{"contents": "{{ key_or('app/key', '') }}", "destination": MARKER}],
        }
        cluster.add_edge("covert-agent", hidden, role="relay").start().wait_ready()
        wait_until("changes are recorded", partial(records_changes, server, agent))
        server.must("PUT", "/v1/catalog/deregister", {"Node": "early"})
        rows = routes.ROWS + (routes.SERVER_ROWS if role == "server" else [])
        requests = list_row_requests(agent, plant(server, agent), rows)
        others = routes.list_paths("GET") & set(routes.WITHOUT_ROWS.split())
        keys = grant("read", 'key_prefix "app/"') + grant("deny", 'key_prefix "app/private"')
        web = grant("read", 'agent_prefix ""', 'service_prefix "web"') + keys
        tokens = {
            "no token": "",
            "anonymous": "anonymous",
            "no rights": cluster.add_policy("none", ""),
            "a service": cluster.add_policy("service", web),
            "an instance": cluster.add_policy("both", web + grant("read", f'node "{agent.name}"')),
        }
        faults = []
        for caller, token in tokens.items():
            for request in requests + [expand(path) for path in sorted(others)]:
                response = agent.call(*request, token=token)
                require(response.status, f"{request}: {response}")
                if has_marker(response.text):
                    faults.append(f"{caller}: {request} shows a hidden row")
                if token in ("", "anonymous") and FILTERED in response.headers:
                    faults.append(f"{caller}: {request} reports hidden rows")
            for pair in list_guesses(requests):
                right, wrong = (describe(agent.call("GET", path, token=token)) for path in pair)
                if right != wrong:
                    faults.append(f"{caller}: {pair[0]} confirms a guess")
        for path in ("/status/dns/web", "/v1/health/service/web", "/v1/kv/app/?keys"):
            if len(agent.must("GET", path, token=tokens["an instance"]).json()) != 1:
                faults.append(f"{path} does not have exactly the visible row")
        if role == "server":
            traffic = agent.must("GET", "/status/cluster/traffic", token=tokens["an instance"]).json()
            if [(it["caller"], it["callee"]) for it in traffic["calls"]] != [("web", "web")]:
                faults.append(f"the traffic does not have exactly the visible calls: {traffic}")
        agent.must("PUT", "/v1/agent/check/register", {"Name": "covert-node", "TTL": "1h"})
        for path in ("/v1/agent/health/service/id/web", "/v1/agent/health/service/name/web"):
            if has_marker(agent.call("GET", path, token=tokens["a service"]).text):
                faults.append(f"{path} shows the check of a hidden node")
        require(not faults, "\n".join(faults))


def call_control_socket(cluster, method, path, body):
    with contextlib.closing(http.client.HTTPConnection("localhost")) as connection:
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(DEADLINE)
        connection.sock.connect(str(cluster.directory / "control.sock"))
        connection.request(method, path, body and json.dumps(body))
        response = connection.getresponse()
        return response.status, response.read().decode()


def check_control_socket():
    """A read that an edge with policies would forward has the cluster's rows, or is refused."""
    # The edge answers these from its view, or the socket's client has no permission for their rows.
    local = r"/status(?!/keys|/locks)|/v3/|/v1/(query$|event|agent/template-data\?(nodes|services))"
    with Cluster(acl=True) as cluster:
        server, agent = start(cluster, "limited-edge", grant("read", 'node "e1"'))
        cluster.add_edge("covert-agent").start().wait_ready()
        session = plant(server, agent)
        # The edge may read the services that it registers, so it forwards only the lookups of another.
        service = {"Service": "cache", "Tags": [MARKER]}
        server.must("PUT", "/v1/catalog/register", {"Node": "far", "SkipNodeUpdate": True, "Service": service})
        lookups = ["/v1/health/service/cache", "/v1/catalog/service/cache"]
        faults = []
        for method, path, body in map(expand, routes.ROWS + lookups):
            if re.match(local, path):
                continue
            request = method, path.format(agent=agent.name, session=session), body
            status, text = call_control_socket(cluster, *request)
            may_refuse = "app/" not in path or path.startswith("/status")
            if not has_marker(text) and not (status == 403 and may_refuse):
                faults.append(f"{request}: {status} {text[:200]}")
        require(not faults, "\n".join(faults))


def log_in(cluster, server):
    """Returns a token of an auth method, with the role `caller`."""

    def openssl(*arguments, data=b""):
        return subprocess.run(["openssl", *arguments], input=data, capture_output=True, check=True)

    def to_base64(data):
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    key = cluster.write_file("jwt.key", openssl("genrsa", "2048").stdout.decode())
    public = openssl("rsa", "-in", key, "-pubout").stdout.decode()
    config = {"JWTValidationPubKeys": [public], "BoundAudiences": ["remora"]}
    server.must("PUT", "/v1/acl/auth-method", {"Name": "jwt", "Type": "jwt", "Config": config})
    rule = {"AuthMethod": "jwt", "BindType": "role", "BindName": "caller"}
    server.must("PUT", "/v1/acl/binding-rule", rule)
    now = int(time.time())
    parts = ({"alg": "RS256"}, {"sub": "app", "aud": "remora", "iat": now, "exp": now + 3600})
    signed = b".".join(to_base64(json.dumps(part).encode()) for part in parts)
    signature = to_base64(openssl("dgst", "-sha256", "-sign", key, data=signed).stdout)
    login = {"AuthMethod": "jwt", "BearerToken": (signed + b"." + signature).decode()}
    return server.must("POST", "/v1/acl/login", login, token="").json()


def create_caller(cluster, server, end):
    """Returns a token's secret, and a function that takes its rights away."""
    kinds = ("agent", "node", "service", "session", "query", "event", "key")
    rules = grant("write", *(f'{kind}_prefix ""' for kind in kinds))
    rules += 'operator = "read"\nbackup = "read"'
    name = {"Name": "caller"}
    policy = server.must("PUT", "/v1/acl/policy", name | {"Rules": rules}).json()
    role = server.must("PUT", "/v1/acl/role", name | {"Policies": [name]}).json()
    if end == "logged-out":
        token = log_in(cluster, server)
    else:
        ttl = {"ExpirationTTL": f"{MIN_TOKEN_TTL}s"} if end == "expired" else {}
        token = server.must("PUT", "/v1/acl/token", {"Roles": [name]} | ttl).json()
    secret = token["SecretID"]

    def has_expired():
        return server.call("GET", "/v1/kv/app/key", token=secret).status == 403

    return secret, {
        "deleted": partial(server.must, "DELETE", f"/v1/acl/token/{token['AccessorID']}"),
        "expired": partial(wait_until, "the token expires", has_expired, MIN_TOKEN_TTL + DEADLINE),
        "logged-out": partial(server.must, "POST", "/v1/acl/logout", token=secret),
        "policy-narrowed": partial(server.must, "PUT", f"/v1/acl/policy/{policy['ID']}", name),
        "role-narrowed": partial(server.must, "PUT", f"/v1/acl/role/{role['ID']}", name),
    }[end]


class OpenRequest:
    def __init__(self, agent, token, request):
        method, self.path, body = expand(request)
        self.connection = agent.connect()
        self.response = None
        headers = {"Authorization": f"Bearer {token}"}
        body = None if body is None else json.dumps(body)
        if self.path == "/v3/lease/keepalive":
            # The stream ends with the request's body, so that gets no last chunk.
            headers["Transfer-Encoding"] = "chunked"
            body = f"{len(body):x}\r\n{body}\r\n"
        self.connection.request(method, self.path, body, headers)

    def begin(self):
        self.response = self.connection.getresponse()
        require(self.response.status == 200, f"{self.path} begins with {self.response.status}")
        return self

    def has_ended(self, has_token):
        deadline = time.monotonic() + DEADLINE
        with contextlib.suppress(TimeoutError):
            response = self.response or self.connection.getresponse()
            while time.monotonic() < deadline:
                line = response.readline()
                # With a valid token, the client may create other watches on the same stream.
                if not line or (has_token and b'"canceled":true' in line):
                    return True
        return False


def check_streams(role, end):
    with Cluster(acl=True) as cluster:
        server, agent = start(cluster, role)
        plant(server, agent)
        for lease in range(1, 5):
            server.must("POST", "/v3/lease/grant", {"ID": lease, "TTL": 3600})
        server.must("POST", "/v3/lock/lock", routes.QUEUE | {"lease": 1})
        token, revoke = create_caller(cluster, server, end)
        requests = list(routes.WAITERS)
        for path in routes.BLOCKING:
            index = agent.must("GET", path, token=token).headers["x-consul-index"]
            requests.append(f"{path}{'&' if '?' in path else '?'}index={index}&wait=10m")
        opened = [OpenRequest(agent, token, request) for request in requests]
        opened += [OpenRequest(agent, token, request).begin() for request in routes.STREAMS]
        queue = partial(server.must, "GET", "/v1/kv/app/queue/?keys")
        wait_until("all wait", lambda: len(queue().json()) == 1 + len(routes.WAITERS))
        has_token = end.endswith("narrowed")
        if has_token:
            # A blocking query that arrives after the change waits with the remaining rights.
            opened = [it for it in opened if "index=" not in it.path]
            opened = [it for it in opened if it.path not in routes.NEED_ONLY_A_TOKEN]
        revoke()
        with ThreadPoolExecutor(len(opened)) as pool:
            ended = list(pool.map(lambda request: request.has_ended(has_token), opened))
        paths = [it.path for it, has_ended in zip(opened, ended, strict=True) if not has_ended]
        require(not paths, f"still open: {paths}")


def check_backup(request, end):
    with Cluster(acl=True) as cluster:
        server, _ = start(cluster, "server")
        # More than the buffers of a connection hold, also if it is compressed.
        count, size = 48, 500_000
        for number in range(count):
            server.must("PUT", f"/v1/kv/large/{number}", os.urandom(size))
        token, revoke = create_caller(cluster, server, end)
        download = OpenRequest(server, token, request).begin()
        revoke()
        with contextlib.suppress(http.client.IncompleteRead, ConnectionResetError):
            require(len(download.response.read()) < count * size, "the download has continued")


def check_guessed_names():
    with Cluster(acl=True) as cluster:
        server, _ = start(cluster, "server")
        token = cluster.add_policy("reader", grant("read", 'key_prefix "app/"'))
        service = {"Service": MARKER, "ID": "known"}
        requests = [
            ("GET", "/v1/kv/known?keys"),
            ("GET", "/v1/kv/known?recurse"),
            ("GET", "/status/keys?prefix=known"),
            ("PUT", "/v1/agent/service/deregister/known"),
        ]
        server.must("PUT", "/v1/catalog/register", {"Node": "n", "Address": "a", "Service": service})
        for key in ("known/a", "later"):
            server.must("PUT", f"/v1/kv/{key}", MARKER)

        def observe(method, path, name):
            response = server.call(method, path.replace("known", name), token=token)
            headers = [response.headers.get(it) for it in (FILTERED, "x-consul-index")]
            return str(response).replace(f'"{name}"', ""), headers

        for request in requests:
            right, wrong = (observe(*request, name) for name in ("known", "other"))
            require(right == wrong, f"{request} confirms a guess: {right} and {wrong}")
        server.must("POST", "/v3/lease/grant", {"TTL": 3600})
        leases = server.must("POST", "/v3/lease/leases", {}, token=token).json()
        require("leases" not in leases, f"a reader can revoke {leases}")


def cells():
    table = {
        "rights/rows/classified": routes.check_classification,
        "rights/rows/guessed-names": check_guessed_names,
        "rights/rows/control-socket": check_control_socket,
    }
    for role in ROLES:
        table[f"rights/rows/{role}"] = partial(check_rows, role)
        for end in ENDS:
            table[f"rights/streams/{role}/{end}"] = partial(check_streams, role, end)
    for request in routes.BACKUPS:
        api = expand(request)[1].split("/")[1]
        for end in ("deleted", "policy-narrowed"):
            table[f"rights/streams/backup-{api}/{end}"] = partial(check_backup, request, end)
    return table | rights_lending.cells() | rights_bounds.cells() | rights_values.cells()
