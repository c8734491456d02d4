"""One kind of call in HTTP/1, gRPC and plain TCP, for the cells apps/health.

usage: apps_protocols.py PROTOCOL NAME PORT MODE_FILE

As a program, this is an instance. It answers each call with NAME, and has an HTTP health endpoint
at PORT + 1. MODE_FILE, if it exists, has one word:

    deadlocked   no call is answered while the file has that word; the health endpoint works
    slow         each call takes over a second
    long-polls   one call in ten takes several seconds
    failing      each call fails at once
"""

import contextlib
import http.client
import random
import socket
import socketserver
import struct
import sys
import threading
import time
from pathlib import Path

import h2.config
import h2.connection
import h2.events
import h2.exceptions

SLOW_CALL = 1.3
LONG_POLL = 4
GRPC_UNAVAILABLE = "14"
GRPC_TYPE = ("content-type", "application/grpc")


class CallFailed(Exception):
    pass


def start_http2(is_client):
    config = h2.config.H2Configuration(client_side=is_client, header_encoding="ascii")
    connection = h2.connection.H2Connection(config)
    connection.initiate_connection()
    return connection


def frame_message(message):
    return struct.pack(">BI", 0, len(message)) + message


class HttpClient:
    def __init__(self, address, timeout):
        self.connection = http.client.HTTPConnection(*address, timeout=timeout)

    def call(self):
        self.connection.request("GET", "/")
        response = self.connection.getresponse()
        body = response.read().decode()
        if response.status != 200:
            raise CallFailed(f"{response.status} {body}")
        return body


class TcpClient:
    """Opens a connection for each call, because the upstream balances only those."""

    def __init__(self, address, timeout):
        self.address, self.timeout = address, timeout

    def call(self):
        with socket.create_connection(self.address, self.timeout) as connection:
            connection.sendall(b"call\n")
            if name := connection.recv(100).decode():
                return name
        raise CallFailed("the connection was closed")


class GrpcClient:
    def __init__(self, address, timeout):
        self.socket = socket.create_connection(address, timeout)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.connection = start_http2(is_client=True)

    def call(self):
        stream = self.connection.get_next_available_stream_id()
        head = [(":method", "POST"), (":scheme", "http"), (":authority", "app"), (":path", "/App/Call")]
        self.connection.send_headers(stream, [*head, GRPC_TYPE, ("te", "trailers")])
        self.connection.send_data(stream, frame_message(b""), end_stream=True)
        fields, body = {}, b""
        for event in self.receive():
            if isinstance(event, h2.events.ResponseReceived | h2.events.TrailersReceived):
                fields.update(event.headers)
            elif isinstance(event, h2.events.DataReceived):
                body += event.data
                self.connection.acknowledge_received_data(event.flow_controlled_length, stream)
            elif isinstance(event, h2.events.StreamEnded | h2.events.StreamReset):
                break
        if fields.get("grpc-status") != "0":
            raise CallFailed(str(fields))
        return body[len(frame_message(b"")) :].decode()

    def receive(self):
        while True:
            self.socket.sendall(self.connection.data_to_send())
            if not (data := self.socket.recv(65_536)):
                return
            yield from self.connection.receive_data(data)


CLIENTS = {"http": HttpClient, "grpc": GrpcClient, "tcp": TcpClient}


class Handler(socketserver.StreamRequestHandler):
    disable_nagle_algorithm = True

    def handle(self):
        with contextlib.suppress(OSError, h2.exceptions.ProtocolError):
            self.serve()


class HttpHandler(Handler):
    def serve(self):
        name = self.server.name
        for line in self.rfile:
            if line == b"\r\n":
                status = 200 if self.server.work() else 503
                self.wfile.write(b"HTTP/1.1 %d -\r\nContent-Length: %d\r\n\r\n%s" % (status, len(name), name))


class TcpHandler(Handler):
    def serve(self):
        if self.rfile.readline() and self.server.work():
            self.wfile.write(self.server.name)


class GrpcHandler(Handler):
    """Answers pings while calls wait, as the transport of a real gRPC server does."""

    def serve(self):
        self.lock, self.http2 = threading.Lock(), start_http2(is_client=False)
        while data := self.request.recv(65_536):
            with self.lock:
                for event in self.http2.receive_data(data):
                    if isinstance(event, h2.events.DataReceived):
                        self.http2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
                    elif isinstance(event, h2.events.StreamEnded):
                        threading.Thread(target=self.respond, args=[event.stream_id], daemon=True).start()
                self.request.sendall(self.http2.data_to_send())

    def respond(self, stream):
        has_worked, head = self.server.work(), [(":status", "200"), GRPC_TYPE]
        with self.lock, contextlib.suppress(OSError, h2.exceptions.ProtocolError):
            if has_worked:
                self.http2.send_headers(stream, head)
                self.http2.send_data(stream, frame_message(self.server.name))
                self.http2.send_headers(stream, [("grpc-status", "0")], end_stream=True)
            else:
                self.http2.send_headers(stream, [*head, ("grpc-status", GRPC_UNAVAILABLE)], end_stream=True)
            self.request.sendall(self.http2.data_to_send())


HANDLERS = {"http": HttpHandler, "grpc": GrpcHandler, "tcp": TcpHandler}


class Instance(socketserver.ThreadingTCPServer):
    allow_reuse_address = daemon_threads = True
    request_queue_size = 128

    def __init__(self, handler, name, port, mode_file=None):
        super().__init__(("", port), handler)
        self.name, self.mode_file = name.encode(), mode_file

    def read_mode(self):
        return self.mode_file.read_text() if self.mode_file and self.mode_file.exists() else ""

    def work(self):
        """Takes as long as a call does, and returns whether that succeeds."""
        while (mode := self.read_mode()) == "deadlocked":
            time.sleep(0.1)
        if mode == "slow":
            time.sleep(SLOW_CALL)
        elif mode == "long-polls" and random.random() < 0.1:
            time.sleep(LONG_POLL)
        return mode != "failing"


def main(protocol, name, port, mode_file):
    app = Instance(HANDLERS[protocol], name, int(port), Path(mode_file))
    threading.Thread(target=app.serve_forever, daemon=True).start()
    Instance(HttpHandler, name, int(port) + 1).serve_forever()


if __name__ == "__main__":
    main(*sys.argv[1:])
