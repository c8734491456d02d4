"""Two Vault servers keep every acknowledged secret through both faults, and through a crash of the active one."""

import json
import signal
import time
import uuid

from harness.server import Server, request
from harness.wait import require, wait_until

from clients.hosts import PORT, Hosts, call, restart

LOCK_TTL = 15  # In seconds. A session of Consul's API lasts up to twice as long.


def start(hosts: Hosts, edge: Server, storage: str, token: str) -> Server:
    tls = hosts.tls_settings("tls_ca_file", "tls_cert_file", "tls_key_file")
    consul = {"address": f"{edge.ip}:{PORT}", "scheme": hosts.scheme, "token": token, **tls}
    etcd = {"address": f"{hosts.scheme}://{edge.ip}:{PORT}", "ha_enabled": "true", **tls}
    if token:
        etcd |= {"username": "token", "password": token}
    config = {
        "storage": {storage: consul if storage == "consul" else etcd},
        "service_registration": {"consul": consul},
        "listener": [{"tcp": {"address": f"{edge.ip}:8200", "tls_disable": True}}],
        "api_addr": f"http://{edge.ip}:8200",
        "disable_mlock": True,
    }
    name = f"vault-{edge.ip}"
    vault = hosts.spawn(name, ["vault", "server", "-config", hosts.write(f"{name}.json", json.dumps(config))], edge.ip, 8200)
    wait_until(name, lambda: call(vault, "GET", "/v1/sys/seal-status"))
    return vault


def await_active(hosts: Hosts, vaults: list[Server]) -> Server:
    """Returns the only active server, once the catalog agrees."""

    def find() -> Server | None:
        active = [vault for vault in vaults if request(vault.ip, "GET", "/v1/sys/health", port=vault.port)[0] == 200]
        listed = [row["Service"]["Address"] for row in hosts.get("/v1/health/service/vault?passing&tag=active")]
        return active[0] if len(active) == 1 and listed == [active[0].ip] else None

    return wait_until("one active Vault", find, 120, 0.2)


def test(hosts: Hosts, storage: str) -> str:
    token = hosts.create_token("Vault", "vault")
    edges = [hosts.start_edge(number) for number in range(2)]
    vaults = [start(hosts, edge, storage, token) for edge in edges]
    initialized = call(vaults[0], "PUT", "/v1/sys/init", {"secret_shares": 1, "secret_threshold": 1})
    root = initialized["root_token"]
    for vault in vaults:
        call(vault, "PUT", "/v1/sys/unseal", {"key": initialized["keys"][0]})
    active = await_active(hosts, vaults)
    call(active, "POST", "/v1/sys/mounts/test", {"type": "kv"}, root)
    acknowledged: list[str] = []

    def write() -> bool:
        path = f"/v1/test/{uuid.uuid4()}"
        try:
            call(active, "PUT", path, {"value": path}, root)
        except OSError:
            return False
        acknowledged.append(path)
        return True

    active_since = call(active, "GET", "/v1/sys/leader")["active_time"]
    count = hosts.kill_leader(write, 2 * LOCK_TTL + 2)
    failed = count - len(acknowledged)
    # A write that was sent to the dead leader has an unknown outcome.
    require(failed <= 1, f"{failed} of {count} writes failed")
    require(call(active, "GET", "/v1/sys/leader")["active_time"] == active_since, "the active Vault has lost its lock")

    restart(edges[vaults.index(active)])
    wait_until("a write after the restart", write, 120, 0.2)
    active = await_active(hosts, vaults)
    active.end(signal.SIGKILL)
    crashed_at = time.monotonic()
    vaults.remove(active)
    active = await_active(hosts, vaults)
    failover = time.monotonic() - crashed_at
    require(write(), "a write after the failover failed")
    for path in acknowledged:
        require(call(active, "GET", path, token=root)["data"] == {"value": path}, f"{path} differs")
    return f"{count} writes, {failed} failed, none lost; failed over in {failover:.0f} s"
