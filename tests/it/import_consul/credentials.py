"""Starts a server of `remora init`, and records what commands send to another system.

usage: credentials.py FREE_LOOPBACK_IP CONSUL_ADDRESS CONSUL_TOKEN
"""

import re
import signal
import socket
import subprocess
import sys
import threading
import uuid
from pathlib import Path

from harness.server import Server

ip, consul, consuls_token = sys.argv[1:]
listener = socket.create_server((ip, 0))
other = f"http://{ip}:{listener.getsockname()[1]}"
received = bytearray()


def receive(stream):
    """Records the head of an HTTP/1 request, or an HTTP/2 request up to its first DATA frame."""
    head = b"".join(iter(lambda: stream.readline().strip(), b""))
    received.extend(head)
    if not head.startswith(b"PRI"):
        stream.read(int((re.findall(rb"(?i)content-length: (\d+)", head) or [0])[0]))
        moved = f"307 Moved\r\nLocation: http://{ip}:8500/v1/kv/moved"
        stream.write(f"HTTP/1.0 {moved if b'/moved' in head else '403 Denied'}\r\n\r\n".encode())
        return
    stream.read(len("SM\r\n\r\n"))
    stream.write(bytes.fromhex("000000040000000000"))
    stream.flush()
    while frame := stream.read(9):
        received.extend(stream.read(int.from_bytes(frame[:3], "big")))
        if frame[3] == 0:
            return


def record():
    while True:
        with listener.accept()[0] as connection, connection.makefile("rwb") as stream:
            receive(stream)


def shell(line):
    script = f"source cluster/admin/env; OWN=$(cat $REMORA_TOKEN_FILE); {line}"
    return subprocess.run(["bash", "-c", script], capture_output=True, text=True, timeout=90, check=False)


def check_all():
    own = Path("cluster/admin/management-token").read_text().strip()
    done = shell(
        f"until remora kv put ready 1; do sleep 0.1; done; CONSUL_HTTP_TOKEN={consuls_token} "
        f"remora import consul --from {consul} --force --token-file <(echo $OWN) && test $(remora kv get a) = 1"
    )
    if done.returncode:
        yield f"the import: {done.stdout} {done.stderr}"
    from_consul, from_etcd = (f"remora import {source} --from {other}" for source in ("consul", "etcd"))
    second = uuid.uuid4()
    shell(f"remora acl token create --policy-name global-management --secret {second}")
    as_second = f"--http-addr $CONSUL_HTTP_ADDR --token {second}"
    cases = [
        (f"{from_consul} --from-token $OWN", own),
        (f"{from_consul} --from-token-file $REMORA_TOKEN_FILE", own),
        (f"CONSUL_HTTP_TOKEN=$OWN {from_consul}", None),
        (f"CONSUL_HTTP_ADDR={other} remora import consul", None),
        (f"CONSUL_HTTP_TOKEN=theirs {from_consul} --follow", "theirs"),
        (f"unset REMORA_HTTP_ADDR REMORA_TOKEN_FILE ETCDCTL_USER; {from_consul} {as_second}", None),
        (f"{from_etcd} --user token:$OWN", own),
        (f"REMORA_TOKEN_FILE= REMORA_TOKEN=second {from_etcd}", None),
        (f"ETCDCTL_USER=root:$OWN {from_etcd}", None),
        (f"{from_etcd} --password theirs", None),
        (f"ETCDCTL_PASSWORD=theirs {from_etcd} --user root", "theirs"),
        (f"REMORA_HTTP_ADDR={other} REMORA_TOKEN_FILE= remora kv get a", None),
    ]
    for mode in ("", "--dry-run", "--roll-back"):
        for command in (from_consul, from_etcd):
            cases.append((f"{command} {mode}", None))
            cases.append((f"CONSUL_HTTP_TOKEN=theirs ETCDCTL_USER=root:theirs {command} {mode}", "theirs"))
    for line, expected in cases:
        received.clear()
        done = shell(line)
        sent = next((token for token in (own, "theirs") if token.encode() in received), None)
        if not received or sent != expected:
            yield f"{line}: sent {sent}: {done.stderr}"
    done = shell(f"remora kv put moved secret --token theirs --http-addr {other}")
    if "does not respond like" not in done.stderr:
        yield f"a redirect to another port was followed: {done.stderr}"

    shell(f"mkdir second && cd second && remora init s1={ip}")
    unverified = [(address, "") for address in ("0.0.0.0:1", other, "localhost:1", "unix:/missing.sock")]
    for address, flags in (*unverified, (other.replace("http", "https"), "--ca-file second/cluster/admin/ca.crt")):
        for line in (f"remora kv get a --http-addr {address}", f"REMORA_HTTP_ADDR={address} remora kv get a"):
            if "is not sent" not in (done := shell(f"{line} {flags}")).stderr:
                yield f"{line} {flags}: {done.stderr}"

    for line in (f"unset ${{!REMORA_@}}; CONSUL_HTTP_ADDR={other}", "REMORA_CACERT=second/cluster/admin/ca.crt"):
        if "is not sent" not in (done := shell(f"{line} remora kv get a")).stderr:
            yield f"{line}: {done.stderr}"

    Path("stubs").mkdir()
    for program, flag, variable in (("consul", "-http-addr", "(cat ${CONSUL_HTTP_TOKEN_FILE:-/dev/null})"), ("etcdctl", "--endpoints", "ETCDCTL_USER")):
        Path("stubs", program).write_text(f"#!/bin/sh\necho ${variable}\n")
        Path("stubs", program).chmod(0o700)
        for line, expected in (
            (program, True),
            (f"{program} {flag} https://{ip}:8501", True),
            (f"{program} {flag} {ip}:8500", False),
            (f"{program} {flag} {ip}:8501", program == "etcdctl"),
            (f"CONSUL_HTTP_ADDR={other} ETCDCTL_ENDPOINTS={other} {program} lock a -- child {flag}=https://{ip}:8501", False),
            (f"{program} lock a consul -token=b", True),
            (f"{program} lock -name consul -token=b a true", program == "etcdctl"),
            (f"{program} {flag}={ip}:8501,{other}", False),
            (f"CONSUL_HTTP_ADDR={other} ETCDCTL_ENDPOINTS={other} {program}", False),
        ):
            both = "PATH=$PWD/stubs:$PATH; source second/cluster/admin/env; source cluster/admin/env"
            for call in (f"PATH=$PWD/stubs:$PATH; {line}", f"{both}; timeout 60 env {line}", f"{both}; sh -c '{line}'"):
                done = shell(call)
                if done.returncode or (own in done.stdout) != expected:
                    yield f"{call}: expected the token: {expected}: {done.stderr}"


subprocess.run(["remora", "init", f"s1={ip}"], check=True, capture_output=True)
directory = Path("cluster/s1").resolve()
config = re.sub("/(etc|run)/remora", str(directory), (directory / "remora.yaml").read_text())
config = config.replace("/var/lib/remora", f"{directory}/data").replace("cluster:\n", f"cluster:\n  bind: {ip}:8300\n")
(directory / "remora.yaml").write_text(re.sub(r"(127\.0\.0\.1|\*):", f"{ip}:", config))
threading.Thread(target=record, daemon=True).start()
server = Server(["remora", "agent", "-c", directory / "remora.yaml"], ip, "s1.log").start()
try:
    sys.exit("\n".join(check_all()) or None)
finally:
    server.end(signal.SIGKILL)
