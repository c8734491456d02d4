"""The cells apps/start: an edge starts before its host's network is complete, or on a slow link."""

import contextlib
import http.client
import os
import threading
from functools import partial

from harness.server import HTTP_PORT
from harness.wait import require

from .apps_network import ROUTER, run_ip
from .apps_site import Site
from .cluster import Cluster, observe, run, wait_until

LAN_ADDRESS = "198.51.100.5"
VPN_ADDRESS = "203.0.113.5"
UPSTREAM_PORT = 9001


def cells():
    return {
        "apps/start/late-vpn": late_vpn,
        "apps/start/slow-link/deploy": deploy_beside_large_writes,
        "apps/start/slow-link/deploy-large-catalog": partial(deploy_beside_large_writes, has_large_catalog=True),
        "apps/start/slow-link/restore": partial(deploy_beside_large_writes, is_restore=True),
        "apps/start/slow-link/restore-large-catalog": partial(
            deploy_beside_large_writes, has_large_catalog=True, is_restore=True
        ),
        "apps/start/slow-link/renewal": renewal_beside_a_large_read,
        "apps/start/slow-link/slot": slot_beside_a_large_prefix,
    }


def late_vpn():
    """With `advertise: join`, the edge publishes the address of the route that works."""
    with Cluster() as cluster:
        site = Site(cluster, "edge")
        site.start_servers(1, {})
        server, edge = site.servers[0], site.add_edge("edge")
        edge.config["cluster"]["advertise"] = "join"

        def add_route(destination, source):
            site.network.run_ip_on(edge, f"address add {source}/32 dev eth0")
            site.network.run_ip_on(edge, f"route replace {destination} via {ROUTER} dev eth0 onlink src {source}")

        # The router has no way back to this address.
        add_route("default", LAN_ADDRESS)
        edge.start()
        wait_until("the edge runs", lambda: edge.must("GET", "/livez"))
        require(not edge.is_ready(), "the edge has reached its cluster without the VPN")

        run_ip(f"route add {VPN_ADDRESS} dev host1")
        add_route(server.ip, VPN_ADDRESS)
        edge.wait_ready()
        address = server.must("GET", "/v1/catalog/node/edge").json()["Node"]["Address"]
        require(address == VPN_ADDRESS, f"the edge has published {address}")
        server.wait_passing()


def put_large_keys(server, megabits=1):
    """They take over half a minute on a link of that rate."""
    for number in range(16 * megabits):
        server.must("PUT", f"/v1/kv/large/{number}", os.urandom(256 * 1024))


def slow_down(link, megabits=1):
    run("tc", "qdisc", "add", "dev", link, "root", "tbf", "rate", f"{megabits}mbit", "burst", "16k", "latency", "100ms")


def fill_catalog(server):
    """It takes over a quarter of the room of an edge with 128 MiB."""
    for number in range(1000):
        service = {"Service": "other", "Meta": {f"m{it}": "x" * 200 for it in range(48)}}
        server.must("PUT", "/v1/catalog/register", {"Node": f"n{number}", "Address": "::1", "Service": service})


