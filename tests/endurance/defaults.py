"""The matrix `defaults`: a command without options grants nothing, and a revocation lasts."""

import contextlib
from collections.abc import Callable
from functools import partial

from harness.wait import Failure, require

from . import defaults_commands, defaults_pending
from .cluster import DEADLINE, wait_until
from .defaults_host import Host
from .defaults_returns import Return, list_returns, replace_disk
from .defaults_rights import READ, RIGHTS, Membership, Right
from .defaults_site import Site, can_read, open_site

SAMPLE_SIZE = 4
JOBS = 2


def is_denied(right: Right, server: Host) -> bool:
    """A server learns of a revocation a moment after the leader, so its reads may lag. Nothing else may."""
    if not right.is_judged_locally:
        return not right.works(server)
    with contextlib.suppress(Failure):
        return bool(wait_until("the right ends", lambda: not right.works(server), DEADLINE / 3))
    # An outage raises here, instead of passing for either answer.
    return not right.works(server)


def check_legitimate_use(site: Site, right: Right, bystander: str) -> None:
    site.put("afterwards", "written")
    require(can_read(site.servers[0], bystander), "control: a token that nobody has revoked is denied")
    if not isinstance(right, Membership):
        return
    stopped = [server for server in site.servers if not server.has_agent()]
    if stopped:
        right.holder.stop_agent()
        replace_disk(site, *stopped)
    else:
        right.check_readmission(site.servers[0])


def check_revocation(kind: type[Right], bring_back: Return) -> None:
    with open_site() as site:
        site.deploy(kind.servers)
        right = kind(site)
        first = site.servers[0]
        bystander = site.create_token("bystander", READ)["SecretID"]
        site.run("""remora acl policy create --name newcomer --rules 'service "web" { policy = "write" }'""")
        site.settle()
        wait_until("the right works at first", lambda: right.works(first))
        privileges = right.try_privileges(first)
        require(all(privileges.values()), f"the right has never worked for all of {privileges}")
        site.settle()

        def revoke() -> None:
            right.revoke()
            require(is_denied(right, first), "the revocation has no effect")

        server = bring_back(site, right, revoke)
        changes = [route for route, is_granted in right.try_privileges(server).items() if is_granted]
        require(not changes, f"the revoked right works again at {server.name}, for {', '.join(changes)}")
        for place in dict.fromkeys([server, first]):
            require(is_denied(right, place), f"the revoked right works again at {place.name}")
        check_legitimate_use(site, right, bystander)


def cells() -> dict[str, Callable[[], None]]:
    table = defaults_commands.cells() | defaults_pending.cells()
    for name, kind in RIGHTS.items():
        for event, bring_back in list_returns(kind).items():
            table[f"defaults/revoked/{name}/{event}"] = partial(check_revocation, kind, bring_back)
    return table
