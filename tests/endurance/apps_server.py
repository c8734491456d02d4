"""An instance of an app, for the matrix of apps. Every line that it sends is the app's name.

usage: apps_server.py NAME IP PORT
"""

import contextlib
import http.server
import socketserver
import sys
import time

SLOW_CALL_DURATION = 3
STREAM_INTERVAL = 0.25


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def handle(self):
        # Only the client ends a stream.
        with contextlib.suppress(ConnectionError):
            super().handle()

    def do_GET(self):
        line = self.server.line
        if self.path == "/slow":
            time.sleep(SLOW_CALL_DURATION)
        self.send_response_only(200)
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

    def __init__(self, name, ip, port):
        super().__init__((ip, int(port)), Handler)
        self.line = f"{name}\n".encode()


if __name__ == "__main__":
    App(*sys.argv[1:]).serve_forever()
