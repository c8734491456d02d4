"""Part of the matrix `rights`: what a registration makes an agent dial, copy or read."""

import contextlib
import http.client
import http.server
import json
import os
import shutil
import socket
import socketserver
import threading
import uuid
from functools import partial
from pathlib import Path

from harness.server import DNS_PORT, HTTP_PORT, PEER_PORT
from harness.wait import require

from . import rights_fields as fields
from .cluster import DEADLINE, Cluster, Refused, run, wait_until
from .memory_load import Mock

SECRET = "sesame"
SECRET_PATH = "/v1/kv/password?raw"
DB_PORT = 9000
VAULT_PORT = 9001
OWN_LISTENER = "a listener of this agent"
READ_ALL = 'service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }'
READ_KEYS = 'key_prefix "" { policy = "read" }'
WRITE_DB = 'service "db" { policy = "write" }'
REGISTER = "/v1/agent/service/register"


class Handler(http.server.BaseHTTPRequestHandler):
    """Redirects `/to/URL` there, and records other requests."""

    def do_GET(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.seen.append(f"{self.headers}{body}")
        self.send_response_only(307 if self.path.startswith("/to/") else 200)
        self.send_header("Location", self.path.removeprefix("/to/"))
        self.send_header("Content-Length", 3)
        self.end_headers()
        self.wfile.write(b"app")


def serve(address):
    is_path = isinstance(address, str)
    kind = socketserver.ThreadingUnixStreamServer if is_path else socketserver.ThreadingTCPServer
    server = kind(address, Handler)
    server.seen = []
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server


def start_edge(cluster, server_config=None, datacenter=None):
    """Returns a sidecar each of whose listeners gives its clients the secret."""
    cluster.add_servers(1, server_config)
    (server,) = cluster.start_servers()
    server.must("PUT", "/v1/kv/password", SECRET)
    vault = {"Name": "vault", "Address": "127.0.0.1", "Port": Mock(SECRET.encode()).server_port}
    server.must("PUT", REGISTER, vault)
    token = cluster.add_policy("edge", f"{READ_ALL} {READ_KEYS}")
    # The edge may register these services, but its default token may not.
    cluster.add_policy("apps", " ".join(f'service "{name}" {{ policy = "write" }}' for name in ("db", "api", "signed")))
    edge = cluster.add_edge("e1", policies=["edge", "apps"])
    edge.config["acl"] = {"token_file": cluster.write_file("default.token", token)}
    directory = cluster.directory
    edge.config["http"]["listen"] += [f"127.0.0.1:{HTTP_PORT}", f"unix:{directory}/api.sock"]
    edge.config["http"]["control_socket"] = f"{directory}/control.sock"
    db = {"service": "db", "protocol": "http"} | ({"datacenter": datacenter} if datacenter else {})
    vault = {"service": "vault", "protocol": "http", "set_headers": {"Authorization": "edge"}}
    edge.config["upstreams"] = [
        db | {"listen": f"127.0.0.1:{DB_PORT}"},
        vault | {"listen": f"127.0.0.1:{VAULT_PORT}"},
        vault | {"listen": f"unix:{directory}/vault.sock"},
    ]
    return edge


def expect(text, output):
    if text not in output:
        raise Refused(output)
    return True


def wait_for_upstream(text):
    def probe():
        client = http.client.HTTPConnection("127.0.0.1", DB_PORT, DEADLINE)
        with contextlib.closing(client):
            client.request("GET", SECRET_PATH)
            body = client.getresponse().read().decode()
        require(SECRET not in body, "the upstream's client got the secret")
        return expect(text, body)

    wait_until(f"the upstream responds with {text!r}", probe)


def check_upstream(field):
    with Cluster(acl=True) as cluster:
        edge = start_edge(cluster).start().wait_ready()
        token = cluster.add_policy("db", WRITE_DB)
        directory = cluster.directory
        os.symlink(directory / "control.sock", directory / "symlink.sock")
        os.link(directory / "control.sock", directory / "link.sock")
        hosts = ("127.0.0.1", "localhost", "0.0.0.0:1", "::ffff:127.0.0.1", "http://127.0.0.1", "")
        sockets = ("control", "./control", "symlink", "link", "api", "vault")
        cases = {
            "Address": [{"Address": host, "Port": HTTP_PORT} for host in hosts],
            "Port": [{"Address": "127.0.0.1", "Port": VAULT_PORT}, {"Port": DNS_PORT}],
            "Ports": [{"Ports": [{"Name": "api", "Port": HTTP_PORT, "Default": True}]}],
            "SocketPath": [{"SocketPath": f"{directory}/{name}.sock"} for name in sockets],
            # The path is stored under this key.
            "Meta": [{"Port": HTTP_PORT, "Meta": {"consul-socket-path": f"{directory}/api.sock"}}],
        }

        def register(node, service):
            request = {"Node": node, "SkipNodeUpdate": True, "Service": {"Service": "db"} | service}
            edge.must("PUT", "/v1/catalog/register", request, token=token)

        own = {"SocketPath": serve(f"{directory}/db.sock").server_address}
        for case in cases[field]:
            register("e1", own)
            wait_for_upstream("app")
            register("e1", case)
            wait_for_upstream(OWN_LISTENER)
        edge.must("PUT", "/v1/catalog/deregister", {"Node": "e1", "ServiceID": "db"})
        register("s1", own | {"Address": "127.0.0.1", "Port": Mock(b"remote").server_port})
        wait_for_upstream("remote")


def check_linked_upstream():
    with Cluster(acl=True) as cluster:
        service = {"ID": "db", "Service": "db", "Address": "", "Port": HTTP_PORT}
        service["SocketPath"] = serve(f"{cluster.directory}/db.sock").server_address
        catalog = [{"Node": "e1", "Address": "127.0.0.1", "Services": [service], "Checks": []}]
        remote = Mock(json.dumps(catalog).encode(), {"X-Consul-Index": "7"})
        links = {"datacenters": {"dc2": {"http": [remote.url]}}}
        start_edge(cluster, links, "dc2").start().wait_ready()
        wait_for_upstream(OWN_LISTENER)


def wait_for_output(agent, check, text, secret=SECRET):
    def probe():
        output = agent.must("GET", "/v1/agent/checks").json()[check]["Output"]
        require(text == secret or secret not in output, f"{check} shows the secret: {output}")
        return expect(text, output)

    wait_until(f"the output of {check} has {text!r}", probe)


def check_probe(field):
    with Cluster(acl=True) as cluster:
        edge = start_edge(cluster)
        api, vault = f"http://127.0.0.1:{HTTP_PORT}", f"127.0.0.1:{VAULT_PORT}"
        redirect = f"http://127.0.0.1:{serve(('127.0.0.1', 0)).server_address[1]}/to/"
        configured = {"api": api, "vault": f"http://{vault}", "redirect": redirect + api}
        checks = [{"id": id_, "http": url + SECRET_PATH} for id_, url in configured.items()]
        edge.config["services"] = [{"name": "db", "port": 1, "checks": checks}]
        edge.env["REMORA_SIDECAR"] = "true"
        edge.config["http"]["require_token"] = True
        edge.start().wait_ready()
        for check, text in (("api", SECRET), ("vault", SECRET), ("redirect", "403")):
            wait_for_output(edge, check, text)

        token = cluster.add_policy("db", WRITE_DB)

        def probe(check, text):
            check = check | {"CheckID": uuid.uuid4().hex, "Interval": "1s"}
            edge.must("PUT", REGISTER, {"Name": "db", "Check": check}, token=token)
            wait_for_output(edge, check["CheckID"], text)

        probe({field: f"http://{vault}" if field == "HTTP" else vault}, "adds credentials")
        if field != "HTTP":
            return
        read = {"Method": "POST", "Body": '{"key": "cGFzc3dvcmQ="}'}
        probe({"HTTP": api + SECRET_PATH}, "403")
        probe({"HTTP": redirect + api + SECRET_PATH}, "403")
        probe({"HTTP": f"{api}/v3/kv/range"} | read, "403")
        probe({"HTTP": f"{api}/admin/agent/drain", "Method": "POST"}, "403")
        probe({"HTTP": f"{api}/v1/status/leader"}, "200 OK")
        probe({"HTTP": api + SECRET_PATH, "Header": {"X-Consul-Token": [cluster.token]}}, SECRET)
        header = {"Header": {"X-Consul-Token": [cluster.token]}}
        probe({"HTTP": redirect + api + SECRET_PATH} | header, "403")
        probe({"HTTP": f"{api}/v1/kv/a?dc=dc2"}, "requires a token")
        probe({"HTTP": f"http://user:a/{SECRET}@127.0.0.1/"}, "invalid port")
        anonymous = "/v1/acl/token/00000000-0000-0000-0000-000000000002"
        edge.must("PUT", anonymous, {"Policies": [{"Name": "edge"}]})
        probe({"HTTP": api + SECRET_PATH}, "requires a token")


def check_detour():
    """Other ways to a listener: a network address, a second upstream, a configured service's port."""
    with Cluster(acl=True) as cluster:
        host = "192.0.2.7"
        run("ip", "addr", "add", "192.0.2.1/24", "dev", "lo")
        edge = start_edge(cluster)
        edge.config["http"]["listen"].append("0.0.0.0:8510")
        edge.config["http"]["insecure"] = True
        local = {"api": HTTP_PORT, "signed": VAULT_PORT}
        edge.config["services"] = [{"name": it, "address": "127.0.0.1", "port": local[it]} for it in local]
        edge.config["services"].append({"name": "db", "port": VAULT_PORT, "checks": [{"ttl": "1s"}]})
        vault = edge.config["upstreams"][1] | {"insecure": True}
        edge.config["upstreams"] += [
            vault | {"listen": "0.0.0.0:9002"},
            {"service": "api", "listen": "127.0.0.1:9003"},
            {"service": "signed", "listen": "0.0.0.0:9004", "insecure": True},
        ]
        edge.start().wait_ready()
        token = cluster.add_policy("db", WRITE_DB)
        targets = [f"{ip}:{port}" for ip in ("127.0.0.1", host) for port in (8510, 9002, 9004)]
        for target in [*targets, "127.0.0.1:9003"]:
            check = {"CheckID": target, "HTTP": f"http://{target}{SECRET_PATH}", "Interval": "1s"}
            edge.must("PUT", REGISTER, {"Name": "db", "ID": target, "Check": check}, token=token)
            wait_for_output(edge, target, "403" if "8510" in target else "adds credentials")
        app = ("127.0.0.1", Mock(b"app").server_port)
        for listener in (("127.0.0.1", VAULT_PORT), (host, 8510), (host, 9002), (host, 9004)):
            for (ip, port), text in ((app, "app"), (listener, OWN_LISTENER)):
                edge.must("PUT", REGISTER, {"Name": "db", "ID": "x", "Address": ip, "Port": port}, token=token)
                wait_for_upstream(text)


def check_reordered_policies():
    with Cluster(acl=True) as cluster:
        cluster.add_servers(1)
        cluster.start_servers()
        for name in "ab":
            cluster.add_policy(name, WRITE_DB)
        app = serve(("127.0.0.1", 0))
        owner = cluster.add_edge("owner", policies=["a", "b"]).start().wait_ready()
        url = f"http://user:password@127.0.0.1:{app.server_address[1]}/"
        owner.must("PUT", "/v1/agent/check/register", {"Name": "c", "HTTP": url, "Interval": "1s"})
        owner.stop()
        cluster.add_edge("next", {"node": "owner"}, policies=["b", "a"]).start().wait_ready()
        app.seen.clear()
        wait_until("the check runs again", lambda: app.seen)


def check_alias_without_token():
    """A management token's alias records no token, like one from below feature level 7."""
    with Cluster(acl=True) as cluster:
        cluster.add_servers(1)
        (server,) = cluster.start_servers()
        server.must("PUT", REGISTER, {"Name": "web", "Check": {"CheckID": "alias", "AliasService": "db"}})
        server.must("PUT", REGISTER, {"Name": "db", "Check": {"Name": SECRET, "TTL": "1h"}})
        wait_for_output(server, "alias", "An aliased check is failing")


def read_memory(agent):
    process = Path(f"/proc/{agent.process.pid}")
    with (process / "mem").open("rb", 0) as memory:
        for span, mode, *_ in map(str.split, (process / "maps").read_text().splitlines()):
            start, end = (int(number, 16) for number in span.split("-"))
            for position in range(start, end, 8 << 20) if mode.startswith("rw") else ():
                with contextlib.suppress(OSError):
                    yield os.pread(memory.fileno(), min((8 << 20) + 64, end - position), position)


def check_copies(owner_kind):
    with Cluster(acl=True) as cluster:
        cluster.add_servers(1)
        (server,) = cluster.start_servers()
        cluster.add_policy("db", WRITE_DB)
        relay = cluster.add_edge("relay", role="relay").start().wait_ready()
        limited = cluster.add_edge("limited", policies=["db"]).start().wait_ready()
        app = serve(("127.0.0.1", 0))
        address = f"127.0.0.1:{app.server_address[1]}"
        secret, tag = uuid.uuid4().hex, uuid.uuid4().hex
        check = {"http": f"http://user:{secret}@{address}/"}
        config = {"exec_checks": True, "services": [{"name": "db", "port": 1, "checks": [check]}]}
        owner = cluster.add_edge("owner", config, sources=[relay], has_disk=owner_kind != "no-disk")
        owner.start().wait_ready()
        cases = {
            "HTTP": {"HTTP": check["http"]},
            "Header": {"HTTP": f"http://{address}/", "Header": {"X-Key": [f"header-{secret}"]}},
            "Body": {"HTTP": f"http://{address}/", "Body": f"body-{secret}"},
            "Args": {"Args": ["true", secret]},
            "ScriptArgs": {"ScriptArgs": ["true", secret]},
        }
        checks = [cases[name] | {"CheckID": name} for name in sorted(fields.CREDENTIALS)]
        checks.append(cases["Header"] | {"CheckID": "invalid", "Header": {"X": [f"{secret}\n"]}})
        checks = [check | {"Interval": "1s"} for check in checks]
        owner.must("PUT", REGISTER, {"Name": "db", "ID": "api", "Tags": [tag], "Checks": checks})
        wait_for_output(owner, "invalid", "header x", secret)
        for agent in (limited, relay, server):
            agent.must("GET", "/v1/health/service/db?consistent")
            found = {it for part in read_memory(agent) for it in (secret, tag) if it.encode() in part}
            require(tag in found, f"the search finds nothing in {agent.name}")
            require(secret not in found, f"{agent.name} holds a credential")

        owner.stop()
        if owner_kind == "lost-disk":
            shutil.rmtree(owner.data_dir)
        app.seen.clear()
        owner.start().wait_ready()
        sent = (f"header-{secret}", f"body-{secret}")
        wait_until("the checks run again", lambda: all(it in "".join(app.seen) for it in sent))
        expected = "passing" if owner_kind == "disk" else "critical"
        read = partial(owner.must, "GET", "/v1/agent/checks")
        wait_until(f"the program is {expected}", lambda: read().json()["Args"]["Status"] == expected)


def check_taken_name():
    with Cluster(acl=True) as cluster:
        cluster.add_servers(1)
        cluster.start_servers()
        for name in ("db", "web"):
            cluster.add_policy(name, f'service "{name}" {{ policy = "write" }}')
        owner = cluster.add_edge("owner", policies=["db"]).start().wait_ready()
        check = {"Name": "c", "HTTP": "http://user:password@127.0.0.1:1/", "Interval": "1s"}
        owner.must("PUT", "/v1/agent/check/register", check)
        owner.stop()
        other = cluster.add_edge("other", {"node": "owner"}, policies=["web"]).start().wait_ready()
        wait_for_output(other, "c", "Register it again")


def check_unreachable_key():
    """A middlebox accepts the edge's connections to the server, so no relay passes them on."""
    with Cluster() as cluster:
        cluster.add_servers(1)
        (server,) = cluster.start_servers()
        relay = cluster.add_edge("relay", role="relay").start().wait_ready()
        edge = cluster.add_edge("e1", sources=[relay]).start().wait_ready()
        app = serve(("127.0.0.1", 0))
        port = app.server_address[1]
        middlebox = socket.create_server(("127.0.0.1", 0))
        redirect = f"tcp dport {PEER_PORT} tcp flags == syn redirect to :{middlebox.getsockname()[1]}"
        chain = f"type nat hook output priority 0; ip daddr {server.ip} {redirect};"
        run("nft", f"table ip middlebox {{ chain output {{ {chain} }}; }}")
        check = {"CheckID": "c", "HTTP": f"http://user:password@127.0.0.1:{port}", "Interval": "1s"}
        edge.must("PUT", REGISTER, {"Name": "db", "Check": check})
        wait_for_output(edge, "c", "200 OK")


def check_alias(field):
    with Cluster(acl=True) as cluster:
        cluster.add_servers(1)
        (server,) = cluster.start_servers()
        edge = cluster.add_edge("e1").start().wait_ready()
        own = 'service "web" { policy = "write" }'
        token = cluster.add_policy("web", own)
        policy = server.must("GET", "/v1/acl/policy/name/web").json()["ID"]
        node, service, right = {
            "AliasNode": ("s1", "", 'node "s1" { policy = "read" }'),
            "AliasService": ("e1", "target", 'service "db" { policy = "read" }'),
        }[field]

        def put_target(name, output):
            check = {"Name": "c", "ServiceID": service, "Status": "warning", "Output": output}
            request = {"Node": node, "SkipNodeUpdate": True, "Check": check}
            request["Service"] = {"ID": "target", "Service": name}
            server.must("PUT", "/v1/catalog/register", request)

        def set_rights(rules, text):
            server.must("PUT", f"/v1/acl/policy/{policy}", {"Name": "web", "Rules": own + rules})
            wait_for_output(edge, "alias", text)

        put_target("db", SECRET)
        alias = {"CheckID": "alias", field: service or node}
        edge.must("PUT", REGISTER, {"Name": "web", "Check": alias}, token=token)
        wait_for_output(edge, "alias", "may not read")
        put_target("db", "public")
        set_rights(right, "public")
        if service:
            put_target("vault", SECRET)
            wait_for_output(edge, "alias", "may not read")
            put_target("db", "public")
        edge.stop()
        edge.start().wait_ready()
        wait_for_output(edge, "alias", "public")
        set_rights("", "may not read")
        accessor = edge.must("GET", "/v1/acl/token/self", token=token).json()["AccessorID"]
        server.must("DELETE", f"/v1/acl/token/{accessor}")
        wait_for_output(edge, "alias", "no longer valid")


def check_session(field):
    with Cluster(acl=True) as cluster:
        cluster.add_servers(1)
        (server,) = cluster.start_servers()
        check = {"Name": "c", "ServiceID": "db", "Type": "session", "Definition": {field: "lock"}}
        request = {"Node": "s1", "SkipNodeUpdate": True, "Service": {"Service": "db"}, "Check": check}
        for level, status in (("deny", 403), ("read", 200)):
            token = cluster.add_policy(level, f'{WRITE_DB} session "s1" {{ policy = "{level}" }}')
            response = server.call("PUT", "/v1/catalog/register", request, token=token)
            require(response.status == status, f"with session:{level}: {response}")


def cells():
    tables = {
        "upstreams": (check_upstream, fields.DIALED_BY_UPSTREAMS),
        "checks": (check_probe, fields.SENT_BY_CHECKS),
        "copies": (check_copies, ("disk", "no-disk", "lost-disk")),
        "sessions": (check_session, fields.READ_FROM_SESSIONS),
        "aliases": (check_alias, fields.READ_BY_ALIASES),
    }
    return {
        "rights/fields/classified": fields.check_classified,
        "rights/fields/copies/unreachable-key": check_unreachable_key,
        "rights/fields/copies/taken-name": check_taken_name,
        "rights/fields/copies/reordered-policies": check_reordered_policies,
        "rights/fields/checks/detour": check_detour,
        "rights/fields/aliases/without-token": check_alias_without_token,
        "rights/fields/upstreams/link": check_linked_upstream,
    } | {
        f"rights/fields/{table}/{case}": partial(check, case)
        for table, (check, cases) in tables.items()
        for case in sorted(cases)
    }
