"""Measures Kontiki against etcd and Kubernetes, and writes the tables and the chart into the documentation.

`cargo xtask figures` provides the programs. The raw results are saved, so that `--reuse` can write them again.
"""

import argparse
import json
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import chart
import documents
import tables
import upstream

STORE_LOADS = "put:1 put:64 put:1000 txn:64 get:64 range-1k:1 watch-latency:1 watch-latency:100 watch-fan-out"
TIMES = "--duration=2s --warm-up=500ms --pairs=3"
# Arguments of `kontiki bench`, by the name of their results.
AGAINST_ETCD = {
    "store": f"{STORE_LOADS} {TIMES}",
    "others": f"lease-keep-alive:1 watch-slow:100 range-100k:1 {TIMES}",
    "follower": f"put:1 --follower {TIMES}",
    "paced": f"watch-latency:100 --rate=200 {TIMES}",
    "distance": "put:3 get:3 put:300 get:300 --round-trip=100ms --duration=3s --pairs=3",
    "failover": "leader-kill leader-term leader-stop --trials=5",
    "memory": "fill restart --keys=200000 --pairs=3",
}
AGAINST_KUBERNETES = {
    "api": "api idle create patch get --pairs=3",
    "rollout": "scale deployments --pairs=2",
}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="cargo xtask figures", description=__doc__)
    parser.add_argument("--program", type=Path, required=True, help="a release build of Kontiki")
    parser.add_argument("--etcd", type=Path, required=True)
    parser.add_argument("--kubernetes", type=Path, required=True, help="the directory of kube-apiserver")
    parser.add_argument("--results", type=Path, required=True, help="the directory for the raw results")
    parser.add_argument("--reuse", action="store_true", help="measure only what has no saved results")
    return parser.parse_args()


def bench(program: Path, arguments: str, *peer: str) -> str:
    """Returns the results as JSON."""
    print(f"==> kontiki bench {arguments}", flush=True)
    command = [str(program), "bench", *arguments.split(), "--output=json", *peer]

    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            results, _ = process.communicate()
        finally:
            # Unlike SIGKILL, this lets it stop its own cluster.
            process.terminate()
            process.wait()

    if process.returncode != 0:
        sys.exit(f"kontiki bench {arguments} has failed; --reuse goes on from here")
    if not json.loads(results)["optimised"]:
        sys.exit(f"{program} is not a release build")
    return results


def measure(name: str, options: argparse.Namespace) -> str:
    if name in AGAINST_ETCD:
        return bench(options.program, AGAINST_ETCD[name], f"--etcd-bin={options.etcd}")

    # A new one each time, because Kontiki's cluster is new too.
    with upstream.control_plane(options.kubernetes, options.etcd) as peer:
        pids = ",".join(map(str, peer.pids))
        return bench(options.program, AGAINST_KUBERNETES[name], f"--vs={peer.kubeconfig}", f"--vs-pids={pids}")


def main() -> None:
    options = parse_arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    options.results.mkdir(parents=True, exist_ok=True)

    files = {name: options.results / f"{name}.json" for name in [*AGAINST_ETCD, *AGAINST_KUBERNETES]}
    if not options.reuse:
        for file in files.values():
            file.unlink(missing_ok=True)

    for name, file in files.items():
        if not file.exists():
            file.write_text(measure(name, options))

    results: dict[str, Any] = {name: json.loads(file.read_text()) for name, file in files.items()}
    headlines = tables.headlines(results)

    documents.replace("docs/reference/benchmarks.md", tables.reference(results))
    documents.replace("README.md", {"headlines": tables.summary(headlines)})
    documents.write("docs/reference/benchmarks.svg", chart.draw(headlines))


if __name__ == "__main__":
    main()