def deploy_beside_large_writes(has_large_catalog=False, is_restore=False):
    """Calls, files and lookups follow an instance to its new port, while earlier keys are still on their way."""
    # A restored catalog has to cross the link too, so it can overtake only keys that are larger.
    megabits = 5 if has_large_catalog and is_restore else 1
    with Cluster() as cluster:
        site = Site(cluster, "edge")
        site.start_servers(1, {})
        server, edge = site.servers[0], site.add_edge("edge")
        edge.config["upstreams"] = [{"service": "web", "listen": f"{edge.ip}:{UPSTREAM_PORT}", "protocol": "http"}]
        template = "{{ service('web')[0].port }} {{ ls('large') | length }}"
        edge.config["templates"] = [{"contents": template, "destination": str(site.file)}]

        def deploy(port):
            instance = {"Node": "host", "Address": server.ip, "Service": {"Service": "web", "Port": port}}
            server.must("PUT", "/v1/catalog/register", instance)

        def is_served():
            with contextlib.closing(http.client.HTTPConnection(edge.ip, UPSTREAM_PORT, timeout=10)) as connection:
                connection.request("GET", "/livez")
                return connection.getresponse().status == 200

        def has_keys():
            return edge.call("GET", f"/v1/kv/large/{16 * megabits - 1}?stale").status == 200

        if has_large_catalog:
            edge.config["limits"] = {"memory": "128MiB"}
            fill_catalog(server)
        deploy(1)
        edge.start().wait_ready()
        require(not is_served(), "the old instance answers")
        if is_restore:
            put_large_keys(server, megabits)
            backup = server.must("GET", "/v1/snapshot").body
            server.must("DELETE", "/v1/kv/large/?recurse")
            edge.must("GET", "/v1/catalog/nodes?consistent")
        slow_down("host1", megabits)
        if is_restore:
            server.must("PUT", "/v1/snapshot", backup)
        else:
            put_large_keys(server)
        # The server's own API stands in for the app.
        deploy(HTTP_PORT)
        wait_until("calls reach the new instance", is_served)
        wait_until("the file has the new instance", lambda: site.file.read_text().startswith(f"{HTTP_PORT} "))
        for mode in ("", "?stale"):
            found = edge.must("GET", f"/v1/health/service/web{mode}").json()
            require(found[0]["Service"]["Port"] == HTTP_PORT, f"a lookup over HTTP finds {found}")
        require(not has_keys(), "the catalog has waited for the keys")
        wait_until("the status explains the delay", lambda: "second stream" in edge.diagnose())
        wait_until("the keys arrive", has_keys, seconds=120)
        wait_until("the status is clear", lambda: "second stream" not in edge.diagnose())
        require(is_served(), "calls have gone back to the old instance")


def renewal_beside_a_large_read():
    """One app's read of many keys does not cost another app its session."""
    with Cluster() as cluster:
        site = Site(cluster, "edge")
        site.start_servers(1, {})
        server, edge = site.servers[0], site.add_edge("edge")
        put_large_keys(server)
        server.must("PUT", "/v1/catalog/register", {"Node": "holder", "Address": LAN_ADDRESS})
        slow_down("host1")
        edge.start()
        wait_until("the catalog has arrived", lambda: edge.must("GET", "/v1/catalog/nodes"))
        request = {"Node": "holder", "TTL": "10s", "Checks": []}
        session = edge.must("PUT", "/v1/session/create", request).json()["ID"]
        reader = threading.Thread(target=edge.call, args=("GET", "/v1/kv/large/?recurse"), daemon=True)
        reader.start()
        observe(20, lambda: edge.must("PUT", f"/v1/session/renew/{session}", timeout=10))
        require(reader.is_alive() and not edge.is_ready(), "the link was not slow enough")


def slot_beside_a_large_prefix():
    """An edge that cannot see the queue of reloads yet takes no place in it."""
    with Cluster(acl=True) as cluster:
        site = Site(cluster, "policies")
        site.start_servers(1, {})
        server, edge = site.servers[0], site.add_edge("edge")
        put_large_keys(server)
        reloaded = cluster.directory / "reloaded"
        site.file.write_text("the last version")
        edge.config["reloads"] = {"app": {"slots": 1, "command": ["touch", str(reloaded)]}}
        edge.config["templates"] = [
            {"contents": "{{ service('web') | length }}", "destination": str(site.file), "reload": "app"}
        ]
        edge.config["files"] = [{"prefix": "large/", "directory": str(cluster.directory / "large")}]
        slow_down("host1")
        edge.start()
        wait_until("the file is rendered", lambda: site.file.read_text() == "0")

        def check_queue():
            places = server.call("GET", "/v1/kv/remora/reload/?keys")
            require(places.status == 404 or reloaded.exists(), f"the edge holds up others: {places}")

        observe(10, check_queue)
        wait_until("the app is reloaded", reloaded.exists, seconds=120)
