"""A webhook on loopback that records its reviews, and answers as it is told."""

import base64
import http.server
import json
import ssl
import threading

from harness import wait_for
from server import REGISTRATION, USER, rules

PHASES = ["mutating", "validating"]


class Webhook(http.server.ThreadingHTTPServer):
    def __init__(self, server):
        super().__init__(("127.0.0.1", 0), Handler)
        self.api = server
        self.called = set()
        # By the webhook's name: the reviews of the user's requests, and fields of the next responses.
        self.reviews = {}
        self.responses = {}

        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(server.directory / "admin.crt", server.directory / "admin.key")
        self.socket = tls.wrap_socket(self.socket, server_side=True)
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def register(self, phase, name, **settings):
        """Returns once the server calls it for a ConfigMap whose label `case` is its name."""
        authority = base64.b64encode((self.api.directory / "ca.crt").read_bytes()).decode()
        webhook = {
            "name": f"{name}.example.com",
            "clientConfig": {"url": f"https://127.0.0.1:{self.server_port}/{name}", "caBundle": authority},
            "rules": rules("*"),
            "sideEffects": "None",
            "timeoutSeconds": 30,
            "admissionReviewVersions": ["v1"],
        }
        self.api.create(f"{REGISTRATION}/{phase}webhookconfigurations", name, webhooks=[webhook | settings])
        wait_for(f"the webhook {name}", lambda: self.api.try_config_map(name) and name in self.called)


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_POST(self):
        name = self.path[1:].partition("?")[0]
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.called.add(name)
        if review["request"]["userInfo"].get("username") == USER:
            # A write that starts from an outdated cache is reviewed again. The last review counts.
            self.server.reviews[name] = review

        response = {"uid": review["request"]["uid"], "allowed": True} | self.server.responses.get(name, {})
        envelope = response.pop("envelope", {})
        answer = {"apiVersion": review["apiVersion"], "kind": review["kind"], "response": response} | envelope
        body = json.dumps(answer).encode()

        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass
