"""The time and memory that the import of a large cluster takes. The limits are those of a release build."""

import re
import sys
import time

import kubeadm
from shop import HERE

OBJECTS = 100_000
TIME_MAX_S = 120
# The trial of the controllers holds all objects in memory.
MEMORY_MAX_BYTES = 1_600_000_000
# Runs its arguments, and prints their peak memory in KiB as its last line.
MEASURE = """
import resource, subprocess, sys
subprocess.run(sys.argv[1:], stderr=subprocess.STDOUT, check=True)
print(resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss)
"""


def check(site):
    """An import of 100,000 objects takes under two minutes and 1.6 GB, and shows its progress."""
    first = site.first
    snapshot = save_large_snapshot(site)

    start = time.monotonic()
    # The copies of a pod are too many for its ReplicaSet, as the import's trial finds.
    command = f"kontiki import {snapshot} --data-dir large/server --config large/config.yaml --yes --accept restarts"
    output = first.run(f"'{sys.executable}' -c '{MEASURE}' {command}")
    time_s = time.monotonic() - start
    memory_bytes = int(output.split()[-1]) * 1024
    print(f"  {snapshot.stat().st_size / 1e6:.0f} MB in {time_s:.0f} s, with {memory_bytes / 1e6:.0f} MB of memory")

    first.run("kontiki backup save large/backup --data-dir large/server")
    counts = first.run(f"kontiki backup verify large/backup; rm -r large {snapshot}")
    widgets = [line for line in counts.splitlines() if "widgets" in line]
    assert str(OBJECTS // 4 + 1) in "".join(widgets).replace(",", ""), f"Widgets are missing:\n{counts}"

    assert re.search(r"\d+ of \d+", output), f"no progress:\n{output}"
    assert time_s < TIME_MAX_S, "it took too long"
    assert memory_bytes < MEMORY_MAX_BYTES, "it took too much memory"


def save_large_snapshot(site):
    """The copies go to another etcd: the cluster would try to run them."""
    client = site.client
    kubeadm.save_snapshot(site.first, client.home / "small.db")
    client.run("etcdutl snapshot restore small.db --data-dir large.etcd")

    client.start("etcd", "exec etcd --data-dir large.etcd --unsafe-no-fsync")
    client.eventually("etcdctl endpoint health")
    client.run(f"'{sys.executable}' '{HERE}/multiply.py' {OBJECTS}; etcdctl snapshot save large.db")
    client.stop("etcd")

    client.run("rm -r large.etcd")
    return client.home / "large.db"
