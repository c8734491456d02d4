"""An agent that is cut off accepts a registration by its last ACLs. The catalog must not."""

from collections.abc import Callable
from functools import partial

from harness.wait import require

from .cluster import wait_until
from .defaults_host import Host
from .defaults_returns import find_follower
from .defaults_site import Site, open_site

WRITE = 'service "web" { policy = "write" }'


def add_edge(site: Site) -> Host:
    edge = site.add_host("web1")
    site.run("remora app web:8080")
    site.install(edge, "app-web")
    return edge


def register(host: Host, instance: str, token: dict[str, str]) -> int:
    definition = {"ID": instance, "Name": "web"}
    return int(host.call("PUT", "/v1/agent/service/register", definition, token=token["SecretID"]).status)


def check_pending_registration(choose_host: Callable[[Site], Host]) -> None:
    with open_site() as site:
        site.deploy(3)
        host, first = choose_host(site), site.servers[0]
        tokens = {"deleted": site.create_token("web", WRITE), "valid": site.create_token("web")}
        wait_until("the agent knows the tokens", lambda: register(host, "before", tokens["valid"]) == 200)
        with site.network.drop([host], [other for other in site.hosts if other is not host]):
            site.run(f"remora acl token delete --accessor-id {tokens['deleted']['AccessorID']}")
            wait_until("the agent has lost its leader", lambda: not host.status()["leader"])
            for name, token in tokens.items():
                require(register(host, name, token) == 200, f"control: the {name} token cannot register")

        def list_instances() -> list[str]:
            return [row["ServiceID"] for row in first.must("GET", "/v1/catalog/service/web?consistent").json()]

        # Pending instances are sent in the order of their IDs.
        wait_until("control: the valid token's instance arrives", lambda: "valid" in list_instances())
        require("deleted" not in list_instances(), "the revoked right works again, for a pending registration")
        require("before" in list_instances(), "control: an earlier instance is gone")


def cells() -> dict[str, Callable[[], None]]:
    hosts = {"edge": add_edge, "server": find_follower}
    return {
        f"defaults/revoked/pending-registration/{name}": partial(check_pending_registration, choose_host)
        for name, choose_host in hosts.items()
    }
