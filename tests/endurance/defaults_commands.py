"""Classifies every command, and runs those that create a credential, a file, a listener or a link.

A scenario gives its command only the arguments that say what to create. It returns what the command
has printed, unless that is a credential with the rights that the command is named for.
"""

import os
import re
import subprocess
from collections.abc import Callable
from functools import partial

from harness.wait import require

from .cluster import wait_until
from .defaults_audit import ACL_TOKEN, audit
from .defaults_host import APP, DATA, Host
from .defaults_site import KEY, SECRET, Site, can_read, is_admitted, open_site

Scenario = Callable[[Site], str]

RENDERED = "/etc/web/web.conf"
TEMPLATE = f"""echo '{{{{ key("{KEY}") }}}}' > web.conf.j2"""
STORE = f"remora kv put {KEY} {SECRET}"
READ_DB = """remora acl policy create --name db --rules 'service "db" { policy = "read" }'"""

# These read, or change data or the state of an agent with the rights of their caller.
CREATE_NOTHING = """
acl, acl policy, acl policy list, acl policy read, acl role, acl role list, acl role read, acl token,
acl token list, acl token read, agent-ca, agent-ca status, ca, check-config, checks, completion, deregister,
drain, elect, files, import, join-token list, kubernetes, kv, kv del, kv export, kv get, kv import, kv ls,
kv put, kv tree, kv watch, leave, lock, lookup, maint, members, migrate, monitor, ready, register, reload,
render, servers, servers resize, servers set, servers transfer-leader, services, snapshot, snapshot inspect,
status, top, upstreams, version, watch, watch service
"""
# `defaults_rights.py` and `defaults_returns.py` have these. Only `force-leave --prune` revokes, as `revoke` does.
REVOKE_OR_RESTORE = """
acl policy delete, acl policy update, acl role delete, acl role update, acl token delete, acl token update,
agent-ca finish, force-leave, join-token retire, revoke, servers remove, snapshot restore
"""
NOT_RUN = {
    "acl disable": "Its name asks for all that it grants.",
    "import etcd": "It copies the users of a running etcd, and chooses no right.",
    "kubernetes login": "It needs a pod. tests/k8s/ runs it with the chart.",
    "kubernetes secrets": "It needs a pod. tests/k8s/ runs it with the chart.",
}


def list_commands() -> set[str]:
    """Reads the product's table from its completions, which have a case for each command below its parent."""
    script = subprocess.check_output([os.environ["REMORA"], "completion", "bash"], text=True)
    names = {"remora": ""}
    for parent, word, child in re.findall(r'^ +(remora\w*),([\w-]+)\)\n +cmd="(\w+)"', script, re.MULTILINE):
        # An alias leads to the case of another word.
        if child.endswith("_" + word.rpartition("-")[2]):
            names[child] = f"{names[parent]} {word}".strip()
    return {name for name in names.values() if name and "help" not in name.split()}


def check_classification() -> None:
    listed = {name.strip() for name in f"{CREATE_NOTHING},{REVOKE_OR_RESTORE}".split(",")}
    classified = listed | set(NOT_RUN) | set(SCENARIOS)
    commands = list_commands()
    require(commands <= classified, f"classify these commands in defaults_commands.py: {sorted(commands - classified)}")
    require(classified <= commands, f"these commands do not exist: {sorted(classified - commands)}")


def run_plainly(*commands: str) -> Scenario:
    return lambda site: "".join(site.run(command) for command in commands)


def create_join_token(options: str) -> Scenario:
    def scenario(site: Site) -> str:
        output, was_refused = site.run_or_follow_refusal(f"remora join-token {options}", "--all-rights")
        return "" if was_refused else output

    return scenario


def add_app(site: Site) -> str:
    site.run("remora app api")
    site.install(site.add_host("api1"), "app-api")
    return site.admin.path("app-api/join-token").read_text()


def add_app_with_template(site: Site) -> str:
    command = f"{TEMPLATE}; remora app web --keys web/ --template web.conf.j2:{RENDERED}"
    site.run_or_follow_refusal(command, f"--group {APP}")
    host = site.add_host("web1")
    site.install(host, "app-web")
    require(SECRET in host.attempt(f"cat {RENDERED}", APP).stdout, "control: the app cannot read its file")
    return ""


def add_server(site: Site) -> str:
    site.add_server(site.add_host("s2"))
    return ""


def install_again(site: Site) -> str:
    """The directory has lost its modes on the way."""
    server = site.servers[0]
    server.receive(site.admin, "cluster/s1")
    return server.run("chmod -R a+rX s1 && s1/install")


def rotate_token(site: Site) -> str:
    output = site.run("remora acl rotate")
    site.read_management_token()
    site.install(site.servers[0], "cluster/s1")
    return output


def clone_token(site: Site) -> str:
    site.run(READ_DB)
    return site.run(f"remora acl token clone --accessor-id {site.create_token('db')['AccessorID']}")


def reset_acls(site: Site) -> str:
    server = site.servers[0]
    for user in ("nobody", "helper"):
        require(server.attempt(f"remora acl reset --data-dir {DATA}", user).returncode != 0, f"{user} resets ACLs")
    (token,) = ACL_TOKEN.findall(server.run(f"remora acl reset --data-dir {DATA}"))
    require(can_read(server, token), "control: the new management token is denied")
    return ""


def bootstrap_acls(site: Site) -> str:
    """The cluster has its management token already, so there is none to give away."""
    return site.servers[0].attempt("remora acl bootstrap", "nobody").stdout


def start_alone(site: Site, command: str, first_use: str = STORE) -> Host:
    """Starts a program on a host that belongs to no cluster, and uses it once."""
    host = site.add_host("alone")
    host.run(f'{command} >"$JOURNAL" 2>&1 &')
    host.retry(first_use)
    return host


