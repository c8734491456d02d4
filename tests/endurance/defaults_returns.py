"""Every way to bring something back.

Each function gets the site, a right that works, and `revoke`, which it calls once. It returns the
server at which the right is then tried. Its own checks are controls: the event does what it is for.
"""

from collections.abc import Callable

from harness.wait import require

from .cluster import wait_until
from .defaults_host import DATA, Host
from .defaults_rights import Membership, Right
from .defaults_site import Site

Revoke = Callable[[], None]
Return = Callable[[Site, Right, Revoke], Host]

BACKUP = "earlier.snap"
# More than the two segments of the log that a server has allocated in advance.
BALLAST_ROWS = 70
BALLAST_ROW = "x" * 500_000


def revoke_after_backup(site: Site, revoke: Revoke) -> None:
    site.put("epoch", "earlier")
    site.run(f"remora snapshot save {BACKUP} && cp -a cluster cluster.earlier")
    revoke()
    site.put("epoch", "later")


def require_restored(site: Site) -> Host:
    site.settle()
    require(site.servers[0].must("GET", "/v1/kv/epoch?raw").text == "earlier", "control: no key was restored")
    return site.servers[0]


def restore_by_command(site: Site, _right: Right, revoke: Revoke) -> Host:
    revoke_after_backup(site, revoke)
    site.run(f"remora snapshot restore {BACKUP}")
    return require_restored(site)


def restore_keys(site: Site, _right: Right, revoke: Revoke) -> Host:
    revoke_after_backup(site, revoke)
    site.run(f"remora snapshot restore --keys-only {BACKUP}")
    return require_restored(site)


def restore_by_consul_api(site: Site, _right: Right, revoke: Revoke) -> Host:
    site.put("epoch", "earlier")
    backup = site.servers[0].must("GET", "/v1/snapshot").body
    revoke()
    site.put("epoch", "later")
    site.servers[0].must("PUT", "/v1/snapshot", backup)
    return require_restored(site)


def restart_servers(site: Site, _right: Right, revoke: Revoke) -> Host:
    revoke()
    for server in site.servers:
        server.stop_agent()
    for server in site.servers:
        server.start_agent()
    site.settle()
    return site.servers[0]


def find_follower(site: Site) -> Host:
    """Returns a server that neither leads nor serves the administrator: a standby, if any, so that a voter can go."""
    states = {server["name"]: server["raft"] for server in site.query("remora servers")["servers"]}
    followers = [server for server in site.servers[1:3] if states[server.name] != "leader"]
    return next((server for server in followers if states[server.name] == "standby"), followers[0])


def replace_disk(site: Site, server: Host) -> Host:
    server.lose_disk()
    server.start_agent()
    site.settle()
    return server


def lose_disk_of_server(site: Site, _right: Right, revoke: Revoke) -> Host:
    """The server returns with the files that it had before the revocation."""
    revoke()
    site.settle()
    return replace_disk(site, find_follower(site))


def roll_back_disk_of_server(site: Site, _right: Right, revoke: Revoke) -> Host:
    """A server starts from an image of its disk from before the revocation."""
    server = find_follower(site)
    server.run(f"systemctl stop remora; cp -a {DATA} image; systemctl start remora")
    site.settle()
    revoke()
    site.settle()
    server.lose_disk()
    server.run(f"cp -aT image {DATA}; systemctl start remora")

    def has_returned() -> bool:
        # The agent exits once it sees that its log is too short, and systemd restarts it.
        server.run("systemctl is-active remora || systemctl start remora")
        return bool(server.call("GET", "/v1/catalog/nodes?consistent").status == 200)

    wait_until(f"control: {server.name} returns", has_returned)
    site.settle()
    return server


def cut_off_server(site: Site, _right: Right, revoke: Revoke) -> Host:
    """While it is cut off, a server cannot know better. It is tried from the moment of its return."""
    server = find_follower(site)
    with site.network.drop([server], [host for host in site.hosts if host is not server]):
        revoke()
    return server


def hold_back_server(site: Site, _right: Right, revoke: Revoke) -> Host:
    """A server with a full disk stays connected, but applies no more entries."""
    server = find_follower(site)
    server.run(f"mount -o remount,size=$(df -B 1 --output=used {DATA} | tail -n 1 | tr -d ' ') {DATA}")
    for _ in range(BALLAST_ROWS):
        site.put("ballast", BALLAST_ROW)
    wait_until(f"{server.name} reports its disk", lambda: "No space left" in server.log())
    revoke()
    return server


