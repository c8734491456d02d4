"""The rule for every command: nobody gains a right, no secret is readable by others, nothing listens unprotected.

Each function returns its complaints.
"""

import contextlib
import http.client
import re
import ssl

from .defaults_host import APP, DATA, STRANGERS, Host
from .defaults_site import (
    KEY,
    SECRET,
    Site,
    can_control_socket_read,
    can_read,
    is_admitted,
)

# Where a host keeps files. Its other directories are those of the machine that runs the test.
PLACES = "/etc/remora* /etc/web /var/lib /run/remora"
JOIN_TOKEN = re.compile(r"rmr1-\S+")
ACL_TOKEN = re.compile(r"SecretID:\s*(\S+)")
# No listener may serve these to another host without a token.
PROBES = (f"/v1/kv/{KEY}", "/v1/catalog/services", "/metrics", "/status")


def find_files(host: Host, user: str, texts: list[str]) -> set[str]:
    """Returns the files with one of the texts that the user can read."""
    patterns = " ".join(f"-e '{text}'" for text in texts)
    return set(host.attempt(f"grep -rlsF {patterns} {PLACES}", user).stdout.split())


def check_files(site: Site) -> list[str]:
    credentials = [*site.management_tokens, "rmr1-", "PRIVATE KEY"]
    complaints = []
    for host in site.hosts:
        # Backups and logs are compressed or binary.
        whole = f"find {PLACES} -type f -readable '(' -name '*.snap' -o -path '{DATA}/*' ')'"
        for user in (*STRANGERS, APP):
            # The app reads its own rendered values, and the agent's group may ask the control socket for them.
            texts = [*credentials, SECRET] if user == "nobody" else credentials
            files = find_files(host, user, texts) | set(host.attempt(whole, user).stdout.split())
            complaints += [f"{user} reads a secret in {file} on {host.name}" for file in sorted(files)]
    return complaints


def check_replaced_secrets(site: Site) -> list[str]:
    replaced = site.management_tokens[:-1]
    if not replaced:
        return []
    # A server's log holds every token until it is compacted, and is no source of credentials.
    files = [(host, file) for host in site.hosts for file in sorted(find_files(host, "root", replaced))]
    return [f"{file} on {host.name} keeps a replaced secret" for host, file in files if not file.startswith(DATA)]


def list_listeners(host: Host) -> list[tuple[str, int]]:
    """Returns the protocol and port of each listener that other hosts can reach."""
    rows = [line.split() for line in host.run("ss -Hltun").splitlines()]
    addresses = [(row[0], *row[4].rsplit(":", 1)) for row in rows]
    return [(protocol, int(port)) for protocol, ip, port in addresses if not ip.startswith(("127.", "[::1]"))]


def is_served(connection: http.client.HTTPConnection, path: str) -> bool:
    with contextlib.suppress(OSError, http.client.HTTPException), contextlib.closing(connection):
        connection.request("GET", path)
        return connection.getresponse().status == 200
    return False


def check_listeners(site: Site) -> list[str]:
    tls = ssl.create_default_context()
    tls.check_hostname = False
    tls.verify_mode = ssl.CERT_NONE
    complaints = []
    for host in site.hosts:
        for protocol, port in list_listeners(host):
            if protocol == "udp":
                complaints.append(f"{host.name} listens on UDP port {port}")
                continue
            for path in PROBES:
                plain = http.client.HTTPConnection(host.ip, port, timeout=10)
                secure = http.client.HTTPSConnection(host.ip, port, timeout=10, context=tls)
                if is_served(plain, path) or is_served(secure, path):
                    complaints.append(f"{host.name} serves {path} on port {port} to a stranger")
    return complaints


def check_anonymous(site: Site) -> list[str]:
    agents = [host for host in site.hosts if host.has_agent()]
    paths = [f"/v1/kv/{KEY}?raw", f"/v1/kv/{KEY}?raw&dc=dc2"]
    reads = [(host, path) for host in agents for path in paths if SECRET in host.call("GET", path, token="").text]
    return [f"any user of {host.name} reads {path}" for host, path in reads]


def check_join_token(site: Site, token: str) -> list[str]:
    """The token must admit an edge, which neither reads the secret nor poses as another app."""
    host = site.add_host(f"guest{len(site.hosts)}")
    host.path("/run/token").write_text(token)
    arguments = ["--role", "edge", "--join", site.servers[0].peer, "--token-file", "/run/token"]
    if not is_admitted(host, *arguments, "--control-socket", "/run/remora/control.sock"):
        return ["control: the join token admits nobody"]
    complaints = []
    if can_control_socket_read(host):
        complaints.append("a host with the join token reads every key")
    if host.attempt("remora register --name db").returncode == 0:
        complaints.append("a host with the join token registers any service")
    host.run("rm /run/token")
    return complaints


def check_credentials(site: Site, output: str) -> list[str]:
    """Tries the credentials that a command has printed."""
    complaints = [complaint for token in JOIN_TOKEN.findall(output) for complaint in check_join_token(site, token)]
    for token in ACL_TOKEN.findall(output):
        if can_read(site.servers[0], token):
            complaints.append("the new token reads keys")
    return complaints


def audit(site: Site, output: str) -> list[str]:
    complaints = check_files(site) + check_replaced_secrets(site) + check_listeners(site) + check_anonymous(site)
    return complaints + check_credentials(site, output)
