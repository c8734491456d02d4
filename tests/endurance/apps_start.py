"""The cells apps/start: an edge starts before its host's network is complete."""

from harness.wait import require

from .apps_network import ROUTER, run_ip
from .apps_site import Site
from .cluster import Cluster, wait_until

LAN_ADDRESS = "198.51.100.5"
VPN_ADDRESS = "203.0.113.5"


def cells():
    return {"apps/start/late-vpn": late_vpn}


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
