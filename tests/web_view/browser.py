"""Debian's Chromium and kubectl, for the test of the web view and for its screenshot."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

from playwright.sync_api import Browser, Page, expect, sync_playwright

TIMEOUT_MS = 60_000


@contextmanager
def chromium() -> Iterator[Browser]:
    expect.set_options(timeout=TIMEOUT_MS)
    with sync_playwright() as playwright:
        # No name resolves, so that neither a page nor the browser itself leaves loopback.
        flags = ["--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "--no-proxy-server"]
        yield playwright.chromium.launch(executable_path="/usr/bin/chromium", args=flags)


@contextmanager
def watched_page(browser: Browser) -> Iterator[Page]:
    """Fails at its end if a script has failed, opened a dialog or met the Content-Security-Policy."""
    page, complaints = browser.new_page(), []
    page.set_default_timeout(TIMEOUT_MS)
    page.on("dialog", lambda dialog: complaints.append(dialog.message))
    page.on("pageerror", lambda error: complaints.append(error.message))
    page.on("console", lambda line: "Content Security Policy" in line.text and complaints.append(line.text))
    yield page
    assert not complaints, complaints


@contextmanager
def view_of(kontiki: str, kubeconfig: str) -> Iterator[str]:
    """Yields the link that `kontiki ui` prints."""
    command = [kontiki, "ui", "--port=0", f"--kubeconfig={kubeconfig}"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as view:
        try:
            yield view.stdout.readline().split()[-1]
        finally:
            view.terminate()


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
