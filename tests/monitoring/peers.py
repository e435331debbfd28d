"""The other end of a node's connections: a webhook receiver, and a link that corrupts data."""

import socket
from contextlib import suppress
from http.server import BaseHTTPRequestHandler
from socketserver import BaseRequestHandler, ThreadingTCPServer
from threading import Thread


def serve(host: str, port: int, handler: type[BaseRequestHandler]) -> None:
    server = ThreadingTCPServer((host, port), handler)
    server.daemon_threads = True
    Thread(target=server.serve_forever, daemon=True).start()


class Receiver(BaseHTTPRequestHandler):
    status = 200

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response_only(Receiver.status)
        self.end_headers()


class FaultyLink(BaseRequestHandler):
    """Forwards to tokyo's peer port, and flips one bit in the word `bitflip0`."""

    def handle(self) -> None:
        with suppress(OSError), socket.create_connection(("127.0.0.3", 7000)) as node:
            Thread(target=self.forward, args=(node, self.request), daemon=True).start()
            self.forward(self.request, node)

    @staticmethod
    def forward(source: socket.socket, destination: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(65_536):
                destination.sendall(data.replace(b"bitflip0", b"bitflip1"))
            destination.shutdown(socket.SHUT_WR)
