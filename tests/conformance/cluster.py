"""Three servers and two nodes on simulated machines that have no way out.

A machine has its own network, host name, processes and state directories, so Kontiki runs with its default flags. The
exception is `--cgroup-parent`, since the nodes share a kernel. Call `start` in a script that the harness's `isolated`
has started: everything ends with that script.
"""

import os
import re
import shlex
import shutil
import subprocess
import sys
import time
from pathlib import Path

import services
from harness import shell
from isolation import Machine, bridge

NETWORK = "198.51.100"
GATEWAY = f"{NETWORK}.1"
SERVERS = {f"server-{number}": f"{NETWORK}.1{number}" for number in [1, 2, 3]}
NODES = {f"node-{number}": f"{NETWORK}.2{number}" for number in [1, 2]}
# All machines see it, although their /tmp and /var/lib are their own.
SHARED = Path("/run/conformance")
KONTIKI = SHARED / "kontiki"
# Specs look for the agent's process by this name.
KUBELET = SHARED / "kubelet"
KUBECONFIG = SHARED / "disks/server-1/kontiki/server/admin.kubeconfig"
START_TIMEOUT_S = 180
BRIDGE = "lan"
PROTECT_ROOT = """
for directory in /tmp /var/log /run/kontiki /run/cdi; do mount -t tmpfs tmpfs $directory; done
mount -o remount,bind,ro /
"""


def start(kontiki: Path, tools: Path, scratch: Path, logs: Path, cgroup: str) -> None:
    """`tools` has the directories `bin` and `registry`. They and `scratch` appear below SHARED."""
    shell(f"""
        mount -t tmpfs tmpfs /run
        mkdir -p {SHARED}/tools {SHARED}/disks /run/kontiki /run/cdi
        mount --bind {shlex.quote(str(tools))} {SHARED}/tools
        mount --bind {shlex.quote(str(scratch))} {SHARED}/disks
    """)
    shell(bridge(BRIDGE, GATEWAY))
    shutil.copy(kontiki, KONTIKI)
    KUBELET.symlink_to(KONTIKI)
    # With systemd-resolved, it links to a file in the /run that has just been covered.
    resolver = Path("/etc/resolv.conf").resolve()
    if not resolver.exists() and resolver.is_relative_to("/run"):
        resolver.parent.mkdir(parents=True, exist_ok=True)
        resolver.touch()
    # Without a cache, kubectl knows the short names of kinds that a spec has just defined.
    os.environ.update(
        KUBECONFIG=str(KUBECONFIG), KUBECACHEDIR=os.devnull, PATH=f"{SHARED}/tools/bin:{os.environ['PATH']}"
    )

    # Each run starts its logs anew.
    for name in SERVERS | NODES:
        (logs / f"{name}.log").unlink(missing_ok=True)

    for name, address in SERVERS.items():
        start_server(name, address, logs)
    for name, address in NODES.items():
        start_node(name, address, logs, cgroup)
    wait_for("the nodes", "kubectl", "wait", "--for=condition=Ready", *(f"node/{name}" for name in NODES))


def start_server(name: str, address: str, logs: Path) -> None:
    disk = SHARED / "disks" / name
    # Three logs on one disk would measure that disk.
    shell(f"mkdir {disk}; mount -t tmpfs tmpfs {disk}")
    server = boot(name, address, f"mount --bind {disk} /var/lib")

    flags = joining("server") if KUBECONFIG.exists() else ""
    server.start("kontiki", f"exec {KONTIKI} server {flags}", logs / f"{name}.log")
    wait_for(name, "kubectl", "get", "--raw=/readyz", f"--server=https://{address}:6443", f"--kubeconfig={KUBECONFIG}")


def start_node(name: str, address: str, logs: Path, cgroup: str) -> None:
    # A disk of its own keeps the node's evictions independent of how full this machine is. Specs write to host paths.
    setup = f"""
        truncate --size=40G image
        mkfs.ext4 -q -O ^has_journal image
        mount -o loop image /var/lib
        echo nameserver {address} > resolv.conf
        mount --bind resolv.conf /etc/resolv.conf
    """
    node = boot(name, address, setup)

    # The node's own /tmp may hide the script.
    serve = node.in_network(sys.executable, "-B", services.__file__, SHARED / "tools/registry", address)
    with (logs / f"{name}-services.log").open("w") as log:
        subprocess.Popen(serve, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    flags = f"{joining('agent')} --cgroup-parent={cgroup}-{name}"
    node.start("kontiki", f"exec {KUBELET} node-agent {flags}", logs / f"{name}.log")


def boot(name: str, address: str, setup: str) -> Machine:
    machine = Machine(name, address, SHARED / "disks" / name, {"PATH": os.environ["PATH"]})
    # Nobody holds on to the machine. It ends with the script's PID namespace all the same.
    machine.boot(setup + PROTECT_ROOT, keep=True)
    machine.connect(BRIDGE, GATEWAY)
    return machine


def joining(role: str) -> str:
    command = subprocess.check_output([KONTIKI, "token", "create", f"--role={role}"], text=True)
    return re.search(r"--join \S+ --token \S+", command)[0]


def wait_for(what: str, *command: str) -> None:
    deadline = time.monotonic() + START_TIMEOUT_S
    while (result := subprocess.run(command, capture_output=True, text=True, check=False)).returncode != 0:
        if time.monotonic() > deadline:
            sys.exit(f"gave up waiting for {what}: {result.stderr}")
        time.sleep(0.5)
