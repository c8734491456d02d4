"""An instance of an app, for the matrix of apps. Every line that it sends is the app's name.

usage: apps_server.py NAME IP PORT MODE_FILE

IP is that of the app's agent. MODE_FILE, if it exists, has one word:

    slow         the health endpoint takes several seconds
    uses-agent   the health endpoint fails unless the agent's DNS resolves a service
    starting     every request fails
"""

import contextlib
import http.client
import http.server
import socket
import socketserver
import sys
import time
from pathlib import Path

SLOW_CALL_DURATION = 3
STREAM_INTERVAL = 0.25
DNS_PORT = 8600
DNS_TIMEOUT = 5
# A query for the A records of web.service.remora (RFC 1035, section 4.1).
QUERY = bytes.fromhex("0001 0100 0001 0000 0000 0000") + b"\3web\7service\6remora\0" + bytes.fromhex("0001 0001")


def can_resolve(agent):
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(DNS_TIMEOUT)
        try:
            client.connect((agent, DNS_PORT))
            client.send(QUERY)
            rcode = client.recv(512)[3] & 0xF
        except OSError:
            return False
    return rcode == 0


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def handle(self):
        # Only the client ends a stream.
        with contextlib.suppress(ConnectionError):
            super().handle()

    def do_GET(self):
        line = self.server.line
        mode = self.server.read_mode()
        is_probe = self.path == "/health"
        if self.path == "/slow" or (is_probe and mode == "slow"):
            time.sleep(SLOW_CALL_DURATION)
        if self.path.startswith("/nested/"):
            time.sleep(SLOW_CALL_DURATION)
            port = int(self.path.removeprefix("/nested/"))
            with contextlib.closing(http.client.HTTPConnection(self.server.agent, port)) as upstream:
                upstream.request("GET", "/short")
                line = upstream.getresponse().read()
        fails = mode == "starting" or (is_probe and mode == "uses-agent" and not can_resolve(self.server.agent))
        self.send_response_only(503 if fails else 200)
        if self.path == "/stream":
            self.send_header("Transfer-Encoding", "chunked")
            self.end_headers()
            while True:
                self.wfile.write(b"%x\r\n%s\r\n" % (len(line), line))
                time.sleep(STREAM_INTERVAL)
        self.send_header("Content-Length", len(line))
        self.end_headers()
        self.wfile.write(line)


class App(socketserver.ThreadingTCPServer):
    """Not an `HTTPServer`, which resolves its own address before it listens."""

    allow_reuse_address = True
    request_queue_size = 128

    def __init__(self, name, ip, port, mode_file):
        # The host's namespace is its own, and the check of the short form connects to loopback.
        super().__init__(("", int(port)), Handler)
        self.line = f"{name}\n".encode()
        self.agent = ip
        self.mode_file = Path(mode_file)

    def read_mode(self):
        return self.mode_file.read_text() if self.mode_file.exists() else ""


if __name__ == "__main__":
    App(*sys.argv[1:]).serve_forever()
