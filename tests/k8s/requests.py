"""Requests through a release's Service, as shell commands for a client pod."""

import shlex

from k8s.release import Release

# The key `counted` with the value `yes`.
PUT = '{"key":"Y291bnRlZA==","value":"eWVz"}'


def http(url: str, *, token: str = "", body: str = "") -> str:
    """Returns a GET, or a POST of the body. It prints the response, and fails unless the status is 200."""
    command = ["wget", "-q", "-O-", url]
    if token:
        command += ["--header", f"Authorization: {token}"]
    if body:
        command += ["--post-data", body]
    return shlex.join(command)


def lookups(release: Release) -> dict[str, str]:
    """Returns requests that need neither a token nor a quorum."""
    host = release.fullname
    return {
        "lookup": http(f"http://{host}:8500/v1/catalog/service/consul?stale") + " | grep ServiceName",
        "dns": f"nslookup -type=a -retry=1 -timeout=20 consul.service.remora. {host} | grep ^Name:",
    }


def write(release: Release, token: str) -> str:
    return http(f"http://{release.fullname}:2379/v3/kv/put", token=token, body=PUT)


def all_kinds(release: Release) -> dict[str, str]:
    """Returns the lookups, a write by etcd's API, and a linearizable read by Consul's."""
    token = release.secret("management-token")
    read = http(f"http://{release.fullname}:8500/v1/kv/counted?consistent", token=f"Bearer {token}")
    return lookups(release) | {"put": write(release, token), "read": read}
