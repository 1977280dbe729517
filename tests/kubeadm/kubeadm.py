"""The cluster to move from: `kubeadm init`, `kubeadm join` on three machines, and stopping its control plane.

It keeps kubeadm's defaults, except for what a simulated, busy machine without a registry needs.
"""

import base64
import json
import os
import sys

import images
import past
from harness import wait_for
from machines import ENDPOINT

POD_NETWORK = "172.20.0.0/16"
ENCRYPTION = "/etc/kubernetes/encryption/config.yaml"
ETCDCTL = """etcdctl --cacert /etc/kubernetes/pki/etcd/ca.crt \
    --cert /etc/kubernetes/pki/etcd/healthcheck-client.crt --key /etc/kubernetes/pki/etcd/healthcheck-client.key"""

CONFIG = """
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {{advertiseAddress: {address}}}
nodeRegistration: {{taints: [], imagePullPolicy: Never}}
timeouts: {{controlPlaneComponentHealthCheck: 10m, kubernetesAPICall: 5m}}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: {images.PREVIOUS_KUBERNETES}
controlPlaneEndpoint: {endpoint}
imageRepository: {images.REPOSITORY}
etcd: {{local: {{imageTag: {images.ETCD}}}}}
dns: {{imageTag: {images.COREDNS}}}
networking: {{podSubnet: {pod_network}}}
apiServer:
  extraArgs: [{{name: encryption-provider-config, value: {encryption}}}]
  extraVolumes:
  - {{name: encryption, hostPath: /etc/kubernetes/encryption, mountPath: /etc/kubernetes/encryption, readOnly: true}}
controllerManager:
  extraArgs: &patient
  - {{name: leader-elect-lease-duration, value: 60s}}
  - {{name: leader-elect-renew-deadline, value: 50s}}
scheduler:
  extraArgs: *patient
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
failSwapOn: false
evictionHard: {{memory.available: 1Mi}}
imageGCHighThresholdPercent: 100
---
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
# The size of the table belongs to the real machine.
conntrack: {{maxPerCore: 0}}
"""
CONTAINERD_CONFIG = f"""version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{images.PAUSE}"
restrict_oom_score_adj = true
cni = {{bin_dir = "/usr/lib/cni"}}
"""
CREATE_CGROUP = """
for hierarchy in $(findmnt -nl -t cgroup,cgroup2 -o target); do
  mkdir $hierarchy/$cgroup
  for file in cpuset.cpus cpuset.mems; do
    if test -e $hierarchy/$file; then cat $hierarchy/$file >$hierarchy/$cgroup/$file; fi
  done
done
"""
# Stands in for the systemd unit of kubeadm's packages.
KUBELET = """
until test -s /var/lib/kubelet/config.yaml -a -s /var/lib/kubelet/kubeadm-flags.env; do sleep 1; done
. /var/lib/kubelet/kubeadm-flags.env
exec kubelet --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf --kubeconfig=/etc/kubernetes/kubelet.conf \
    --config=/var/lib/kubelet/config.yaml $KUBELET_KUBEADM_ARGS --cgroup-root=/{cgroup}
"""
# This release of CoreDNS is older than the `disable` in kubeadm's Corefile.
ADAPT_COREDNS = """
kubectl -n kube-system get configmap coredns -o yaml | sed '/^ *disable /d' | kubectl replace -f -
kubectl -n kube-system scale deployment coredns --replicas=1
"""


def create(site):
    """kubeadm 1.33 makes a cluster of three control-plane machines and a worker, on a store that 1.21 has written."""
    client, first = site.client, site.first
    images.build(site.scratch / "images")
    addresses = " ".join(server.address for server in site.servers)
    client.start("balancer", f"exec '{sys.executable}' '{past.HERE}/balancer.py' {addresses}")

    encryption = encryption_config()
    for server in site.servers:
        server.write(ENCRYPTION, encryption)
    for node in site.nodes:
        prepare_node(node, node in site.servers)

    settings = {"endpoint": ENDPOINT, "pod_network": POD_NETWORK, "encryption": ENCRYPTION}
    first.write("kubeadm.yaml", CONFIG.format(address=first.address, images=images, **settings))
    for phase in ["certs all", "kubeconfig super-admin"]:
        first.run(f"kubeadm init phase {phase} --config kubeadm.yaml >>kubeadm.log")
    past.write(first)
    first.run("kubeadm init --config kubeadm.yaml --ignore-preflight-errors=all >>kubeadm.log")

    # Every kubectl of the suite uses this copy, before and after the move.
    client.write(".kube/config", first.run("cat /etc/kubernetes/admin.conf"))
    client.run(ADAPT_COREDNS)
    connect_pods(site, first)
    client.eventually("kubectl -n kube-system rollout status deployment coredns --timeout=10s")

    join_others(site)
    client.eventually("kubectl wait --for=condition=Ready nodes --all --timeout=10s")
    past.await_pods(client)


