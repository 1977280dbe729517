"""Sends the same requests to a built-in part and to the program that it replaces, and compares the answers."""

import http.client
import json
import re
import socket
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit

from add_ons import COREDNS
from cluster import AddOn, apply, expect, field
from harness import kubectl
from machine import ADDRESS
from sources import ours

BACKEND_PORT, NGINX_PORT = 18080, 18081
# docs/reference/network.md lists them.
DELIBERATE = r"^dns-version|^(names.svc|svc|pod).cluster.local TXT|\d.names.pod.cluster.local SRV"


def assert_same(answers):
    """`answers` are those of Kontiki and of the original, by request."""
    differences = [f"{request}\n  Kontiki:  {a}\n  original: {b}" for request, (a, b) in answers.items() if a != b]
    assert not differences, f"{len(differences)} of {len(answers)} answers differ\n" + "\n".join(differences)
    print(f"{len(answers)} answers agree")


class LikeCoreDns(AddOn):
    """The code of each answer, and its records without their order and lifetime."""

    def images(self):
        return [COREDNS]

    def install(self, _):
        apply(ours("names"))

    def work(self, *_):
        kubectl("rollout", "status", "--namespace=names", "statefulset/web", "--timeout=240s")
        kubectl("wait", "--namespace=names", "--for=condition=Ready", "pod/coredns", "--timeout=240s")
        servers = ["10.96.0.10", field("pod/coredns", ".status.podIP", "--namespace=names")]
        pod, service = (
            field(name, path, "--namespace=names")
            for name, path in [("pod/web-0", ".status.podIP"), ("service/plain", ".spec.clusterIP")]
        )

        services = ["plain", "headless", "empty", "alias", "dangling", "absent", "PLAIN"]
        prefixes = ["", "web-0.", "web-9.", "_http._tcp.", "_http._udp.", "_none._tcp.", "a.b.c."]
        names = [f"{prefix}{name}.names.svc" for name in services for prefix in prefixes]
        names += [
            "names.svc",
            "absent.svc",
            "svc",
            "pod",
            "dns-version",
            "other",
            f"{pod.replace('.', '-')}.names.pod",
            "x.names.pod",
        ]
        questions = [f"{name}.cluster.local {kind}" for name in names for kind in ["A", "AAAA", "SRV", "TXT", "CNAME"]]
        questions += [
            f"-x {service}",
            "cluster.local A",
            "+tcp headless.names.svc.cluster.local A",
        ]

        questions = [question for question in questions if not re.search(DELIBERATE, question)]

        def ask(server):
            batch = "".join(f"{question} @{server} +noall +comments +answer\n" for question in questions)
            replies = kubectl(
                "exec", "--stdin", "--namespace=names", "web-0", "--", "dig", "-f", "-", input=batch
            ).split("->>HEADER<<-")[1:]
            assert len(replies) == len(questions), replies
            record = r"(?m)^(\S+)\s+\d+\s+in\s+(\w+)\s+(.*)"
            return [(re.search(r"status: (\w+)", it)[1], sorted(re.findall(record, it.lower()))) for it in replies]

        assert_same(dict(zip(questions, zip(*map(ask, servers), strict=True), strict=True)))


class Echo(BaseHTTPRequestHandler):
    """Answers with the request. The path /status/N chooses the status."""

    protocol_version = "HTTP/1.1"

    def answer(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        # hyper can keep a spelling, but cannot choose one.
        headers = sorted(
            f"{name}: {value}".replace("X-Real-Ip", "X-Real-IP")
            for name, value in self.headers.items()
            if name.lower() not in ("x-request-id", "connection")
        )
        seen = json.dumps([self.command, self.path, headers, len(body)]).encode()
        status = int(self.path.removeprefix("/status/")) if self.path.startswith("/status/") else 200

        self.send_response_only(status)
        for name, value in [
            ("X-Reply-ID", "1"),
            ("Set-Cookie", "a=1"),
            ("Set-Cookie", "b=2"),
            ("Keep-Alive", "timeout=9"),
        ]:
            self.send_header(name, value)
        if status not in (204, 304):
            self.send_header("Content-Length", str(len(seen)))
        self.end_headers()
        if status not in (204, 304) and self.command != "HEAD":
            self.wfile.write(seen)

    do_GET = do_HEAD = do_POST = do_PUT = do_DELETE = do_PATCH = do_OPTIONS = do_PROPFIND = answer

    def log_message(self, *_):
        pass


class LikeNginx(AddOn):
    """What the backend gets, and what the client gets back. nginx has ingress-nginx's settings for headers."""

    def install(self, _):
        http.client._MAXHEADERS = 1000
        threading.Thread(target=ThreadingHTTPServer((ADDRESS, BACKEND_PORT), Echo).serve_forever, daemon=True).start()
        apply(ours("nginx"))

    def work(self, cluster, _):
        ports = [urlsplit(cluster.ready["ingress"]["http"]).port or 80, NGINX_PORT]
        for port in ports:
            expect(["curl", "--header", "Host: echo.test", f"127.0.0.1:{port}"], "GET")

        lines = [f"{method} /a" for method in ["GET", "HEAD", "POST", "PUT", "DELETE", "PATCH", "OPTIONS", "PROPFIND"]]
        lines += [
            f"GET {path}"
            for path in [
                "/a?b=c&d",
                "/a%20b",
                "/a%2Fb",
                "/a?",
                "/a;b",
                "/a?x=[1]|{2}",
                "/" + "a" * 7000,
                "http://echo.test/a",
            ]
        ]
        lines += [f"GET /status/{status}" for status in [201, 204, 302, 304, 404, 418, 500, 503]]
        requests = [f"{line} HTTP/1.1\r\nHost: echo.test\r\n\r\n" for line in lines]

        headers = [
            "SOAPAction: a",
            "Cookie: a=1; b=2",
            "X-A: 1\r\nX-A: 2",
            "X-Empty:",
            "Proxy: http://proxy.invalid",
            "X-Scheme: https",
        ]
        headers += [
            "X-Forwarded-For: 10.0.0.1",
            "X-Forwarded-Port: 1",
            "X-Real-IP: 10.0.0.1",
            "Keep-Alive: timeout=5",
            "TE: gzip",
            "Range: bytes=0-",
        ]
        headers += [
            "X-Long: " + "a" * 8000,
            "\r\n".join(f"X-{index}: a" for index in range(300)),
            "Content-Length: 0",
            "Accept-Encoding: gzip",
        ]
        requests += [f"GET / HTTP/1.1\r\nHost: echo.test\r\n{header}\r\n\r\n" for header in headers]
        requests += [
            f"POST / HTTP/1.1\r\nHost: echo.test\r\nContent-Length: {size}\r\n\r\n{'a' * size}"
            for size in [1, 1_000_000]
        ]
        requests += ["GET / HTTP/1.0\r\nHost: echo.test\r\n\r\n", "GET / HTTP/1.1\r\nHost: ECHO.test\r\n\r\n"]

        assert_same({repr(request[:80]): [exchange(port, request) for port in ports] for request in requests})


def exchange(port, request):
    with socket.create_connection(("127.0.0.1", port), timeout=30) as connection:
        connection.sendall(request.encode())
        response = http.client.HTTPResponse(connection, method=request.split()[0])
        response.begin()
        headers = [header for header in response.getheaders() if header[0] not in ("Server", "Date", "Connection")]
        return response.status, sorted(headers), response.read().decode()
