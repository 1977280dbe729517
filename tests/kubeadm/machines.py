"""The machines of the suite, on one link. Each has its own /etc, /usr, /var/lib and /run, and Kubernetes' programs."""

import os
import shutil
from pathlib import Path

import isolation
from harness import remove_cgroup
from isolation import HIDE_KERNEL_SETTINGS, OWN_STATE, bridge, overlays

# `client` has the bridge, and is everybody's gateway. It leads nowhere.
ADDRESSES = {
    "client": "192.0.2.1",
    "first": "192.0.2.11",
    "second": "192.0.2.12",
    "third": "192.0.2.13",
    "worker": "192.0.2.21",
}
# The balancer in front of the control plane.
ENDPOINT = f"{ADDRESSES['client']}:6443"
# The directories with the programs of Kubernetes 1.21 and 1.33. Those of 1.34 are on the script's PATH.
OLDEST = Path(os.environ["KUBERNETES_OLDEST"])
PREVIOUS = Path(os.environ["KUBERNETES_PREVIOUS"])
PATH = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
# The names on a machine, and those on the script's PATH.
PROGRAMS = {
    **{name: PREVIOUS / name for name in ["kubeadm", "kubelet"]},
    **{name: name for name in ["kube-apiserver", "kubectl", "helm"]},
    **{name: name for name in ["containerd", "containerd-shim-runc-v2", "ctr"]},
    **{name: f"{name}.3.5" for name in ["etcd", "etcdctl", "etcdutl"]},
}

SETUP = f"""
{overlays("etc", "usr")}
{OWN_STATE}
{HIDE_KERNEL_SETTINGS}
rm -rf /etc/kubernetes /etc/kontiki /etc/cni /etc/containerd /etc/resolv.conf /etc/hosts
echo 'nameserver 192.0.2.1' >/etc/resolv.conf
echo '127.0.0.1 localhost' >/etc/hosts
"""


class Machine(isolation.Machine):
    def __init__(self, scratch, name):
        home = scratch / name
        super().__init__(name, ADDRESSES[name], home, {"PATH": PATH, "HOME": str(home)})
        self.cgroup = f"{scratch.name}-{name}"

    def install(self, name, program):
        self.run(f"ln -sf '{program}' /usr/local/bin/{name}")


class Site:
    """All machines, and the directory that they share."""

    def __init__(self, scratch):
        self.scratch = scratch
        self.machines = [Machine(scratch, name) for name in ADDRESSES]
        self.client, self.first, self.second, self.third, self.worker = self.machines
        self.servers = [self.first, self.second, self.third]
        self.nodes = [*self.servers, self.worker]

    def is_booted(self):
        return (self.client.home / "cord").exists()

    def boot(self, keep):
        for machine in self.machines:
            machine.boot(SETUP, keep)
            for name, source in PROGRAMS.items():
                machine.install(name, find(source))

        self.client.run(bridge("eth0", self.client.address))
        for machine in self.machines[1:]:
            machine.connect("eth0", self.client.address, switch=self.client)

    def remove(self):
        for machine in self.machines:
            machine.power_off()
            remove_cgroup(machine.cgroup)
        shutil.rmtree(self.scratch)


def find(program):
    if not (path := shutil.which(program)):
        raise FileNotFoundError(f"{program} is not on the PATH")
    return Path(path).resolve()
