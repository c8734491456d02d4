"""Starts the origins and the proxies of the suite `proxy`, with equivalent configurations."""

import os
from collections.abc import Callable, Sequence
from pathlib import Path

from harness.fleet import Fleet
from harness.server import Server, request
from harness.tools import need
from harness.wait import wait_until

# The same ports at the origin and at a proxy. The origin of gRPC is the health service of an agent.
PORTS = {"http": 18080, "http2": 18081, "tcp": 18082, "grpc": 18083}
LARGE_BYTES = 1_000_000
GREETING = "hello from the origin"
# The same as Remora's.
BACKLOG = 4096
PROXY, ORIGIN, GRPC_ORIGIN = range(3)


def pin(proxy: bool) -> list[str]:
    """Returns a launcher for the first core, which the proxy has to itself, or for the others."""
    first, *others = map(str, sorted(os.sched_getaffinity(0)))
    return ["taskset", "-c", first if proxy or not others else ",".join(others)]


def await_greeting(ip: str) -> None:
    wait_until(f"a response from {ip}", lambda: request(ip, "GET", "/", port=PORTS["http"])[0] == 200)


def spawn_nginx(processes: Fleet, number: int, body: str) -> Server:
    need("nginx", "nginx-light")
    name = f"nginx-{number}"
    prefix = f"{processes.dir}/{name}"
    temporary = (f"{kind}_temp_path {prefix}-{kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    config = f"""
daemon off;
{"user root;" if os.getuid() == 0 else ""}
worker_processes 1;
pid {prefix}.pid;
error_log stderr;
events {{
    worker_connections 8000;
    # By default a busy worker accepts one connection for each pass over all the others.
    multi_accept on;
}}
http {{
    access_log off;
    keepalive_requests 100000000;
    {" ".join(temporary)}
    {body}
}}
"""
    arguments = [*pin(number == PROXY), "nginx", "-c", processes.write(f"{name}.conf", config)]
    return processes.spawn(name, arguments, processes.ip(number))


def start_origins(processes: Fleet, grpc_program: str | None) -> None:
    ip = processes.ip(ORIGIN)
    Path(processes.dir, "large").write_bytes(bytes(LARGE_BYTES))
    body = f"""
    server {{
        listen {ip}:{PORTS["http"]} backlog={BACKLOG};
        listen {ip}:{PORTS["http2"]} backlog={BACKLOG} http2;
        root {processes.dir};
        location / {{ return 200 '{GREETING}\\n'; }}
        location /large {{ }}
    }}"""
    spawn_nginx(processes, ORIGIN, body)
    await_greeting(ip)
    if grpc_program:
        agent = processes.agent(GRPC_ORIGIN, True, launcher=pin(False), program=grpc_program)
        agent.wait_ready()


def start_nginx(processes: Fleet) -> Server:
    ip = processes.ip(PROXY)
    body = f"""
    upstream origin {{
        server {processes.ip(ORIGIN)}:{PORTS["http"]};
        keepalive 2048;
        keepalive_requests 100000000;
    }}
    server {{
        listen {ip}:{PORTS["http"]} backlog={BACKLOG};
        listen {ip}:{PORTS["http2"]} backlog={BACKLOG} http2;
        location / {{
            proxy_pass http://origin;
            proxy_http_version 1.1;
            proxy_set_header Connection '';
            proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
            # Like the others, stream a large response instead of writing it to a file.
            proxy_max_temp_file_size 0;
            proxy_buffers 8 16k;
        }}
    }}
    upstream grpc {{
        server {processes.ip(GRPC_ORIGIN)}:8500;
        keepalive 2048;
        keepalive_requests 100000000;
    }}
    server {{
        listen {ip}:{PORTS["grpc"]} backlog={BACKLOG} http2;
        location / {{
            grpc_pass grpc://grpc;
            grpc_set_header Host $http_host;
            grpc_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
        }}
    }}"""
    return spawn_nginx(processes, PROXY, body)


def start_haproxy(processes: Fleet) -> Server:
    need("haproxy", "haproxy")
    ip = processes.ip(PROXY)
    origin = processes.ip(ORIGIN)
    defaults = f"""defaults
    backlog {BACKLOG}
    timeout connect 5s
    timeout client 60s
    timeout server 60s"""
    config = f"""
global
    nbthread 1
    maxconn 8000
    # By default the pool shrinks once 20 % of the files are in use, which 2,000 clients exceed.
    tune.pool-low-fd-ratio 80
    tune.pool-high-fd-ratio 90
{defaults}
listen tcp
    mode tcp
    bind {ip}:{PORTS["tcp"]}
    server origin {origin}:{PORTS["http"]}
{defaults}
    mode http
    option forwardfor
    http-reuse always
listen http
    bind {ip}:{PORTS["http"]}
    server origin {origin}:{PORTS["http"]}
listen http2
    bind {ip}:{PORTS["http2"]} proto h2
    server origin {origin}:{PORTS["http2"]} proto h2
listen grpc
    bind {ip}:{PORTS["grpc"]} proto h2
    server origin {processes.ip(GRPC_ORIGIN)}:8500 proto h2
"""
    return processes.spawn("haproxy", [*pin(True), "haproxy", "-db", "-f", processes.write("haproxy.cfg", config)], ip)


def start_remora(processes: Fleet, launcher: Sequence[str] = ()) -> Server:
    ip = processes.ip(PROXY)
    config = f"""
services:
  - {{ name: origin, address: {processes.ip(ORIGIN)}, port: {PORTS["http"]} }}
  - {{ name: origin2, address: {processes.ip(ORIGIN)}, port: {PORTS["http2"]} }}
  - {{ name: origin3, address: {processes.ip(GRPC_ORIGIN)}, port: 8500 }}
upstreams:
  - {{ service: origin, listen: "{ip}:{PORTS["http"]}", protocol: http }}
  - {{ service: origin, listen: "{ip}:{PORTS["tcp"]}", protocol: tcp }}
  - {{ service: origin2, listen: "{ip}:{PORTS["http2"]}", protocol: http }}
  - {{ service: origin3, listen: "{ip}:{PORTS["grpc"]}", protocol: http }}
"""
    return processes.agent(PROXY, True, extra=config, launcher=[*pin(True), "env", "TOKIO_WORKER_THREADS=1", *launcher])


def start_proxy(processes: Fleet, program: str) -> Server:
    starts: dict[str, Callable[[Fleet], Server]] = {"nginx": start_nginx, "haproxy": start_haproxy, "remora": start_remora}
    proxy = starts[program](processes)
    await_greeting(proxy.ip)
    return proxy
