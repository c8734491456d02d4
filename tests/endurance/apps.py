"""The matrix apps/ROW/EVENT/PLACE: apps call each other while something happens around them.

The rule: no call or lookup fails that the direct path delivers, and every registration is accepted
and reaches discovery. Afterwards, checks and keys are current. `remora status` at a healthy server
reports a server that is down or an edge that is short of memory, and passes when nothing is wrong.
"""

import re
import signal
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from harness.wait import Failure, require

from . import apps_events as events
from . import apps_health, apps_start
from .apps_client import Caller, Registrar, resolve
from .apps_site import CANARY, Site
from .cluster import Cluster, Refused, observe, wait_until
from .memory_limit import LimitedCluster

SAMPLE_SIZE = 2
JOBS = 2
# Edges without policies, edges with policies, and edges that can reach only their relay.
PLACES = ("edge", "policies", "relay")
# Seconds for which a fault lasts: longer than a node's TTL, and than the age at which data is stale.
FAULT_DURATION = 12
# Seconds for which the apps continue after it: a node can expire one TTL later.
AFTERMATH = 6


@dataclass
class Event:
    happen: Callable
    # Runs before the apps begin their calls.
    prepare: Callable | None = None
    # Whether the edges follow a relay in every place.
    has_relay: bool = False


EVENTS = {
    "control/nothing": Event(events.do_nothing),
    "servers/leader-killed": Event(events.kill_leader),
    "servers/leader-frozen": Event(events.freeze_leader),
    "servers/rolling-restart": Event(events.restart_each_server),
    "servers/all-down": Event(events.kill_all_servers),
    "servers/all-down-edge-restarts": Event(
        events.restart_edge_without_servers, events.wait_for_stored_catalog
    ),
    "shortage/slow-disk": Event(events.slow_down_disk),
    "shortage/little-memory": Event(events.shrink_server),
    "shortage/full-volume": Event(events.fill_volume),
    "shortage/full-store": Event(events.fill_store),
    "relays/restart": Event(events.restart_source_of_callee, has_relay=True),
    "relays/several-gone": Event(events.restart_source_of_callee, events.remove_six_relays),
    "relays/firewalled": Event(events.restart_source_of_callee, events.hide_three_relays),
    "network/delay": Event(events.delay_packets),
    "network/loss": Event(events.lose_packets),
    "network/break": Event(events.cut_off_callee),
    "agent/reload": Event(events.reload_edges),
    "agent/caller-restarts": Event(events.restart_caller),
    "agent/nested-call": Event(events.restart_during_nested_call),
    "agent/callee-restarts": Event(events.restart_callee),
    "agent/caller-restarts-all-down": Event(
        events.without_servers(events.restart_caller), events.wait_for_stored_catalog
    ),
    "agent/callee-restarts-all-down": Event(
        events.without_servers(events.restart_callee), events.wait_for_catalog_of_callee
    ),
    "app/slow-health": Event(events.slow_down_health),
    "app/health-uses-agent": Event(events.restart_callee, events.make_health_use_agent),
    "app/slow-start": Event(events.start_slow_app),
    "app/new-address": Event(events.change_address),
    "data/keys": Event(events.add_keys),
    "data/catalog": Event(events.add_instances),
}


def cells():
    return {
        f"apps/{name}/{place}": partial(play, name.partition("/")[0], event, place)
        for name, event in EVENTS.items()
        for place in PLACES
    } | apps_health.cells() | apps_start.cells()


def play(row, event, place):
    kind = LimitedCluster if row in ("data", "shortage") else Cluster
    with kind(acl=place == "policies") as cluster:
        Trial(start_site(cluster, row, event, place)).run(event)


def start_site(cluster, row, event, place):
    site = Site(cluster, place)
    # The leader pauses expiries while most agents are unreachable, as they are when servers fail. In
    # the other rows, that would hide what happens to a few edges of a large cluster.
    config = {} if row == "servers" else {"cluster": {"max_expiry_pause": "0s"}}
    site.start_servers(1 if row == "data" else 3, config)
    if place == "relay" or event.has_relay:
        site.relay = site.add_relay("relay").start().wait_ready()
    is_on_hosts = row in ("agent", "app")
    site.add_edges(callees_have_disks=is_on_hosts)
    if is_on_hosts:
        for edge in site.edges:
            site.supervise(edge)
    if row == "data":
        for edge in site.edges:
            site.limit_memory(edge, events.EDGE_MEMORY)
    site.start_edges()
    return site


class Trial:
    """Applies the rule to one event."""

    def __init__(self, site):
        self.site = site
        self.cluster = site.cluster
        self.server = site.servers[0]
        self.caller = Caller(site)
        self.registrar = Registrar(site, site.callees[0])

    def run(self, event):
        self.wait_for_discovery()
        if event.prepare:
            event.prepare(self)
        self.server.wait_passing()
        self.caller.start()
        self.caller.wait_streaming()
        self.registrar.start()
        begun = time.monotonic()
        complaints = []
        try:
            event.happen(self)
            observe(AFTERMATH, self.require_agents)
            self.registrar.stop()
            self.caller.stop()
            self.confirm_recovery()
        except (Failure, subprocess.TimeoutExpired) as failure:
            complaints.append(str(failure))
        activities = [*self.caller.activities, *self.registrar.activities]
        misses = [one.describe_misses(begun) for one in activities if one not in self.caller.controls]
        complaints = [*filter(None, misses), *complaints]
        require(not complaints, "\n".join(complaints))

    def hold(self, check=None):
        """Lets a fault last."""
        observe(FAULT_DURATION, check or self.require_agents)

    def require_agents(self):
        for edge in self.site.edges:
            edge.require_running()

    def require_passing(self):
        output = self.server.diagnose()
        require(output.startswith("PASSING"), f"the status reports a problem: {output}")

    def wait_reported(self, word, without=None):
        """Waits until a problem has this word, at a server other than `without`."""
        witness = next(server for server in self.site.servers if server is not without)

        def probe():
            output = witness.diagnose()
            # The summary below the problems names the leader and the storage in any case.
            problems = output.partition("\nCluster ")[0]
            if not (output.startswith(("WARNING", "CRITICAL")) and re.search(rf"\b{word}\b", problems)):
                raise Refused(output)
            return True

        wait_until(f"the status at {witness.name} reports {word}", probe)

    def wait_for_discovery(self):
        def probe():
            try:
                self.caller.read_file()
                for app in self.site.apps:
                    self.caller.resolve(app)
                for service in [CANARY.name, *self.registrar.accepted]:
                    resolve(service)
            except Failure as error:
                raise Refused(error) from error
            return True

        wait_until("the caller finds all instances", probe)

    def confirm_recovery(self):
        self.caller.excused.clear()
        self.wait_for_discovery()
        self.confirm_checks_are_current()
        self.site.put_key("second")
        wait_until("the changed key is in the file", lambda: self.site.read_file("key") == {"second"})
        self.server.wait_passing()

    def confirm_checks_are_current(self):
        def has_status(status):
            checks = self.server.must("GET", f"/v1/health/checks/{CANARY.name}").json()
            return [check["Status"] for check in checks] == [status]

        wait_until("the canary's check passes", partial(has_status, "passing"))
        self.site.canary.end(signal.SIGKILL)
        wait_until("the servers know that a check is critical", partial(has_status, "critical"))
        self.site.canary.start()
        wait_until("the servers know that it passes again", partial(has_status, "passing"))
