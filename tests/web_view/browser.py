"""Debian's Chromium and kubectl, for the test of the web view and for its screenshot."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

from playwright.sync_api import Browser, expect, sync_playwright

TIMEOUT_MS = 60_000


@contextmanager
def chromium() -> Iterator[Browser]:
    expect.set_options(timeout=TIMEOUT_MS)
    with sync_playwright() as playwright:
        # No name resolves, so that neither a page nor the browser itself leaves loopback.
        flags = ["--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "--no-proxy-server"]
        yield playwright.chromium.launch(executable_path="/usr/bin/chromium", args=flags)


class Kubectl:
    def __init__(self, program: str, kubeconfig: str) -> None:
        self.command = [program, f"--kubeconfig={kubeconfig}"]

    def __call__(self, line: str, stdin: str = "") -> str:
        command = [*self.command, *line.split()]
        return subprocess.run(command, input=stdin, stdout=subprocess.PIPE, text=True, check=True).stdout

    def deploy(self, name: str, replicas: int, script: str, cpu: str = "1m") -> None:
        container = {"name": name, "image": "busybox", "imagePullPolicy": "Never", "command": ["sh", "-c", script]}
        container["resources"] = {"requests": {"cpu": cpu}}
        pod = {"containers": [container], "terminationGracePeriodSeconds": 0}
        template = {"metadata": {"labels": {"app": name}}, "spec": pod}
        spec = {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template}
        deployment = {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": spec}
        self("apply --filename=-", json.dumps(deployment))
