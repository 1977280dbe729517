"""Measures how soon each page of the web view is painted, and how soon it shows a change.

`cargo xtask speed view` starts it in a new network namespace, with the program.
"""

import itertools
import json
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import urljoin

sys.path.append(str(Path(__file__).resolve().parent.parent / "harness"))
from browser import TIMEOUT_MS, chromium
from harness import development_cluster
from playwright.sync_api import Page, expect

PAGES = {"Cluster": "/", "Workloads": "/workloads", "Kinds": "/kinds?kind=v1%2Fpods", "History": "/history"}
REPLICAS = 100
SAMPLES = 20
# Changes that follow each other closely share an update, and a user's do not.
PAUSE_S = 0.5
# No scheduler takes these pods, so that they need no nodes.
POD = {"schedulerName": "none", "containers": [{"name": "main", "image": "busybox"}]}
FIRST_PAINT = """() => new Promise((done) => new PerformanceObserver((list) => {
    for (const paint of list.getEntriesByName("first-contentful-paint")) done(paint.startTime);
}).observe({type: "paint", buffered: true}))"""
# It takes the time at the start of the frame that has the text.
AWAIT_TEXT = """(text) => {
    const main = document.querySelector("main");
    window.shown = new Promise((done) => new MutationObserver((_, observer) => {
        if (!main.textContent.includes(text)) return;
        observer.disconnect();
        requestAnimationFrame(() => done(Date.now()));
    }).observe(main, {subtree: true, childList: true, characterData: true}));
}"""


class Api:
    def __init__(self, address: str) -> None:
        self.connection = HTTPConnection(address)
        self.pods = 0
        self.numbers = itertools.count(1000)

    def create(self, path: str, name: str, spec: dict) -> None:
        body = json.dumps({"metadata": {"name": name}, "spec": spec})
        self.connection.request("POST", path, body, {"Content-Type": "application/json"})
        answer = self.connection.getresponse()
        text = answer.read().decode()
        if answer.status != 201:
            sys.exit(f"POST {path}: {text}")

    def deploy(self) -> None:
        name = f"app-{next(self.numbers)}"
        template = {"metadata": {"labels": {"app": name}}, "spec": POD}
        spec = {"replicas": REPLICAS, "selector": {"matchLabels": {"app": name}}, "template": template}
        self.create("/apis/apps/v1/namespaces/kube-public/deployments", name, spec)
        self.pods += REPLICAS


@contextmanager
def api_of(kubeconfig: str) -> Iterator[Api]:
    """Starting kubectl for a change would take longer than showing it."""
    command = ["kubectl", f"--kubeconfig={kubeconfig}", "proxy", "--port=0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as proxy:
        try:
            yield Api(proxy.stdout.readline().split()[-1])
        finally:
            proxy.terminate()


def first_paint_ms(page: Page, url: str) -> float:
    page.goto(url)
    painted = page.evaluate(FIRST_PAINT)
    expect(page.locator("#connection")).to_have_text("Live")
    expect(page.locator("[aria-busy]")).to_have_count(0)
    return painted


def change_ms(page: Page, section: str, api: Api) -> float:
    """From the request that creates a pod. Its name sorts first, so that it is on the first page of every list."""
    name = f"change-{9999 - next(api.numbers)}"
    api.pods += 1
    page.evaluate(AWAIT_TEXT, f"0 of {api.pods}" if section == "Cluster" else name)
    time.sleep(PAUSE_S)
    sent = time.time()
    api.create("/api/v1/namespaces/default/pods", name, POD)
    return page.evaluate("window.shown") - sent * 1000


def summary(samples: list[float]) -> str:
    return f"{statistics.median(samples):.0f} ms ({max(samples):.0f})"


def main() -> None:
    with (
        development_cluster(sys.argv[1], agents=0) as ready,
        api_of(ready["kubeconfig"]) as api,
        chromium() as browser,
    ):
        page = browser.new_page()
        page.goto(ready["ui"])
        print("| Pods | Page | First paint: median (worst) | A change: median (worst) |\n|---|---|---|---|")
        for pods in [100, 10_000]:
            page.goto(urljoin(ready["ui"], "/"))
            while api.pods < pods:
                api.deploy()
            expect(page.locator("#figures")).to_contain_text(f"0 of {api.pods}", timeout=10 * TIMEOUT_MS)
            for section, path in PAGES.items():
                paints = [first_paint_ms(page, urljoin(ready["ui"], path)) for _ in range(SAMPLES)]
                changes = [change_ms(page, section, api) for _ in range(SAMPLES)]
                print(f"| {pods:,} | {section} | {summary(paints)} | {summary(changes)} |", flush=True)


if __name__ == "__main__":
    main()
