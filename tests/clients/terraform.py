"""Terraform holds its lock through both faults, and saves states that it must split into several keys."""

import secrets
from pathlib import Path

from harness.wait import require, wait_until

from clients.cluster import output
from clients.hosts import PORT, Hosts, restart

MEGABYTES = 5
SAVES = 4
PROJECT = """
terraform {
  backend "consul" { path = "terraform/test" }
}
resource "terraform_data" "hold" {
  provisioner "local-exec" { command = "touch held; until [ -e released ]; do sleep 0.1; done" }
}
output "blob" {
  value     = file("blob")
  sensitive = true
}
"""


def test(hosts: Hosts) -> str:
    edge = hosts.start_edge(0)
    variables = {
        "CONSUL_HTTP_ADDR": f"{hosts.scheme}://{edge.ip}:{PORT}",
        "CONSUL_HTTP_TOKEN": hosts.create_token("Terraform", "terraform"),
        **hosts.tls_settings("CONSUL_CACERT", "CONSUL_CLIENT_CERT", "CONSUL_CLIENT_KEY"),
    }
    terraform = ["env", "-C", hosts.dir, *(f"{name}={value}" for name, value in variables.items()), "terraform"]
    apply = [*terraform, "apply", "-no-color", "-auto-approve"]

    def is_locked() -> bool:
        try:
            output(*terraform, "plan", "-no-color")
        except OSError as error:
            if "OperationTypeApply" in str(error):  # From the holder's lock info.
                return True
            raise
        return False

    def read_blob() -> str:
        return output(*terraform, "output", "-raw", "blob")

    hosts.write("main.tf", PROJECT)
    hosts.write("blob", "small")
    output(*terraform, "init")
    holder = hosts.spawn("terraform", apply, edge.ip)
    wait_until("the first run", Path(hosts.dir, "held").exists)
    lock = "/v1/kv/terraform/test/.lock"
    session = hosts.get(lock)[0]["Session"]
    # Longer than twice the session's TTL of 15 s, so the lock holds only if the new leader renews it.
    hosts.kill_leader(lambda: require(hosts.get(lock)[0].get("Session") == session, "the lock is lost"), 32)
    require(is_locked(), "a second run got the lock")
    restart(edge)
    # Terraform takes a broken connection for a lost lock, and acquires it again.
    wait_until("the lock after the restart", lambda: hosts.get(lock)[0].get("Session") and is_locked())
    hosts.write("released", "")
    wait_until("the end of the first run", lambda: holder.process.poll() is not None)
    holder.stopped = True
    require(holder.process.returncode == 0 and read_blob() == "small", "the first run has not saved its state")

    # Terraform sends the whole state, and splits it only after it has read the 413.
    for _ in range(SAVES):
        blob = secrets.token_hex(MEGABYTES * 500_000)
        hosts.write("blob", blob)
        output(*apply)
        require(read_blob() == blob, "the large state differs")
    restart(edge)
    require(read_blob() == blob, "the large state differs after a restart")
    return f"the lock excluded a second run; saved {SAVES} states of {MEGABYTES} MB"
