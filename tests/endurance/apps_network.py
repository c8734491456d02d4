"""A network namespace for each agent, and a router that drops or delays the traffic between agents.

The router is the cell's own namespace, so the cell's requests are never impaired. Neither are the
apps' calls: every rule but that of `isolate` matches only the peer port.

Agents keep their loopback addresses, on which they need no TLS. `route_localnet` lets the kernel
route those between namespaces.
"""

import contextlib
import ctypes
import fcntl
import os
import queue
import struct
import subprocess
import threading
import time
from pathlib import Path

from harness.server import PEER_PORT

from .cluster import CLONE_NEWNET, LIBC, run

# Reserved for documentation (RFC 5737).
ROUTER = "192.0.2.1"
SETTINGS = {
    "ip_forward": 1,
    "conf/all/route_localnet": 1,
    # A delayed packet returns through another device than the one that leads to its sender.
    "conf/all/rp_filter": 0,
    "conf/default/rp_filter": 0,
}
# From linux/if_tun.h.
TUNSETIFF = 0x400454CA
IFF_TUN = 0x1
IFF_NO_PI = 0x1000
MAX_PACKET = 65_535


def check_result(result):
    if result != 0:
        raise OSError(ctypes.get_errno(), "cannot set up a namespace")


def run_ip(*commands):
    subprocess.run(["ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


class Namespace:
    """The network namespace in which the calling thread is now."""

    def __init__(self):
        self.descriptor = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        self.path = f"/proc/{os.getpid()}/fd/{self.descriptor}"

    def enter(self):
        """Moves only the calling thread."""
        check_result(LIBC.setns(self.descriptor, CLONE_NEWNET))


def make_loopback_routable():
    for name, value in SETTINGS.items():
        Path("/proc/sys/net/ipv4", name).write_text(str(value))
    run_ip("link set lo up", "address flush dev lo", "address add 127.0.0.1/32 dev lo")


class DelayLine:
    """A TUN device that returns each packet after a delay, because not every kernel has netem."""

    def __init__(self, name, seconds):
        self.seconds = seconds
        self.in_flight = queue.SimpleQueue()
        self.device = os.open("/dev/net/tun", os.O_RDWR)
        request = struct.pack("16sH22x", name.encode(), IFF_TUN | IFF_NO_PI)
        fcntl.ioctl(self.device, TUNSETIFF, request)
        run_ip(f"link set {name} up")
        threading.Thread(target=self.receive, daemon=True).start()
        threading.Thread(target=self.deliver, daemon=True).start()

    def receive(self):
        while packet := os.read(self.device, MAX_PACKET):
            self.in_flight.put((time.monotonic() + self.seconds, packet))

    def deliver(self):
        while True:
            arrival, packet = self.in_flight.get()
            time.sleep(max(0, arrival - time.monotonic()))
            os.write(self.device, packet)


class Network:
    """Create it inside a `Cluster`. A fault applies in both directions, and to open connections."""

    def __init__(self):
        self.router = Namespace()
        self.hosts = {}
        self.tables_used = 0
        make_loopback_routable()
        run_ip(f"address add {ROUTER}/32 dev lo")

    def add_host(self, agent):
        """Gives an agent that has not started a namespace of its own, and returns the agent."""
        link = f"host{len(self.hosts)}"
        check_result(LIBC.unshare(CLONE_NEWNET))
        try:
            host = self.hosts[agent] = Namespace()
            make_loopback_routable()
            run_ip(
                f"link add eth0 type veth peer name {link} netns {self.router.path}",
                f"address add {agent.ip}/32 dev eth0",
                "link set eth0 up",
                f"route add default via {ROUTER} dev eth0 onlink src {agent.ip}",
            )
        finally:
            self.router.enter()
        run_ip(f"link set {link} up", f"route add {agent.ip} dev {link} src {ROUTER}")

        def prepare_child():
            host.enter()
            agent.prepare_child()

        agent.before_exec = prepare_child
        return agent

    def run_ip_on(self, agent, command):
        self.hosts[agent].enter()
        try:
            run_ip(command)
        finally:
            self.router.enter()

    def drop(self, these, those):
        return self.apply(these, those, "drop")

    def lose(self, these, those, percent):
        return self.apply(these, those, f"numgen random mod 100 lt {percent} drop")

    def delay(self, these, those, round_trip):
        """Only once in a cell."""
        DelayLine("delay", round_trip / 2)
        run_ip("route add default dev delay table 1", "rule add fwmark 1 table 1")
        return self.apply(these, those, 'iifname != "delay" meta mark set 1')

    def isolate(self, agent):
        """Drops all packets between the agent's host and the others, without a word to their senders."""
        return self.filter("forward", f"ip saddr {agent.ip} drop; ip daddr {agent.ip} drop; ")

    def apply(self, these, those, statement):
        """Applies an nftables statement to the peer traffic between two groups of agents."""
        pairs = {f"{a.ip} . {b.ip}, {b.ip} . {a.ip}" for a in these for b in those}
        between = f"ip saddr . ip daddr {{ {', '.join(pairs)} }}"
        rules = "".join(f"{between} tcp {port} {PEER_PORT} {statement}; " for port in ("sport", "dport"))
        return self.filter("prerouting", rules)

    @contextlib.contextmanager
    def filter(self, hook, rules):
        self.tables_used += 1
        table = f"ip fault{self.tables_used}"
        run("nft", f"table {table} {{ chain faults {{ type filter hook {hook} priority 0; {rules}}}; }}")
        yield
        run("nft", f"delete table {table}")
