"""Every way to revoke. Creating a `Right` grants it."""

import re
from abc import ABC, abstractmethod

from harness.wait import require

from .cluster import Refused, wait_until
from .defaults_host import DATA, Host
from .defaults_site import KEY, Site, can_control_socket_read, can_read, is_admitted
from .memory_load import encode

READ = f'key "{KEY}" {{ policy = "read" }}'
OTHER = 'key "other" { policy = "read" }'


class Right(ABC):
    """The second or third server may be down during `revoke`."""

    servers = 3
    # The revocation is refused while a server is down.
    needs_all_servers = False
    # A server judges the right by itself. Otherwise an agent holds it, and the leader decides.
    is_judged_locally = True

    def __init__(self, site: Site) -> None:
        self.site = site

    @abstractmethod
    def revoke(self) -> None: ...

    @abstractmethod
    def works(self, server: Host) -> bool:
        """Tries the right at this server."""

    def try_privileges(self, server: Host) -> dict[str, bool]:
        """Sends requests that the leader must judge. Returns for each route whether it has succeeded."""
        return {}


class TokenRight(Right):
    token: dict[str, str]

    def works(self, server: Host) -> bool:
        return can_read(server, self.token["SecretID"])


class ManagementRight(TokenRight):
    def try_privileges(self, server: Host) -> dict[str, bool]:
        requests = [
            ("POST", "/admin/join-token", {"role": "server"}),
            ("POST", "/admin/servers/set", {"history": 7200}),
            ("PUT", "/v1/acl/token", {"Description": "spare"}),
            ("PUT", "/v1/kv/changed", "x"),
            ("GET", "/admin/snapshot", None),
            ("GET", "/v1/snapshot", None),
        ]
        token = self.token["SecretID"]
        return {request[1]: server.call(*request, token=token).status == 200 for request in requests}


class DeletedToken(ManagementRight):
    def __init__(self, site: Site) -> None:
        super().__init__(site)
        self.token = site.create_token("global-management")

    def revoke(self) -> None:
        self.site.run(f"remora acl token delete --accessor-id {self.token['AccessorID']}")


class RotatedToken(ManagementRight):
    """The servers keep their files with the former token, until somebody installs the new ones."""

    def __init__(self, site: Site) -> None:
        super().__init__(site)
        self.token = {"SecretID": site.cluster.token}

    def revoke(self) -> None:
        self.site.run("remora acl rotate")
        self.site.read_management_token()


class WithdrawnRule(TokenRight):
    def __init__(self, site: Site) -> None:
        super().__init__(site)
        self.token = site.create_token("reader", READ)

    def revoke(self) -> None:
        self.site.run(f"remora acl policy update --name reader --rules '{OTHER}'")


class DeletedPolicy(WithdrawnRule):
    def revoke(self) -> None:
        self.site.run("remora acl policy delete --name reader")


class NarrowedToken(WithdrawnRule):
    def revoke(self) -> None:
        self.site.run(f"remora acl policy create --name other --rules '{OTHER}'")
        self.site.run(f"remora acl token update --accessor-id {self.token['AccessorID']} --policy-name other")


class DeletedRole(TokenRight):
    def __init__(self, site: Site) -> None:
        super().__init__(site)
        site.run(f"remora acl policy create --name reader --rules '{READ}'")
        site.run("remora acl role create --name readers --policy-name reader")
        self.token = site.query("remora acl token create --role-name readers")

    def revoke(self) -> None:
        self.site.run("remora acl role delete --name readers")


class NarrowedRole(DeletedRole):
    def revoke(self) -> None:
        self.site.run(f"remora acl policy create --name other --rules '{OTHER}'")
        self.site.run("remora acl role update --name readers --policy-name other")


class DeletedUser(Right):
    login = ""

    def __init__(self, site: Site) -> None:
        super().__init__(site)
        for name in ("root", "reader"):
            self.change("user/add", name=name, password="first")
            self.change("role/add", name=name)
            self.change("user/grant", user=name, role=name)
        self.change("role/grant", name="reader", perm={"permType": "READ", "key": encode(KEY)})
        self.change("enable")

    def change(self, route: str, **body: object) -> None:
        self.site.servers[0].must("POST", f"/v3/auth/{route}", body)

    def revoke(self) -> None:
        self.change("user/delete", name="reader")

    def works(self, server: Host) -> bool:
        """Tries a new login, or else the last one. A server that is behind accepts no login."""
        login = server.call("POST", "/v3/auth/authenticate", {"name": "reader", "password": "first"}, token="")
        if login.status == 200:
            self.login = login.json()["token"]

        def probe() -> int:
            request = {"key": encode(KEY), "serializable": True}
            response = server.call("POST", "/v3/kv/range", request, token=self.login)
            if response.status not in (200, 400, 401, 403):
                raise Refused(str(response))
            return int(response.status)

        return bool(wait_until(f"{server.name} judges a read", probe) == 200)


class ChangedPassword(DeletedUser):
    def revoke(self) -> None:
        self.change("user/changepw", name="reader", password="second")


class RevokedUserRole(DeletedUser):
    def revoke(self) -> None:
        self.change("user/revoke", name="reader", role="reader")


class WithdrawnPrefix(Right):
    """An app's edge, whose local root reads the keys of its policy."""

    is_judged_locally = False

    def __init__(self, site: Site) -> None:
        super().__init__(site)
        self.edge = site.add_host("web1")
        site.run("remora app web --keys web/")
        site.install(self.edge, "app-web")

    def revoke(self) -> None:
        self.site.run("remora app web --yes")

    def restart_edge(self) -> None:
        """Afterwards, the edge has the cluster's current rules."""
        self.edge.start_agent()
        wait_until("the edge is current", lambda: self.edge.must("GET", "/v1/catalog/nodes?consistent"))

    def works(self, server: Host) -> bool:
        self.restart_edge()
        return can_control_socket_read(self.edge)


