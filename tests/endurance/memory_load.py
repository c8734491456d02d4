"""Clients and a mock server, for the matrix of memory and the soak test."""

import base64
import contextlib
import http.server
import json
import os
import resource
import socket
import struct
import threading

from harness.server import DNS_PORT, HTTP_PORT
from harness.wait import require

from .cluster import DEADLINE, Response, wait_until


def encode(text):
    return base64.b64encode(text.encode()).decode()


def random_text(length):
    """Returns base64 that compresses little. `length` is a multiple of 4."""
    return base64.b64encode(os.urandom(length // 4 * 3)).decode()


def raise_descriptor_limit():
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    return hard


class Connection:
    """Unlike http.client, it can stall at any point, and costs less CPU time than the agent."""

    def __init__(self, agent, receive_buffer=None):
        self.agent = agent
        self.socket = socket.socket()
        self.socket.settimeout(DEADLINE)
        if receive_buffer:
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, receive_buffer)
        error = self.socket.connect_ex((agent.ip, HTTP_PORT))
        require(not error, f"cannot connect to {agent.name}: {os.strerror(error)}")
        self.reader = self.socket.makefile("rb")

    def close(self):
        self.reader.close()
        self.socket.close()

    def send(self, method, path, body=b"", missing=0):
        """Announces `missing` more bytes than it sends."""
        if not isinstance(body, bytes):
            body = json.dumps(body, separators=(",", ":")).encode()
        head = f"{method} {path} HTTP/1.1\r\nHost: localhost\r\n"
        if token := self.agent.cluster.token:
            head += f"{'Authorization' if path.startswith('/v3/') else 'X-Consul-Token'}: {token}\r\n"
        head += f"Content-Length: {len(body) + missing}\r\n\r\n"
        # An agent may refuse a request before it has read the body.
        with contextlib.suppress(OSError):
            self.socket.sendall(head.encode() + body)
        return self

    def receive(self, is_stream=False):
        """With `is_stream`, it does not wait for the chunks of a successful response."""
        try:
            status = int(self.reader.readline().split()[1])
            headers = {}
            while line := self.reader.readline().strip():
                name, _, value = line.decode().partition(": ")
                headers[name.lower()] = value
            body = self.reader.read(int(headers.get("content-length", 0)))
            if "transfer-encoding" in headers and not (is_stream and status == 200):
                while size := int(self.reader.readline(), 16):
                    body += self.reader.read(size + 2)[:-2]
                self.reader.readline()
            return Response(status, headers, body)
        except OSError as error:
            return Response(0, {}, repr(error).encode())
        except (IndexError, ValueError):
            return Response(0, {}, b"the connection was closed before the response was complete")


def require_clear(what, response):
    """A response is a success, or an error with a text. Consul's 404 has none."""
    is_clear = response.status < 400 or response.status == 404 or response.body.strip()
    require(response.status and is_clear, f"{what}: {response}")


def require_reads(agent):
    def probe():
        agent.require_running()
        return agent.must("GET", "/v1/catalog/service/consul")

    wait_until(f"{agent.name} serves reads", probe)


def resolve(agent, name):
    """Returns the response to a query for SRV records, which is empty if the agent has sent none."""
    labels = b"".join(bytes([len(label)]) + label.encode() for label in f"{name}.".split("."))
    question = struct.pack("!6H", 1, 0, 1, 0, 0, 1) + labels + struct.pack("!2H", 33, 1)
    edns = struct.pack("!BHHIH", 0, 41, 65_000, 0, 0)
    with socket.socket(type=socket.SOCK_DGRAM) as client, contextlib.suppress(OSError):
        client.settimeout(10)
        client.connect((agent.ip, DNS_PORT))
        client.send(question + edns)
        return client.recv(65_535)
    return b""


class Mock(http.server.ThreadingHTTPServer):
    """Responds to every GET with `body` and `headers`."""

    request_queue_size = 2048

    def __init__(self, body, headers=None):
        super().__init__(("127.0.0.1", 0), MockHandler)
        self.body = body
        self.headers = headers or {}
        self.requests = 0
        self.url = f"http://127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, daemon=True).start()


class MockHandler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.requests += 1
        self.send_response_only(200)
        self.send_header("Content-Length", len(self.server.body))
        for name, value in self.server.headers.items():
            self.send_header(name, value)
        with contextlib.suppress(ConnectionError):
            self.end_headers()
            self.wfile.write(self.server.body)
