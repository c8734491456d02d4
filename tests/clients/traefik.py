"""Traefik serves one route from each of three providers: etcd, Consul's keys and Consul's catalog."""

import sys
from pathlib import Path

from harness.server import request
from harness.tools import peer
from harness.wait import wait_until

from clients.cluster import Cluster

ROUTES = ("etcd", "consul", "catalog")


def test(cluster: Cluster) -> str:
    ip = cluster.ip(10)
    arguments = [
        peer("traefik"),
        "--global.checkNewVersion=false",
        f"--entryPoints.web.address={ip}:8081",
        f"--providers.etcd.endpoints={','.join(cluster.addresses)}",
        "--providers.etcd.rootKey=etcd",
        f"--providers.consul.endpoints={cluster.edge.address}",
        "--providers.consul.rootKey=consul",
        f"--providers.consulCatalog.endpoint.address={cluster.edge.address}",
        "--providers.consulCatalog.exposedByDefault=false",
        "--providers.consulCatalog.watch=true",
    ]

    def publish(backend: str) -> None:
        """Starts a backend that responds with its address, and points every route at it."""
        directory = Path(cluster.dir, backend)
        directory.mkdir()
        for route in ROUTES:
            (directory / route).write_text(backend)
        cluster.spawn(backend, [sys.executable, "-m", "http.server", "-b", backend, "-d", str(directory), "8081"], backend)
        for root in ("etcd", "consul"):
            cluster.put(f"{root}/http/services/web/loadbalancer/servers/0/url", f"http://{backend}:8081")
            cluster.put(f"{root}/http/routers/web/service", "web")
            cluster.put(f"{root}/http/routers/web/rule", f"Path(`/{root}`)")
        # Traefik's watch ignores a change of the address alone, with Consul too. The last tag changes with it.
        tags = ["traefik.enable=true", "traefik.http.routers.web.rule=Path(`/catalog`)", backend]
        cluster.register({"Name": "web", "Address": backend, "Port": 8081, "Tags": tags})

    def reaches(backend: str) -> bool:
        for route in ROUTES:
            if (response := request(ip, "GET", f"/{route}", port=8081)) != (200, backend.encode()):
                raise OSError(f"/{route} responds with {response}")
        return True

    old, new = cluster.ip(11), cluster.ip(12)
    publish(old)
    cluster.spawn("traefik", arguments, ip)
    wait_until("the first backend", lambda: reaches(old))
    count = cluster.kill_leader(lambda: reaches(old), 10)
    publish(new)
    wait_until("the second backend", lambda: reaches(new))
    return f"{count * len(ROUTES)} requests, none failed; followed a change"
