"""Regenerates docs/images/ from a sample cluster on loopback, in which one node has just failed.

usage: tests/docs/screenshots [DIRECTORY]      REMORA names the program; default: the debug build

With a directory, it writes every page there instead, in both themes and at 360 px.
"""

import contextlib
import json
import math
import os
import random
import re
import signal
import socket
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from browser import Browser
from harness.fleet import Fleet
from harness.server import Server, request
from harness.tools import ROOT, need
from harness.wait import exit_on_failure, wait_until
from pages import visit

SERVERS = ["s1", "s2", "s3"]
PORTS = {"api": 8080, "checkout": 8081, "search": 8082, "payments": 8083, "postgres": 8084, "mail": 8085,
         "web": 8086}
APPS = {
    "app-1": ["api", "checkout", "postgres"],
    "app-2": ["api", "checkout", "search", "mail"],
    "app-3": ["api", "search", "payments"],
}
UPSTREAMS = {"api": 9000, "checkout": 9001, "search": 9002, "payments": 9003}
#: The services that the edges call. Each of these edges has one app, so the map names it as the caller.
CALLERS = {
    "web-1": ("web", ["api", "checkout", "search"]),
    "web-2": ("web", ["api", "checkout", "search"]),
    "checkout-1": ("checkout", ["payments", "postgres", "mail"]),
    "api-1": ("api", ["postgres", "search"]),
}
DNS_PORT = 8600
DNS_QUERY = b"\0\0\0\0\0\1\0\0\0\0\0\0\3api\7service\6remora\0\0\1\0\1"
KEYS = {
    "config/api/settings.json": json.dumps({"timeout": "2s", "retries": 3, "regions": ["eu", "us"]}, indent=2),
    "config/api/log-level": "info",
    "config/checkout/currency": "EUR",
    "config/search/shards": "4",
    "features/new-cart": "true",
}
DOCS = {"overview": ("", False), "services": ("services", False), "upstreams": ("upstreams", True),
        "keys": ("keys/config%2Fapi%2Fsettings.json", False), "traffic": ("traffic", False)}
#: These pages end with long tables, which the manual does not need.
MAX_HEIGHTS = {"traffic": 800, "keys": 574}
PAGES = ["", "services", "service/api", "nodes", "node/app-3", "node/s2", "upstreams", "keys/config%2Fapi%2F",
         "keys/config%2Fapi%2Fsettings.json", "locks", "access", "files", "log", "traffic", "traffic/checkout",
         "calls?caller=web&callee=api", "rollout"]
#: Seconds of traffic before and after the failure, which fill the charts.
HEALTHY, DEGRADED = 170, 65


