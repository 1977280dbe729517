"""Churns pods and custom resources on a cluster under faults, and fails if its use of any resource grows.

`cargo xtask suite soak` starts it in new network and mount namespaces.
"""

import argparse
import itertools
import shutil
import signal
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent.parent / "harness"))
import churn
import trend
import usage
from cluster import VETERAN_AGENT, VETERAN_SERVER, Cluster, Failure
from faults import FAULTS

# Three times the warm-up. The store reaches its working size after two compactions, five minutes apart, and an agent
# remembers its Events for up to eleven minutes.
MINUTES_MIN = 36


def main() -> None:
    parser = argparse.ArgumentParser(prog="cargo xtask suite soak", description=__doc__.splitlines()[0])
    parser.add_argument("--minutes", type=int, default=MINUTES_MIN, help="each has one fault and one measurement")
    parser.add_argument("--program", type=Path, required=True, help="test this build of kontiki")
    parser.add_argument("--out", type=Path, required=True, help="the directory for measurements and logs")
    options = parser.parse_args()
    if options.minutes < 3:
        parser.error("--minutes must be at least 3")
    if not options.program.is_file():
        parser.error(f"--program: {options.program} is not a file")
    if options.minutes < MINUTES_MIN:
        print(f"warning: in less than {MINUTES_MIN} minutes, the warm-up counts as growth", file=sys.stderr)
    options.out.mkdir(parents=True, exist_ok=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory(prefix="kontiki-soak-", dir="/var/tmp") as scratch:
        try:
            with Cluster(options.program.resolve(), Path(scratch)) as cluster:
                samples = soak(cluster, options.minutes, options.out / "samples.csv")
        except (Failure, ChildProcessError, TimeoutError, KeyboardInterrupt) as failure:
            sys.exit(f"{str(failure) or 'interrupted'}\nthe logs are in {options.out}")
        finally:
            for log in [*Path(scratch).glob("dev.log"), *Path(scratch).glob("data/logs/*")]:
                shutil.copy(log, options.out)
    print(trend.table(samples))
    if grown := trend.grown(samples):
        sys.exit(f"these grow: {', '.join(grown)}\nthe measurements are in {options.out}/samples.csv")
    print("nothing grows")


def soak(cluster: Cluster, minutes: int, csv: Path) -> list[trend.Sample]:
    samples, connections = [], []
    churn.keep_no_deleted_volumes(cluster)
    churn.start_residents(cluster)
    for minute, fault in zip(range(1, minutes + 1), itertools.cycle(FAULTS)):
        start = time.monotonic()
        with ThreadPoolExecutor() as pool:
            churning = pool.submit(churn.run, cluster, minute)
            try:
                time.sleep(2 + minute % 5)
                fault(cluster)
                cluster.await_health()
                # So the veteran has the controllers in every measurement.
                cluster.move_leader(VETERAN_SERVER)
            except BaseException:
                cluster.give_up()
                raise
        churning.result()
        churned_s = time.monotonic() - start
        cluster.move_leader(VETERAN_SERVER)
        time.sleep(max(5, start + 60 - time.monotonic()))
        samples.append(usage.measure(cluster))
        connections.append(usage.agent_connections(cluster))
        csv.write_text(trend.csv(samples))
        print(f"minute {minute}: {fault.__name__.replace('_', ' ')}, busy for {churned_s:.0f} s", flush=True)
    churn.check_residents(cluster)
    await_idle_connections(cluster, min(connections[: minutes // 3]))
    return samples


def await_idle_connections(cluster: Cluster, before: int) -> None:
    """Those that a burst has left idle would hide a leak, until the servers close them."""
    limit, _ = trend.ALLOWANCE["descriptors"]
    what = f"the connections of {VETERAN_AGENT} to fall back to about {before}"
    cluster.until(what, lambda: usage.agent_connections(cluster) <= before + limit)
    print(f"{VETERAN_AGENT} has {usage.agent_connections(cluster)} connections, after {before} in the warm-up")


if __name__ == "__main__":
    main()
