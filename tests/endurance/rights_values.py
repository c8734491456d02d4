"""Whatever fails, only callers who may read a key see its value, and nobody else sees a credential."""

import base64
import contextlib
import http.server
import json
import re
import signal
import socket
import threading
from functools import partial
from pathlib import Path

from harness.wait import require

from . import rights_routes as routes
from .cluster import Cluster, Refused, wait_until
from .memory_load import encode

MARKER = "hunter2"
KEY = "app/secret"
RENDER = Path(__file__).resolve().parents[2] / "crates/render/src"
# An edge reports only its first problems, so the last two kinds have few files.
KINDS = ("jinja", "consul-template", "confd", "commands", "names")
# The rules of the presets `monitoring` and `operator`, as far as they open routes.
OBSERVER = 'operator = "read"\n' + "".join(
    f'{kind}_prefix "" {{ policy = "read" }}\n' for kind in ("agent", "node", "service", "session")
)


def find_names(pattern, paths):
    names = {name for path in paths for name in re.findall(pattern, path.read_text())}
    require(names, f"the source has no match for {pattern}")
    return sorted(names)


def list_go_functions(engine):
    """Returns the names in the product's tables."""
    tables = RENDER / "go/functions"
    find = partial(find_names, r'\bfunction\(\s*"(\w+)"')
    if engine == "confd":
        return find([tables / "confd.rs", tables / "builtin.rs"])
    sprig = [tables / "sprig.rs", tables / "paths.rs", *tables.glob("sprig/*.rs")]
    others = [*sprig, tables / "confd.rs", tables / "sockaddr.rs"]
    own = [path for path in tables.glob("*.rs") if path not in others]
    return find(own) + [f"sprig_{name}" for name in find(sprig)]


def list_calls(engine):
    """Yields templates that pass the value to each function. If that accepts it, the next fails."""
    if engine != "jinja":
        read, fail = ("getv", "atoi") if engine == "confd" else ("key", "parseInt")
        for name in list_go_functions(engine):
            for count in (1, 2, 3):
                call = f"{name}{' $v' * count} | print $v | {fail}"
                yield f'{{{{ $v := {read} "{KEY}" }}}}{{{{ {call} }}}}'
        return
    forms = {"function": "{}(v{})", "filter": "v | {}({})", "test": "v is {}({})"}
    for kind, form in forms.items():
        for name in find_names(rf'add_{kind}\(\s*"(\w+)"', RENDER.glob("*.rs")):
            for count in (0, 1, 2):
                arguments = ", v" * count if kind == "function" else ", ".join("v" * count)
                call = form.format(name, arguments)
                yield f'{{% set v = key("{KEY}") %}}{{{{ node(v ~ ({call})) }}}}'


def list_templates(kind):
    value = f'key("{KEY}")'
    plain = {"contents": f"{{{{ {value} }}}}"}
    each = {"contents": "1", "for_each": f"[{value}]", "file_name": "{{ item }}"}
    refuse = ["sh", "-c", "cat {staged}; exit 3"]
    if kind == "commands":
        return [
            plain | {"check": refuse},
            each | {"check": refuse},
            # The files are numbered.
            plain | {"reload": ["sh", "-c", "cat out/2; exit 3"]},
            plain | {"reload": {"command": ["sh", "-c", "cat out/3; sleep 60"], "timeout": "2s"}},
            plain | {"reload": ["cat", "out/4"]},
        ]
    if kind == "names":
        return [
            {"contents": f"{{{{ key({value}) }}}}"},
            {"contents": f"{{% include {value} %}}"},
            {"contents": f"{{{{ service({value}) | length }}}}", "min_instances": 1},
            each | {"contents": "{{ undefined }}"},
            each | {"file_name": "../{{ item }}"},
        ]
    return [{"engine": kind, "contents": contents} for contents in list_calls(kind)]


class Collector(http.server.BaseHTTPRequestHandler):
    """Keeps the traces that agents export."""

    def do_POST(self):
        self.server.received += self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


