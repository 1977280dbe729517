"""What a node needs from outside: a registry on its loopback, and a resolver that knows no name.

Usage: services.py REGISTRY ADDRESS, in the node's network namespace.
"""

import http.server
import socketserver
import struct
import sys
import threading
from pathlib import Path

# Specs start a registry of their own on port 5000.
REGISTRY_PORT = 5080
DNS_HEADER = struct.Struct("!6H")
# A response, with recursion desired and available, and the code NXDOMAIN.
NXDOMAIN = 0x8183


class Registry(http.server.BaseHTTPRequestHandler):
    """Serves what `images.Registry` has written, below any repository prefix."""

    protocol_version = "HTTP/1.1"

    def do_GET(self):
        root = Path(sys.argv[1])
        *_, name, kind, reference = ["", "", *self.path.split("/")]
        tag = root / "tags" / name / reference
        digest = tag.read_text() if kind == "manifests" and tag.is_file() else reference
        blob = root / "blobs" / digest
        if not blob.is_file():
            self.send_error(404)
            return
        self.send_response(200)
        self.send_header("Content-Length", str(blob.stat().st_size))
        self.send_header("Docker-Content-Digest", digest)
        if kind == "manifests":
            self.send_header("Content-Type", "application/vnd.oci.image.manifest.v1+json")
        self.end_headers()
        self.wfile.write(blob.read_bytes())


def deny(query: bytes) -> bytes:
    # The question is a name that ends with an empty label, a type and a class.
    question = query[DNS_HEADER.size : query.index(0, DNS_HEADER.size) + 5]
    return DNS_HEADER.pack(DNS_HEADER.unpack_from(query)[0], NXDOMAIN, 1, 0, 0, 0) + question


class UdpResolver(socketserver.DatagramRequestHandler):
    def handle(self):
        self.wfile.write(deny(self.packet))


class TcpResolver(socketserver.StreamRequestHandler):
    def handle(self):
        while prefix := self.rfile.read(2):
            response = deny(self.rfile.read(*struct.unpack("!H", prefix)))
            self.wfile.write(struct.pack("!H", len(response)) + response)


if __name__ == "__main__":
    resolver = (sys.argv[2], 53)
    threading.Thread(target=socketserver.UDPServer(resolver, UdpResolver).serve_forever).start()
    threading.Thread(target=socketserver.ThreadingTCPServer(resolver, TcpResolver).serve_forever).start()
    http.server.ThreadingHTTPServer(("127.0.0.1", REGISTRY_PORT), Registry).serve_forever()
