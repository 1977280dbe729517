"""Steady load on the shop from outside the cluster, of which no request may fail."""

import sys
from contextlib import contextmanager

from harness import wait_for
from shop import ENTRY, HERE

# Each path has its right answers. The second one needs DNS, a cluster IP and the volume.
PAGES = {"/": ["first", "second", "third"], "/cgi-bin/ledger": [ENTRY]}
# How many requests show that the load runs, before and after what is tested.
REQUESTS_MIN = 20


@contextmanager
def steady(site, nodes=None, paths=PAGES):
    """Visits the node port of each node during a `with` block."""
    expected = {f"http://{node.address}:30080{path}": PAGES[path] for node in nodes or site.nodes for path in paths}
    log = site.client.home / "visitor.log"
    log.write_text("")

    def await_more_requests():
        goal = len(log.read_text().splitlines()) + REQUESTS_MIN
        wait_for("the visitor's requests", lambda: len(log.read_text().splitlines()) >= goal)

    site.client.start("visitor", f"exec '{sys.executable}' '{HERE}/visitor.py' {' '.join(expected)}")
    try:
        await_more_requests()
        yield
        await_more_requests()
    finally:
        site.client.stop("visitor")

    requests = [line.split(" ", 2) for line in log.read_text().splitlines()]
    failed = [f"{time} {url} {answer!r}" for time, url, answer in requests if answer not in expected[url]]
    assert not failed, "\n".join([f"{len(failed)} of {len(requests)} requests failed:", *failed[:20]])
    print(f"  {len(requests)} requests, none failed")
