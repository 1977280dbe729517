"""The admission webhook of Widgets, which runs in a pod. It allows sizes up to 10."""

import http.server
import json
import signal
import ssl
import sys


class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        request = review.pop("request")

        size = request["object"]["spec"]["size"]
        review["response"] = {"uid": request["uid"], "allowed": size <= 10}
        if size > 10:
            review["response"]["status"] = {"message": f"a size of {size} is too large"}
        body = json.dumps(review).encode()

        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)


# The first process of a container has no default action for it.
signal.signal(signal.SIGTERM, lambda *_: sys.exit())

tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain("/tls/tls.crt", "/tls/tls.key")
server = http.server.ThreadingHTTPServer(("", 8443), Handler)
server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
server.serve_forever()