class App(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        time.sleep(random.expovariate(100))
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


def start_agent(agents: Fleet, number: int, name: str, config: dict[str, Any]) -> Server:
    ip = agents.ip(number)
    path = f"{agents.dir}/{name}.yaml"
    cluster: dict[str, Any] = {"bind": f"{ip}:8300", "join": [f"{agents.ip(at)}:8300" for at in range(len(SERVERS))]}
    if name in SERVERS:
        cluster["expect"] = len(SERVERS)
    listeners = {"http": {"listen": [f"{ip}:8500"]}, "dns": {"listen": [f"{ip}:{DNS_PORT}"]}}
    with open(path, "w", encoding="utf-8") as file:
        json.dump({"node": name, "cluster": cluster, **listeners, **config}, file)
    token = agents.tokens[0 if name in SERVERS else 1]
    agent: Server = agents.add(Server([agents.remora, "agent", "-c", path], ip, path + ".log", token))
    if name not in SERVERS[:-1]:
        wait_until(name, agent.is_ready)
    return agent


def start_apps(ip: str, names: list[str]) -> list[ThreadingHTTPServer]:
    apps = [ThreadingHTTPServer((ip, PORTS[name]), App) for name in names]
    for app in apps:
        threading.Thread(target=app.serve_forever, daemon=True).start()
    return apps


def service(ip: str, name: str) -> dict[str, Any]:
    return {"name": name, "port": PORTS[name], "tags": ["production", "v2"], "meta": {"version": "2.4.1"},
            "checks": [{"http": f"http://{ip}:{PORTS[name]}/health", "interval": "2s"}]}


def send_traffic(ip: str, port: int, path: str, rate: float) -> None:
    end = time.monotonic() + HEALTHY + DEGRADED + 300
    while (now := time.monotonic()) < end:
        with contextlib.suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as udp:
            if port == DNS_PORT:
                udp.sendto(DNS_QUERY, (ip, port))
            else:
                request(ip, "GET", path, port=port)
        time.sleep(random.expovariate(rate * (1.2 + math.sin(now / 20 + port) / 2)))


def start_caller(agents: Fleet, number: int, name: str) -> None:
    ip: str = agents.ip(number)
    app, callees = CALLERS[name]
    start_apps(ip, [app])
    ports = range(9000, 9000 + len(callees))
    upstreams = [{"service": one, "listen": f"{ip}:{port}", "protocol": "http"} for one, port in zip(callees, ports)]
    template = {"contents": "{{ key('config/api/settings.json') }}", "destination": f"{agents.dir}/{name}/settings.json"}
    config = {"role": "edge", "services": [service(ip, app)], "upstreams": upstreams, "templates": [template]}
    start_agent(agents, number, name, config)
    for rank, port in enumerate(ports, 1):
        threading.Thread(target=send_traffic, args=(ip, port, "/", 6 / rank), daemon=True).start()


def start_cluster(agents: Fleet) -> str:
    """Returns the address of the agent whose web UI is shown."""
    ip: str = agents.ip(0)
    upstreams = [{"service": name, "listen": f"{ip}:{port}", "protocol": "http"} for name, port in UPSTREAMS.items()]
    template = {"contents": "{{ key('config/api/log-level') }}", "destination": f"{agents.dir}/log-level"}
    for number, name in enumerate(SERVERS):
        start_agent(agents, number, name, {"data_dir": f"{agents.dir}/{name}", "role": "server"}
                    | ({"upstreams": upstreams, "templates": [template]} if number == 0 else {}))
    wait_until("the first server", lambda: request(ip, "GET", "/v1/kv/none")[0] == 404)
    for key, value in KEYS.items():
        request(ip, "PUT", f"/v1/kv/{key}", value)
    session = json.loads(request(ip, "PUT", "/v1/session/create", '{"Name": "nightly-report"}')[1])
    request(ip, "PUT", f"/v1/kv/locks/report?acquire={session['ID']}")
    for number, (name, names) in enumerate(APPS.items(), 10):
        apps = start_apps(agents.ip(number), names)
        services = [service(agents.ip(number), one) for one in names]
        agent = start_agent(agents, number, name, {"role": "edge", "services": services})
    for number, name in enumerate(CALLERS, 20):
        start_caller(agents, number, name)
    targets = [(port, "/", 16 / rank) for rank, port in enumerate(UPSTREAMS.values(), 1)]
    for target in [*targets, (8500, "/v1/health/service/api", 8), (DNS_PORT, "", 40)]:
        threading.Thread(target=send_traffic, args=(ip, *target), daemon=True).start()
    time.sleep(HEALTHY)
    agent.end(signal.SIGKILL)
    for app in apps:
        app.shutdown()
        app.server_close()
    time.sleep(DEGRADED)
    return f"{ip}:8500"


def main() -> None:
    need("chromium", "chromium")
    need("/usr/share/fonts/opentype/inter", "fonts-inter")
    if len(sys.argv) > 1:
        directory = sys.argv[1]
        shots = [(f"{re.sub(r'%2F|[^a-z0-9.]', '-', page) or 'overview'}-{width}{'-dark' * dark}",
                  page, width, dark) for page in PAGES for width in (1280, 360) for dark in (False, True)]
    else:
        directory = f"{ROOT}/docs/images"
        shots = [(name, page, 1280, dark) for name, (page, dark) in DOCS.items()]
    os.makedirs(directory, exist_ok=True)
    with Fleet(20, os.environ.get("REMORA", f"{ROOT}/target/debug/remora")) as agents:
        address = start_cluster(agents)
        with contextlib.closing(Browser()) as browser:
            browser.call("Emulation.setScrollbarsHidden", hidden=True)
            for name, page, width, dark in shots:
                browser.resize(width, 560)
                browser.theme(dark)
                visit(browser, address, page)
                browser.picture(f"{directory}/{name}.png", MAX_HEIGHTS.get(name))


if __name__ == "__main__":
    with exit_on_failure():
        main()
