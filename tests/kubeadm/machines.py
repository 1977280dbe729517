"""Simulated machines on one link. Each has its own network, host name, processes, /etc, /usr, /var/lib and /run.

A machine is a shell that is the first process of new namespaces. Commands enter them, so the script itself stays
outside, and a later run can use the machines that an earlier one has kept. Only their cgroups are outside too.
"""

import os
import select
import shutil
import signal
import subprocess
from contextlib import suppress
from pathlib import Path

from harness import TIMEOUT_S, comes_true, remove_cgroup, wait_for
from isolation import (
    HIDE_KERNEL_SETTINGS,
    NAMESPACES,
    NEW_MACHINE,
    bridge,
    cable,
    interface,
)

# `client` has the bridge, and is everybody's gateway. It leads nowhere.
ADDRESSES = {
    "client": "192.0.2.1",
    "first": "192.0.2.11",
    "second": "192.0.2.12",
    "third": "192.0.2.13",
    "worker": "192.0.2.21",
}
PATH = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
# The names on a machine, and those on the script's PATH.
PROGRAMS = {
    **{name: name for name in ["kubeadm", "kubelet", "kube-apiserver", "kubectl", "helm"]},
    **{name: name for name in ["containerd", "containerd-shim-runc-v2", "ctr"]},
    **{name: f"{name}.3.5" for name in ["etcd", "etcdctl", "etcdutl"]},
}

# The shell then reaps orphans, until its input ends.
BOOT = f"""
hostname $0

for tree in etc usr; do
  mkdir $tree $tree.work
  mount -t overlay overlay -o lowerdir=/$tree,upperdir=$PWD/$tree,workdir=$PWD/$tree.work /$tree
done
rm -rf /etc/kubernetes /etc/kontiki /etc/cni /etc/containerd /etc/resolv.conf /etc/hosts
echo 'nameserver 192.0.2.1' >/etc/resolv.conf
echo '127.0.0.1 localhost' >/etc/hosts

mkdir lib log
mount --bind lib /var/lib
mount --bind log /var/log
mount -t tmpfs -o mode=755 tmpfs /run
mount --make-rshared /

{HIDE_KERNEL_SETTINGS}
echo up
until cat; do :; done >/dev/null
"""


class Machine:
    def __init__(self, scratch, name):
        self.name = name
        self.address = ADDRESSES[name]
        self.home = scratch / name
        self.cgroup = f"{scratch.name}-{name}"

    def boot(self, keep):
        """Without `keep`, it ends with the script, even if that is killed."""
        self.home.mkdir(parents=True)
        os.mkfifo(self.home / "cord")
        cord = os.open(self.home / "cord", os.O_RDWR)

        command = [*NEW_MACHINE, "sh", "-ec", BOOT, self.name]
        with (self.home / "boot.log").open("w") as log:
            self.power = subprocess.Popen(
                command,
                cwd=self.home,
                stdin=cord if keep else subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                start_new_session=True,
            )
        os.close(cord)
        if not self.power.stdout.readline():
            raise ChildProcessError(f"{self.name} did not boot: {(self.home / 'boot.log').read_text()}")

        init = Path(f"/proc/{self.power.pid}/task/{self.power.pid}/children").read_text()
        (self.home / "init").write_text(init)

    def init(self):
        """The ID of its first process, or None if that is gone. Another process may have got the number since."""
        with suppress(FileNotFoundError, ProcessLookupError):
            pid = int((self.home / "init").read_text())
            if Path(f"/proc/{pid}/cwd").readlink() == self.home:
                return pid
        return None

    def power_off(self):
        if pid := self.init():
            process = os.pidfd_open(pid)
            signal.pidfd_send_signal(process, signal.SIGKILL)
            # The first process of a namespace ends last.
            select.select([process], [], [], TIMEOUT_S)
            os.close(process)
        remove_cgroup(self.cgroup)

    def install(self, name, program):
        self.run(f"ln -sf '{program}' /usr/local/bin/{name}")

    def attempt(self, script, input="", timeout_s=3 * TIMEOUT_S):
        """Runs a shell script in the machine's home, and returns the CompletedProcess."""
        if not (pid := self.init()):
            raise ChildProcessError(f"{self.name} is not running")

        command = ["nsenter", f"--target={pid}", *NAMESPACES, "--wd", "sh", "-ec", script]
        variables = {"PATH": PATH, "HOME": str(self.home)}
        return subprocess.run(
            command, input=input, env=variables, capture_output=True, text=True, check=False, timeout=timeout_s
        )

    def run(self, script, input=""):
        """Returns the output of a script that has to succeed."""
        result = self.attempt(script, input)
        if result.returncode != 0:
            raise ChildProcessError(f"{self.name}: {script}\nexit code {result.returncode}\n{printed(result)}")
        return result.stdout

    def succeeds(self, script):
        return self.attempt(script).returncode == 0

    def eventually(self, script):
        """Repeats a script until it succeeds. The error is that of the last attempt."""
        if not comes_true(lambda: self.succeeds(script)):
            self.run(script)

    def write(self, path, text):
        self.run(f"mkdir -p $(dirname {path}); cat >{path}", input=text)

    def start(self, service, script):
        """Runs a script in the background, with its output in SERVICE.log. It should end with `exec`."""
        self.write(f"{service}.sh", script)
        self.run(f"setsid sh -e {service}.sh </dev/null >>{service}.log 2>&1 & echo $! >{service}.pid")

    def is_running(self, service):
        return self.succeeds(f"kill -0 $(cat {service}.pid)")

    def stop(self, service):
        self.run(f"kill $(cat {service}.pid)")
        wait_for(f"the end of {service} on {self.name}", lambda: not self.is_running(service))


class Site:
    """All machines, and the directory that they share."""

    def __init__(self, scratch):
        self.scratch = scratch
        self.machines = [Machine(scratch, name) for name in ADDRESSES]
        self.client, self.first, self.second, self.third, self.worker = self.machines
        self.nodes = [self.first, self.worker]

    def is_booted(self):
        return (self.client.home / "cord").exists()

    def boot(self, keep):
        for machine in self.machines:
            machine.boot(keep)
            for name, source in PROGRAMS.items():
                machine.install(name, find(source))

        self.client.run(bridge("eth0", self.client.address))
        for machine in self.machines[1:]:
            self.connect(machine)

    def connect(self, machine):
        # This command stays in the script's PID namespace, where both numbers have a meaning.
        link = cable("eth0", machine.name, machine.init())
        subprocess.run(["nsenter", f"--target={self.client.init()}", "--net", *link.split()], check=True)

        machine.run(interface(machine.address, self.client.address))

    def remove(self):
        for machine in self.machines:
            machine.power_off()
        shutil.rmtree(self.scratch)


def find(program):
    if not (path := shutil.which(program)):
        raise FileNotFoundError(f"{program} is not on the PATH")
    return Path(path).resolve()


def printed(result):
    return result.stdout + result.stderr