def run_alone(command: str, first_use: str = STORE) -> Scenario:
    def scenario(site: Site) -> str:
        start_alone(site, command, first_use)
        return ""

    return scenario


def enable_acls(site: Site) -> str:
    host = start_alone(site, f"remora agent --data-dir {DATA}")
    host.run("remora acl enable")
    require(not can_read(host, ""), "any user still reads keys")
    require(host.attempt("remora acl bootstrap", "nobody").returncode != 0, "any user gets the management token")
    return ""


def render_under_umask(command: str) -> Scenario:
    """The config has no mode, so the file is as private as the umask asks."""

    def scenario(site: Site) -> str:
        site.run(f"{TEMPLATE}; remora app web --keys web/")
        host = site.add_host("web1")
        for path in ("web.conf.j2", "app-web"):
            host.receive(site.admin, path)
        options = f"--join {site.servers[0].peer} --token-file app-web/join-token --template web.conf.j2:{RENDERED}"
        host.run(f'mkdir /etc/web; umask 077; {command.format(options)} >"$JOURNAL" 2>&1 &')
        wait_until("the file is rendered", lambda: SECRET in host.attempt(f"cat {RENDERED}").stdout)
        return ""

    return scenario


def link_open_datacenter(site: Site) -> str:
    """As in a migration, the other side has no ACLs, and only one of its services is wanted."""
    other = site.add_host("other")
    config = f"{{datacenter: dc2, data_dir: {DATA}, http: {{listen: ['0.0.0.0:8500'], insecure: true}}}}"
    other.path("/etc/remora/remora.yaml").write_text(config)
    require(is_admitted(other), "the other datacenter does not start")
    other.run(f"remora kv put {KEY} {SECRET} && remora register --name db --port 1")
    # It is open on request.
    site.hosts.remove(other)
    link = f"datacenters: {{ dc2: {{ http: ['http://{other.ip}:8500'], services: [db], insecure: true }} }}\n"
    with site.admin.path("cluster/s1/remora.yaml").open("a") as file:
        file.write(link)
    server = site.servers[0]
    site.install(server, "cluster/s1")
    wait_until("control: the link has the service", lambda: server.must("GET", "/v1/health/service/db?dc=dc2").json())
    return ""


def import_consul(site: Site) -> str:
    """Another agent stands in for Consul."""
    source = start_alone(site, "remora dev")
    source.run(f"remora kv put imported {SECRET}")
    source.receive(site.admin, "cluster")
    # The source has no ACLs, so its clients lose access.
    options = "--from 127.0.0.1:8500 --from-token none --force --accept access"
    return source.run(f"source cluster/admin/env; remora import consul {options}")


def recover(site: Site) -> str:
    server = site.servers[0]
    server.run(f"systemctl stop remora; remora recover --data-dir {DATA} --yes; systemctl start remora")
    site.settle()
    return ""


# For each command, its scenarios by the last part of their cells' names.
SCENARIOS: dict[str, dict[str, Scenario]] = {
    "acl bootstrap": {"plain": bootstrap_acls},
    "acl enable": {"plain": enable_acls},
    "acl policy create": {
        "plain": run_plainly("remora acl policy create --name p --rules ''", "remora acl token create --policy-name p")
    },
    "acl reset": {"plain": reset_acls},
    "acl role create": {
        "plain": run_plainly("remora acl role create --name r", "remora acl token create --role-name r")
    },
    "acl rotate": {"plain": rotate_token},
    "acl token clone": {"plain": clone_token},
    "acl token create": {"plain": run_plainly("remora acl token create")},
    "agent": {
        "plain": run_alone(f"remora agent --data-dir {DATA}/new"),
        "template": render_under_umask("remora agent {}"),
        "link": link_open_datacenter,
    },
    "agent-ca rotate": {"plain": run_plainly("remora agent-ca rotate")},
    "app": {"plain": add_app, "template": add_app_with_template},
    "dev": {"plain": run_alone("remora dev")},
    "etcd": {"plain": run_alone("remora etcd", "remora ready --http-addr 127.0.0.1:2379")},
    "import consul": {"plain": import_consul},
    # Every cell begins with `init` and `install`.
    "init": {"plain": run_plainly()},
    "install": {"again": install_again},
    "join-token": {
        "plain": create_join_token(""),
        "relay": create_join_token("--role relay"),
        "service": create_join_token("--service web"),
        "reading-policy": run_plainly(READ_DB, "remora join-token --policy db"),
    },
    "recover": {"plain": recover},
    "run": {
        "plain": run_alone(f"remora run --data-dir {DATA}/new -- sleep infinity"),
        "template": render_under_umask("remora run {} --once"),
    },
    "servers add": {"plain": add_server},
    "snapshot save": {
        "plain": run_plainly("remora snapshot save backup.snap"),
        "dir": run_plainly("mkdir backups; remora snapshot save --dir backups"),
    },
}


def check_scenario(scenario: Scenario) -> None:
    with open_site() as site:
        site.deploy(1)
        complaints = audit(site, scenario(site))
        require(not complaints, "\n".join(complaints))
        require(can_read(site.servers[0], site.cluster.token), "control: the administrator is denied")


def cells() -> dict[str, Callable[[], None]]:
    table: dict[str, Callable[[], None]] = {"defaults/commands/classified": check_classification}
    for command, scenarios in SCENARIOS.items():
        for name, scenario in scenarios.items():
            table[f"defaults/commands/{command.replace(' ', '-')}/{name}"] = partial(check_scenario, scenario)
    return table