def join_others(site):
    first, *others = site.nodes
    join = first.run("kubeadm token create --print-join-command").strip()
    key = first.run("kubeadm init phase upload-certs --upload-certs --config kubeadm.yaml").split()[-1]

    for node in others:
        role = f"--control-plane --certificate-key {key}" if node in site.servers else ""
        node.run(f"{join} {role} --ignore-preflight-errors=all >>kubeadm.log")
        connect_pods(site, node)
        if role:
            site.client.run(f"kubectl taint node {node.name} node-role.kubernetes.io/control-plane-")


def prepare_node(machine, is_server):
    machine.run(f"cgroup={machine.cgroup}; {CREATE_CGROUP}")
    machine.run("echo 1 >/proc/sys/net/ipv4/ip_forward")

    machine.write("/etc/containerd/config.toml", CONTAINERD_CONFIG)
    machine.start("containerd", "exec containerd")
    import_images(machine, images.EVERY_NODE + (["etcd"] if is_server else []))
    import_images(machine, [f"previous/{name}" for name in images.of_release(is_server)])
    start_kubelet(machine)


def import_images(machine, names):
    for name in names:
        machine.eventually(f"ctr --namespace k8s.io images import ../images/{name}.tar")


def start_kubelet(machine):
    machine.start("kubelet", KUBELET.format(cgroup=machine.cgroup))


def restart_kubelet(site, node):
    """Returns once the new process has renewed the node's Lease."""
    node.stop("kubelet")
    renewal = f"kubectl -n kube-node-lease get lease {node.name} -o 'jsonpath={{..renewTime}}'"
    before = site.client.run(renewal)
    start_kubelet(node)

    wait_for(f"the kubelet of {node.name}", lambda: site.client.attempt(renewal).stdout not in [before, ""])


def encryption_config():
    """With a new key."""
    key = {"name": "first", "secret": base64.b64encode(os.urandom(32)).decode()}
    resources = [{"resources": ["secrets"], "providers": [{"aescbc": {"keys": [key]}}, {"identity": {}}]}]
    kind = {"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration"}
    return json.dumps(kind | {"resources": resources})


def connect_pods(site, node):
    """Does the work of a network add-on: a bridge on the node, and a route to it on the others."""
    get_range = f"kubectl get node {node.name} -o 'jsonpath={{.spec.podCIDR}}' | grep /"
    site.client.eventually(get_range)
    pods = site.client.run(get_range).strip()

    addresses = {"type": "host-local", "subnet": pods}
    bridge = {"type": "bridge", "isDefaultGateway": True, "hairpinMode": True, "ipam": addresses}
    node.write("/etc/cni/net.d/pods.conflist", json.dumps({"cniVersion": "0.4.0", "name": "pods", "plugins": [bridge]}))
    for other in site.nodes:
        if other is not node:
            other.run(f"ip route add {pods} via {node.address}")


def save_snapshot(machine, file):
    machine.run(f"{ETCDCTL} snapshot save {file}")


def stop_static_pods(machines, names):
    for machine in machines:
        machine.run("mkdir -p /etc/kubernetes/stopped")
        for name in names:
            machine.run(f"mv /etc/kubernetes/manifests/{name}.yaml /etc/kubernetes/stopped")

    # The kernel keeps 15 characters of a name.
    patterns = " ".join(f"-e {name[:15]}" for name in names)
    is_running = f"grep -qsx {patterns} /proc/[0-9]*/comm"
    wait_for(f"the end of {names}", lambda: not any(machine.succeeds(is_running) for machine in machines))


def start_static_pods(machine, names):
    for name in names:
        machine.run(f"mv /etc/kubernetes/stopped/{name}.yaml /etc/kubernetes/manifests")


def await_api(site, machine, service):
    """Waits until a service of the machine is ready for kubeadm's admin.conf."""

    def is_ready():
        assert machine.is_running(service), f"{service} has ended on {machine.name}"
        return site.client.succeeds(f"kubectl --server https://{machine.address}:6443 get --raw /readyz")

    wait_for(f"the API of {machine.name}", is_ready)
    # The balancer learns of it at its next probe.
    site.client.eventually("kubectl get --raw /readyz")
