"""Churns pods and custom resources on a cluster under faults, and fails if its use of any resource grows.

`cargo xtask soak` starts it in new network and mount namespaces.
"""

import argparse
import itertools
import shutil
import signal
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import churn
import trend
import usage
from cluster import VETERAN_SERVER, Cluster, Failure
from faults import FAULTS

# The rest of a minute is for the last cycle to end, and for the measurement.
CHURN_S = 45
# The store reaches its working size only after two compactions, five minutes apart.
MINUTES_MIN = 30


def main() -> None:
    parser = argparse.ArgumentParser(prog="cargo xtask soak", description=__doc__.splitlines()[0])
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
        except (Failure, KeyboardInterrupt) as failure:
            sys.exit(f"{str(failure) or 'interrupted'}\nthe logs are in {options.out}")
        finally:
            for log in [*Path(scratch).glob("dev.log"), *Path(scratch).glob("data/logs/*")]:
                shutil.copy(log, options.out)
    print(trend.table(samples))
    if grown := trend.grown(samples):
        sys.exit(f"these grow: {', '.join(grown)}\nthe measurements are in {options.out}/samples.csv")
    print("nothing grows")


def soak(cluster: Cluster, minutes: int, csv: Path) -> list[trend.Sample]:
    samples, cycles = [], itertools.count(1)
    churn.start_residents(cluster)
    for minute, fault in zip(range(1, minutes + 1), itertools.cycle(FAULTS)):
        start, stop = time.monotonic(), threading.Event()
        with ThreadPoolExecutor() as pool:
            churning = pool.submit(churn.run, cluster, cycles, stop)
            try:
                time.sleep(2 + minute % 5)
                fault(cluster)
                cluster.await_health()
                # So the veteran has the controllers in every measurement.
                cluster.move_leader(VETERAN_SERVER)
                time.sleep(max(0, start + CHURN_S - time.monotonic()))
            except BaseException:
                cluster.give_up()
                raise
            finally:
                stop.set()
        done = churning.result()
        cluster.move_leader(VETERAN_SERVER)
        time.sleep(max(5, start + 60 - time.monotonic()))
        samples.append(usage.measure(cluster))
        csv.write_text(trend.csv(samples))
        print(f"minute {minute}: {fault.__name__.replace('_', ' ')}, {done} cycles", flush=True)
    churn.check_residents(cluster)
    return samples


if __name__ == "__main__":
    main()
