"""CoreDNS answers from keys. Its `etcd` plugin has no cache, so every query is a read."""

import json

from harness.tools import peer
from harness.wait import require, wait_until

from clients.cluster import Cluster, output


def test(cluster: Cluster) -> str:
    ip = cluster.ip(10)
    endpoints = " ".join(f"http://{address}" for address in cluster.addresses)
    config = cluster.write("Corefile", f"test:8053 {{\nbind {ip}\nerrors\netcd {{\nendpoint {endpoints}\n}}\n}}\n")
    cluster.spawn("coredns", [peer("coredns"), "-conf", config], ip)

    def resolve() -> str:
        return output("dig", "-r", f"@{ip}", "-p", "8053", "+short", "+tries=1", "web.test")

    def move_to(address: str) -> None:
        cluster.put("/skydns/test/web", json.dumps({"host": address}))
        wait_until(f"the answer {address}", lambda: resolve() == address)

    move_to("192.0.2.1")
    count = cluster.kill_leader(lambda: require((answer := resolve()) == "192.0.2.1", f"the answer is {answer!r}"), 5)
    move_to("192.0.2.2")
    return f"{count} queries, none failed; followed a change"