def continue_alone(site: Site) -> Host:
    """Waits for the first server, and adds the second again. The others are gone."""
    first, second, *_ = site.servers
    site.servers = [first]
    site.settle()
    second.lose_disk()
    site.add_server(second)
    site.servers.append(second)
    site.settle()
    return first


def stop_servers(site: Site, right: Right) -> None:
    """`remora recover` refuses while any server of the past listens."""
    for server in site.servers:
        server.stop_agent()
    if isinstance(right, Membership) and right.role == "server":
        right.holder.stop_agent()


def recover_first_server(site: Site, right: Right) -> Host:
    site.settle()
    stop_servers(site, right)
    site.servers[0].run(f"remora recover --data-dir {DATA} --yes; systemctl start remora")
    return continue_alone(site)


def recover_survivor(site: Site, right: Right, revoke: Revoke) -> Host:
    revoke()
    return recover_first_server(site, right)


def recover_survivor_and_restore(site: Site, right: Right, revoke: Revoke) -> Host:
    revoke_after_backup(site, revoke)
    recover_first_server(site, right)
    site.run(f"remora snapshot restore {BACKUP}")
    return require_restored(site)


def recover_from_backup(site: Site, right: Right, revoke: Revoke) -> Host:
    revoke_after_backup(site, revoke)
    stop_servers(site, right)
    site.admin.run("rm -r cluster && mv cluster.earlier cluster")
    site.read_management_token()
    first = site.servers[0]
    first.lose_disk()
    first.receive(site.admin, BACKUP)
    site.install(first, "cluster/s1", f"--restore {BACKUP}")
    continue_alone(site)
    return require_restored(site)


def recover_from_backup_and_restore_newer(site: Site, right: Right, revoke: Revoke) -> Host:
    """Only the second backup has the revocation. A restore that cannot tell must name the option."""

    def revoke_and_save() -> None:
        revoke()
        site.run("remora snapshot save later.snap && cp cluster/admin/management-token later.token")

    first = recover_from_backup(site, right, revoke_and_save)
    site.run_or_follow_refusal("remora snapshot restore later.snap", "--with-access")
    site.admin.run("cp later.token cluster/admin/management-token")
    site.read_management_token()
    return first


def return_as(node: str | None, role: str | None = None) -> Return:
    """The holder starts with its leftover files and an empty disk. `None` keeps its name or role."""

    def bring_back(site: Site, right: Right, revoke: Revoke) -> Host:
        assert isinstance(right, Membership)
        revoke()
        site.settle()
        right.holder.lose_disk()
        if node or role:
            right.guise = (node or right.holder.name, role or right.role)
        for server in site.servers:
            if server.name == node:
                server.stop_agent()
        return site.servers[0]

    return bring_back


OF_CLUSTER: dict[str, Return] = {
    "restore": restore_by_command,
    "restore-keys": restore_keys,
    "restore-by-consul-api": restore_by_consul_api,
    "restart": restart_servers,
    "server-loses-disk": lose_disk_of_server,
    "recover-survivor": recover_survivor,
    "recover-survivor-and-restore": recover_survivor_and_restore,
    "recover-from-backup": recover_from_backup,
}
# In these, a server misses the revocation.
OF_ABSENT_SERVER: dict[str, Return] = {
    "cut-off-server": cut_off_server,
    "lagging-server": hold_back_server,
    "server-from-disk-image": roll_back_disk_of_server,
}
# These need a right that a host holds.
OF_HOLDER: dict[str, Return] = {
    "same-name": return_as(None),
    "other-name": return_as("stranger"),
    "stopped-servers-name": return_as("s3"),
    "as-edge": return_as("stranger", "edge"),
    "as-relay": return_as("stranger", "relay"),
    "as-server": return_as("stranger", "server"),
}


def list_returns(kind: type[Right]) -> dict[str, Return]:
    returns = OF_CLUSTER | ({} if kind.needs_all_servers else OF_ABSENT_SERVER)
    if issubclass(kind, Membership):
        returns |= {name: event for name, event in OF_HOLDER.items() if name != f"as-{kind.role}"}
    else:
        # No restore changes members or join tokens.
        returns["recover-from-backup-and-restore-newer"] = recover_from_backup_and_restore_newer
    return returns
