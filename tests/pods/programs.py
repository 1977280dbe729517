"""Runs real programs in pods, each from Debian's packages and with a manifest like those of its users.

`cargo xtask suite program-test` starts it. programs.yaml has the manifests.
"""

import argparse
import os
import shutil
import subprocess
import sys
from pathlib import Path
from urllib.request import urlopen

sys.path += [str(Path(__file__).resolve().parent.parent / name) for name in ["harness", "conformance"]]
import debian
import machine
import tally
from generate import IMAGE, NODE
from harness import comes_true, kubectl, succeeds, wait_for
from isolation import isolated

HERE = Path(__file__).resolve().parent
PACKAGES = ["buildah", "crun", "iproute2", "openvpn", "postgresql", "prometheus-node-exporter", "rsyslog", "strace"]
BASE = ["base-files", "bash", "coreutils", "dash", "mount", "systemd", "util-linux"]
# Only PostgreSQL's compiler of queries needs them.
LEFT_OUT = ("libllvm", "libz3", "locales")
TIMEOUT_S = 90


def main():
    parser = argparse.ArgumentParser(prog="cargo xtask suite program-test", description=__doc__.split(".")[0])
    parser.add_argument("--program", type=Path, required=True, help="test this build of kontiki")
    parser.add_argument("--cache", type=Path, required=True, help="keep the image here")
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()

    program, cache = options.program.resolve(), options.cache.resolve()
    os.umask(0o022)
    if options.inside:
        return run_inside(options.inside, program, cache / "image.tar")

    build_image(cache)
    with isolated(__file__, f"--program={program}", f"--cache={cache}", "--inside"):
        return 0


def build_image(cache):
    recipe, stamp = repr([PACKAGES, BASE, LEFT_OUT]), cache / "recipe"
    if stamp.exists() and stamp.read_text() == recipe:
        return

    print("==> building an image from Debian's packages (once per machine)", flush=True)
    shutil.rmtree(cache, ignore_errors=True)
    root = cache / "root"
    packages = {name for name in debian.closure(*PACKAGES, *BASE) if not name.startswith(LEFT_OUT)}
    debian.unpack(packages | {"systemd"}, root)

    # What the packages' scripts would do.
    shutil.copy("/bin/busybox", root / "usr/bin")
    (root / "etc/passwd").write_text("root:x:0:0::/root:/bin/sh\npostgres:x:999:999::/var/lib/postgresql:/bin/sh\n")
    (root / "etc/group").write_text("root:x:0:\npostgres:x:999:\n")
    (postgres,) = root.glob("usr/lib/postgresql/*/bin")

    machine.pack(cache, f"/usr/sbin:/usr/bin:/{postgres.relative_to(root)}")
    shutil.rmtree(root)
    stamp.write_text(recipe)


def run_inside(scratch, program, archive):
    machine.enter(scratch)
    machine.start_kontiki(program, archive, scratch.name)
    wait_for("the node", lambda: succeeds("kubectl", "wait", "--for=condition=Ready", f"node/{NODE}", "--timeout=0"))
    kubectl("apply", "--filename=-", input=(HERE / "programs.yaml").read_text().replace("IMAGE", IMAGE))

    failed = 0
    for check in [postgresql, systemd, buildah, openvpn, strace, node_exporter, log_collector]:
        try:
            check()
            print(f"passed {check.__name__}", flush=True)
            tally.add(1, "programs work")
        except (AssertionError, OSError, subprocess.SubprocessError) as error:
            failed += 1
            print(f"FAILED {check.__name__}: {error}", flush=True)
            app = f"--selector=app={check.__name__.replace('_', '-')}"
            print(output("get", "pods", app), output("logs", app, "--all-containers", "--prefix", "--tail=30"), flush=True)
    return failed


def postgresql():
    """It keeps a row when its pod is replaced, and shuts down cleanly."""
    psql = ["exec", "postgresql-0", "--", "psql", "--host=postgresql", "--tuples-only", "--no-align", "--command"]
    await_output([*psql, "select 'up' || 1"], "up1")
    kubectl(*psql, "create table notes as select 'kept' as note")

    kubectl("delete", "pod/postgresql-0")
    await_output([*psql, "select note || 1 from notes"], "kept1")
    await_output(["logs", "postgresql-0"], "database system was shut down at")


def systemd():
    """It runs a service in a cgroup of its own, restarts it, and shuts down on its stop signal."""
    inside = ["exec", "systemd", "--"]
    await_output([*inside, "systemctl", "show", "--property=SubState", "job"], "SubState=running")
    await_output([*inside, "sh", "-c", "cat /proc/$(systemctl show -P MainPID job)/cgroup"], "/job.service")

    kubectl(*inside, "systemctl", "kill", "--signal=KILL", "job")
    await_output([*inside, "systemctl", "show", "--property=NRestarts", "job"], "NRestarts=1")

    kubectl("delete", "pod/systemd", "--wait=false")
    # The kernel ends an init that halts its namespace with SIGINT.
    await_output(["get", "pod/systemd", "--output=jsonpath={..state.terminated.exitCode}"], "130")


def buildah():
    """It runs a step in a container of its own, and another one in the image that it has built."""
    await_output(["logs", "job/buildah"], "the image has: built\n")


def openvpn():
    await_output(["exec", "vpn-client", "--", "timeout", "5", "busybox", "wget", "-qO-", "10.8.0.1"], "through the tunnel")


def strace():
    await_output(["logs", "talker"], "talking")
    debug = ["debug", "talker", f"--image={IMAGE}", "--target=main", "--profile=general", "--container=tracer"]
    kubectl(*debug, "--", "strace", "--attach=1", "--trace=write")
    await_output(["logs", "talker", "--container=tracer"], 'write(1, "talking\\n"')


def node_exporter():
    """It reports the node, and not its container."""
    kubectl("rollout", "status", "daemonset/node-exporter", f"--timeout={TIMEOUT_S}s")
    with urlopen(f"http://{machine.ADDRESS}:9100/metrics") as response:
        page = response.read().decode()

    for expected in [f'nodename="{NODE}"', 'node_network_receive_bytes_total{device="wall"}', 'mountpoint="/var/log"', "node_memory_MemTotal"]:
        assert expected in page, f"{expected} is not among the metrics"


def log_collector():
    await_output(["exec", "daemonset/log-collector", "--", "cat", "/collected/all"], "stdout F talking")


def output(*arguments):
    command = ["kubectl", *arguments]
    return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False).stdout


def await_output(arguments, expected):
    is_there = comes_true(lambda: expected in output(*arguments), TIMEOUT_S)
    assert is_there, f"kubectl {' '.join(arguments)} lacks {expected!r}: {output(*arguments)}"


if __name__ == "__main__":
    sys.exit(main())