class Site:
    """A server and an edge that record everything, and what they have shown to callers."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.collector = http.server.HTTPServer(("127.0.0.1", 0), Collector)
        self.collector.received = b""
        threading.Thread(target=self.collector.serve_forever, daemon=True).start()
        cluster.add_servers(1, self.configure("s1"))[0].env["REMORA_LOG"] = "debug"
        (self.server,) = cluster.start_servers()
        self.edge = cluster.add_edge("e1", self.configure("e1"))
        self.systemd = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.systemd.bind(str(cluster.directory / "notify"))
        self.notified = []
        threading.Thread(target=self.receive_notifications, daemon=True).start()
        self.edge.env |= {"REMORA_LOG": "debug", "NOTIFY_SOCKET": self.systemd.getsockname()}
        other_keys = 'key_prefix "app/other" { policy = "read" }'
        self.strangers = {
            "no token": "",
            "an invalid token": "invalid",
            "an observer": cluster.add_policy("observer", OBSERVER),
            "a reader of other keys": cluster.add_policy("other", OBSERVER + other_keys),
        }

    def configure(self, name):
        path = self.cluster.directory / name
        return {
            "http": {"control_socket": f"{path}.sock", "audit_log": f"{path}.audit"},
            "traces": {"endpoint": f"http://127.0.0.1:{self.collector.server_port}"},
        }

    def receive_notifications(self):
        with contextlib.suppress(OSError):
            while True:
                self.notified.append(self.systemd.recv(65536).decode())

    def read_board(self, token=None):
        return self.edge.must("GET", "/status", token=token).json().get("board") or []

    def read_over_control_socket(self):
        address = f"unix:{self.edge.config['http']['control_socket']}"
        return self.cluster.cli("status", "--json", "--http-addr", address, has_token=False).stdout

    def wait_for_report(self, name):
        read = partial(self.server.must, "GET", "/status/problems")
        wait_until("the server shows the edge's problem", lambda: name in read().text)

    def collect(self):
        """Yields each place with its text. The agents stop, so that they export their traces."""
        streams = {routes.expand(it)[1].partition("?")[0] for it in routes.STREAMS}
        paths = (routes.list_paths("GET") - streams) | {"/readyz?verbose", "/readyz/rendered"}
        for agent in (self.edge, self.server):
            for caller, token in self.strangers.items():
                for path in sorted(paths):
                    response = agent.call("GET", path, token=token)
                    require(response.status, f"{path}: {response}")
                    yield f"{path} at {agent.name}, for {caller}", response.text
                with contextlib.closing(agent.connect()) as connection:
                    connection.request("GET", "/status/stream", None, {"X-Consul-Token": token})
                    line = connection.getresponse().readline().decode()
                    yield f"/status/stream at {agent.name}, for {caller}", line
        for agent in (self.edge, self.server):
            agent.stop()
            yield f"the log of {agent.name}", agent.log()
            yield (
                f"the audit log of {agent.name}",
                Path(agent.config["http"]["audit_log"]).read_text(),
            )
        require(self.collector.received and self.notified, "no trace or no notification arrived")
        yield "a trace", self.collector.received.decode(errors="replace")
        yield "the status of the unit", "\n".join(self.notified)

    def require_secret(self, *secrets):
        faults = []
        for place, text in self.collect():
            found = [text.find(it) for it in secrets if it in text]
            faults += [f"{place}: {text[max(0, at - 60) : at + 20]!r}" for at in found]
        require(not faults, "\n".join(faults))


def check_templates(kind):
    with Cluster(acl=True) as cluster:
        site = Site(cluster)
        site.server.must("PUT", f"/v1/kv/{KEY}", MARKER)
        templates = [it | {"destination": f"out/{n}"} for n, it in enumerate(list_templates(kind))]
        site.edge.config["templates"] = templates
        site.edge.start()
        # A command, or a template that reads a file, may quote what was made from any key.
        prefix = "" if kind in ("commands", "names") else "app/"
        rules = f'{OBSERVER}key_prefix "{prefix}" {{ policy = "read" }}'
        reader = cluster.add_policy("reader", rules)

        def list_problems(token=None):
            files = [it for it in site.read_board(token) if it["subject"].startswith("files/")]
            return [
                it["text"] for it in files if it["level"] != "ok" and "first sync" not in it["text"]
            ]

        # One of the commands succeeds.
        count = len(templates) - (kind == "commands")
        wait_until("every template has failed", lambda: len(list_problems()) == count)
        site.wait_for_report("out/")
        helpful = [MARKER in text for text in list_problems(reader)]
        # Some errors are about types, or the number of arguments.
        has_details = all(helpful) if kind in ("commands", "names") else any(helpful)
        require(has_details, f"the key's reader gets no details: {list_problems(reader)[:9]}")
        require(MARKER in site.read_over_control_socket(), "the control socket gets no details")
        summaries = list_problems(site.strangers["an observer"])
        site.require_secret(MARKER, encode(MARKER))
        require(all("remora status" in it for it in summaries), f"no hint: {summaries[:9]}")


def check_earlier_file():
    """A command quotes a file that an earlier run has made from a key that is gone."""
    with Cluster(acl=True) as cluster:
        site = Site(cluster)
        site.server.must("PUT", f"/v1/kv/{KEY}", MARKER)
        reload = ["sh", "-c", "cat out/0; exit 3"]
        template = {"contents": f'{{{{ key("{KEY}") }}}}', "destination": "out/0", "reload": reload}
        site.edge.config["templates"] = [template]

        def start():
            site.edge.start()
            wait_until("the reload has failed", lambda: MARKER in json.dumps(site.read_board()))

        start()
        site.edge.stop()
        site.server.must("DELETE", f"/v1/kv/{KEY}")
        start()
        site.require_secret(MARKER, encode(MARKER))


def check_credentials():
    """Each kind of credential is sent where it fails, and is written into a broken config."""
    with Cluster(acl=True) as cluster:
        site = Site(cluster)
        server, edge = site.server, site.edge
        token_file = cluster.write_file("default.token", "valid")
        edge.config["acl"] = {"token_file": token_file}
        edge.start().wait_ready()
        server.must("POST", "/v3/auth/user/add", {"name": "app", "password": MARKER})
        basic = base64.b64encode(f"app:{MARKER}".encode()).decode()
        probe = {"HTTP": f"http://app:{MARKER}@127.0.0.1:1/", "Interval": "1s"}
        probe["Header"] = {"Authorization": [f"Bearer {MARKER}"]}
        for agent in (server, edge):
            for name in ("X-Consul-Token", "Authorization"):
                for value in (MARKER, f"Bearer {MARKER}", f"Basic {basic}"):
                    agent.call("PUT", f"/v1/kv/{KEY}", MARKER, token="", headers={name: value})
            agent.call("GET", f"/v1/kv/{KEY}?token={MARKER}", token="")
            agent.call("POST", "/v3/kv/put", {"key": encode(KEY), "value": encode(MARKER)}, MARKER)
            agent.call("POST", "/v3/kv/put", {"key": encode(KEY), "value": f"{MARKER}!"})
            agent.call("POST", "/v3/auth/authenticate", {"name": "nobody", "password": MARKER})
            agent.call("POST", "/v1/acl/login", {"AuthMethod": "none", "BearerToken": MARKER})
            agent.call("PUT", "/v1/acl/token", {"SecretID": MARKER})
            agent.must("PUT", "/v1/agent/check/register", {"Name": "probe"} | probe)
            checks = partial(agent.must, "GET", "/v1/agent/checks")
            wait_until("the check has failed", lambda read=checks: read().json()["probe"]["Output"])

        def reload(setting):
            def has_failed():
                texts = [it["text"] for it in site.read_board() if it["subject"] == "config"]
                if not any(setting in text for text in texts):
                    raise Refused(json.dumps(texts))
                return texts[0]

            edge.write_config()
            edge.process.send_signal(signal.SIGHUP)
            return wait_until(f"{setting} is refused", has_failed)

        cluster.write_file("default.token", f"{MARKER} {MARKER}")
        reload("acl.token_file")
        join_file = Path(edge.config["cluster"]["token_file"])
        join_token = join_file.read_text()
        join_file.write_text(f"rmr1-edge-{MARKER}")
        cluster.write_file("default.token", "valid")
        reload("cluster.token_file")
        join_file.write_text(join_token)
        edge.config["services"] = [
            {"name": "web", "checks": [{"http": f"htp://app:{MARKER}@web/"}]}
        ]
        require(MARKER in reload("services"), "a management token gets no details")
        site.wait_for_report("services")
        site.require_secret(MARKER, encode(MARKER), basic, cluster.token, join_token)


def cells():
    table = {f"rights/values/{kind}": partial(check_templates, kind) for kind in KINDS}
    return table | {
        "rights/values/earlier-file": check_earlier_file,
        "rights/values/credentials": check_credentials,
    }