class WithdrawnService(WithdrawnPrefix):
    """The same edge, which registers the service of its policy."""

    def revoke(self) -> None:
        self.site.run(f"remora acl policy update --name app-web --rules '{READ}'")

    def works(self, server: Host) -> bool:
        self.restart_edge()
        return self.edge.attempt("remora register --name web --id another").returncode == 0


class Membership(Right):
    """A host's right to run an agent of the cluster. The host keeps /etc/remora after the revocation."""

    is_judged_locally = False
    role: str
    holder: Host
    # The name and the role under which the host comes back. Without them, it uses its config.
    guise: tuple[str, str] | None = None

    def list_arguments(self, server: Host) -> list[str]:
        if not self.guise:
            return ["-c", "/etc/remora/remora.yaml", "--join", server.peer]
        node, role = self.guise
        arguments = ["--node", node, "--role", role, "--data-dir", DATA, "--advertise", self.holder.ip]
        return [*arguments, "--join", server.peer, "--token-file", "/etc/remora/join-token"]

    def works(self, server: Host) -> bool:
        return is_admitted(self.holder, *self.list_arguments(server))

    def check_readmission(self, server: Host) -> None:
        """The same attempt succeeds with a new token, so only the revocation has kept the host out."""
        role = self.guise[1] if self.guise else self.role
        token = self.site.run(f"remora join-token --role {role}" + ("" if role == "server" else " --policy newcomer"))
        self.holder.lose_disk()
        self.holder.path("/etc/remora/join-token").write_text(token)
        wait_until(f"control: a new token admits {self.holder.name}", lambda: self.works(server))


class RevokedEdge(Membership):
    role = "edge"

    def __init__(self, site: Site) -> None:
        super().__init__(site)
        self.holder = site.add_host("web1")
        site.run("remora app web")
        site.install(self.holder, "app-web")

    def revoke(self) -> None:
        """The hosts of an app share its join token, so the command must not succeed while that is valid."""
        result = self.site.attempt("remora revoke web1")
        advice = re.findall(r"`(remora join-token retire \w+)`", result.stderr)
        require(result.returncode != 0 and bool(advice), f"`revoke` leaves the join token: {result.stdout}")
        self.site.run(advice[0])

    def retire_token(self) -> None:
        self.site.run('remora join-token retire "$(cut -d - -f 4 app-web/join-token)"')


class RetiredToken(RevokedEdge):
    """Members stay after a retirement, so every attempt begins with an empty disk."""

    def revoke(self) -> None:
        self.retire_token()

    def works(self, server: Host) -> bool:
        self.holder.lose_disk()
        return super().works(server)


class RotatedAuthority(RevokedEdge):
    """An edge has only a certificate of the former CA."""

    needs_all_servers = True

    def revoke(self) -> None:
        self.holder.stop_agent()
        self.retire_token()
        self.site.run("remora agent-ca rotate && remora agent-ca finish --force")
        # The servers drop the former CA a moment after the command has returned.
        for server in self.site.servers:
            server.retry('grep -q "no longer trusted" "$JOURNAL"')


class RemovedServer(Membership):
    """One of the servers of `remora init`. Three remain, so one more may stop."""

    servers = 4
    role = "server"

    def __init__(self, site: Site) -> None:
        super().__init__(site)
        self.holder = site.servers.pop()

    def revoke(self) -> None:
        # The removal is refused until another server can take the vote.
        self.site.admin.retry("source cluster/admin/env; remora servers remove s4")


class RemovedAddedServer(RemovedServer):
    servers = 3

    def __init__(self, site: Site) -> None:
        site.servers.append(site.add_host("s4"))
        site.add_server(site.servers[-1])
        super().__init__(site)


class ReplacedServer(RemovedServer):
    """Another host has got the name, and is down while the former one tries to return."""

    def revoke(self) -> None:
        super().revoke()
        successor = self.site.add_host("successor")
        self.site.add_server(successor, "s4")
        successor.stop_agent()


class ExpelledServer(RemovedServer):
    """The removal of a server that is no longer trusted, without any optional step."""

    needs_all_servers = True

    def revoke(self) -> None:
        super().revoke()
        self.site.run("remora acl rotate")
        self.site.read_management_token()
        self.site.run("remora agent-ca rotate && remora agent-ca finish")


RIGHTS: dict[str, type[Right]] = {
    "token-deleted": DeletedToken,
    "token-rotated": RotatedToken,
    "token-narrowed": NarrowedToken,
    "rule-withdrawn": WithdrawnRule,
    "policy-deleted": DeletedPolicy,
    "role-narrowed": NarrowedRole,
    "role-deleted": DeletedRole,
    "user-deleted": DeletedUser,
    "user-narrowed": RevokedUserRole,
    "password-changed": ChangedPassword,
    "app-prefix-withdrawn": WithdrawnPrefix,
    "app-service-withdrawn": WithdrawnService,
    "join-token-retired": RetiredToken,
    "edge-revoked": RevokedEdge,
    "ca-rotated": RotatedAuthority,
    "server-removed": RemovedServer,
    "added-server-removed": RemovedAddedServer,
    "server-replaced": ReplacedServer,
    "server-expelled": ExpelledServer,
}
