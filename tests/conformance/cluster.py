"""Three servers and two nodes on simulated machines that have no way out.

A machine has its own network, host name, processes and state directories, so Kontiki runs with its default flags. The
exception is `--cgroup-parent`, since the nodes share a kernel. Call `start` in the first process of new network, mount
and PID namespaces: everything ends with that process.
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
from isolation import bridge, cable, interface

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


def start(kontiki: Path, tools: Path, scratch: Path, logs: Path, cgroup: str) -> None:
    """`tools` has the directories `bin` and `registry`. They and `scratch` appear below SHARED."""
    shell(f"""
        mount -t tmpfs tmpfs /run
        mkdir -p {SHARED}/tools {SHARED}/disks /run/kontiki /run/cdi
        mount --bind {shlex.quote(str(tools))} {SHARED}/tools
        mount --bind {shlex.quote(str(scratch))} {SHARED}/disks
    """)
    shell(bridge("lan", GATEWAY))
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

    for name, address in SERVERS.items():
        plug_in(name, address)
        # Three logs on one disk would measure that disk.
        shell(f"mount -t tmpfs tmpfs {SHARED}/disks/{name}")
        flags = joining("server") if KUBECONFIG.exists() else []
        boot(name, logs, f"mount --bind {SHARED}/disks/{name} /var/lib", [KONTIKI, "server", *flags])
        wait_for(
            name, "kubectl", "get", "--raw=/readyz", f"--server=https://{address}:6443", f"--kubeconfig={KUBECONFIG}"
        )
    for name, address in NODES.items():
        plug_in(name, address)
        spawn(
            name,
            logs / f"{name}-services.log",
            sys.executable,
            "-B",
            services.__file__,
            SHARED / "tools/registry",
            address,
        )
        boot(
            name,
            logs,
            node_setup(name, address),
            [KUBELET, "node-agent", *joining("agent"), f"--cgroup-parent={cgroup}-{name}"],
        )
    wait_for("the nodes", "kubectl", "wait", "--for=condition=Ready", *(f"node/{name}" for name in NODES))


def node_setup(name: str, address: str) -> str:
    """A disk of its own keeps the node's evictions independent of how full this machine is. Specs write to host paths."""
    disk = SHARED / "disks" / name
    return f"""
        truncate --size=40G {disk}/image
        mkfs.ext4 -q -O ^has_journal {disk}/image
        mount -o loop {disk}/image /var/lib
        echo nameserver {address} > {disk}/resolv.conf
        mount --bind {disk}/resolv.conf /etc/resolv.conf
    """


def plug_in(name: str, address: str) -> None:
    shell(f"""
        mkdir {SHARED}/disks/{name}
        ip netns add {name}
        {cable("lan", name, name)}
    """)
    subprocess.run(["nsenter", f"--net=/run/netns/{name}", "sh", "-ec", interface(address, GATEWAY)], check=True)


def boot(name: str, logs: Path, setup: str, command: list) -> None:
    # The shell stays, to reap the shims that the agent leaves to the first process.
    script = f"""
        hostname {name}
        {setup}
        for directory in /tmp /var/log /run/kontiki /run/cdi; do mount -t tmpfs tmpfs $directory; done
        mount -o remount,bind,ro /
        mount --make-rshared /
        "$@" &
        wait $!
    """
    isolate = ["unshare", "--mount", "--uts", "--ipc", "--pid", "--fork", "--mount-proc"]
    spawn(name, logs / f"{name}.log", *isolate, "bash", "-ec", script, name, *command)


def spawn(machine: str, log: Path, *command) -> None:
    with log.open("w") as output:
        enter = ["nsenter", f"--net=/run/netns/{machine}"]
        environment = {"PATH": os.environ["PATH"]}
        subprocess.Popen(
            [*enter, *command], stdin=subprocess.DEVNULL, stdout=output, stderr=output, cwd="/", env=environment
        )


def joining(role: str) -> list[str]:
    command = subprocess.check_output([KONTIKI, "token", "create", f"--role={role}"], text=True)
    return re.search(r"--join \S+ --token \S+", command)[0].split()


def wait_for(what: str, *command: str) -> None:
    deadline = time.monotonic() + START_TIMEOUT_S
    while (result := subprocess.run(command, capture_output=True, text=True, check=False)).returncode != 0:
        if time.monotonic() > deadline:
            sys.exit(f"gave up waiting for {what}: {result.stderr}")
        time.sleep(0.5)
