"""Moves a real, upgraded kubeadm cluster to Kontiki under load, grows it, and moves out again.

`cargo xtask suite kubeadm-test` starts it. The stages build on each other, so the first failure ends the run.
"""

import argparse
import os
import signal
import sys
import tempfile
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent.parent / "harness"))
import afterwards
import kubeadm
import large
import move_in
import move_out
import next_release
import refusals
import shop
import tally
from harness import print_logs
from machines import Site

STAGES = {
    "kubeadm": kubeadm.create,
    "shop": shop.install,
    "upgrade": next_release.upgrade,
    "refusals": refusals.check,
    "large": large.check,
    "kubelets": move_in.point_kubelets_at_endpoint,
    "move-in": move_in.replace_control_plane,
    "go-back": move_in.go_back,
    "move-in-again": move_in.replace_control_plane,
    "roll-out": afterwards.roll_out,
    "grow": afterwards.grow,
    "agent": afterwards.become_agent,
    "move-out": move_out.serve_export,
}
# Their ends are printed after a failure.
LOGS = ["kubelet", "import", "kontiki", "kube-apiserver"]


def main():
    parser = argparse.ArgumentParser(prog="cargo xtask suite kubeadm-test", description=__doc__.split(".")[0])
    parser.add_argument("program", type=Path, help="test this build of kontiki")
    parser.add_argument("--large", action="store_true", help="also run the stage `large`, which needs a release build")
    parser.add_argument("--keep", type=Path, metavar="DIR", help="keep the machines in DIR, or use those there")
    parser.add_argument("--stage", choices=STAGES, action="append", help="run only this stage; repeatable")
    parser.add_argument("--remove", action="store_true", help="only remove the machines of --keep")
    options = parser.parse_args()
    if options.remove and not options.keep:
        parser.error("--remove needs --keep")

    os.umask(0o022)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    scratch = options.keep or tempfile.mkdtemp(prefix="kontiki-kubeadm-", dir="/var/tmp")
    site = Site(Path(scratch).resolve())
    if options.keep and site.scratch.exists() and not site.is_booted():
        parser.error(f"{options.keep} exists, and holds no machines")
    if options.remove:
        return site.remove()

    usual = [name for name in STAGES if name != "large" or options.large]
    try:
        if not site.is_booted():
            site.boot(keep=bool(options.keep))
        run(site, options.program.resolve(), options.stage or usual)
    except Exception:
        for machine in site.machines:
            print(f"=== {machine.name}")
            print_logs(log for name in LOGS for log in machine.home.glob(f"{name}.log"))
        raise
    finally:
        if not options.keep:
            site.remove()


def run(site, program, stages):
    for machine in site.machines:
        machine.install("kontiki", program)

    for name in stages:
        print(f"{name}: {STAGES[name].__doc__.splitlines()[0]}", flush=True)
        start = time.monotonic()
        STAGES[name](site)
        print(f"{name}: passed in {time.monotonic() - start:.0f} s", flush=True)
        tally.add(1, "stages pass")


if __name__ == "__main__":
    main()
