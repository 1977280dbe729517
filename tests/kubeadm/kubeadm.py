"""The cluster to move from: `kubeadm init` on one machine, `kubeadm join` on another, and stopping its control plane.

It keeps kubeadm's defaults, except for what a simulated, busy machine without a registry needs.
"""

import base64
import json
import os

import images
from harness import wait_for

POD_NETWORK = "172.20.0.0/16"
ENCRYPTION = "/etc/kubernetes/encryption/config.yaml"
CONTROL_PLANE = ["kube-apiserver", "kube-controller-manager", "kube-scheduler"]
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
kubernetesVersion: {images.KUBERNETES}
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
    """`kubeadm init` and `kubeadm join` make a cluster of two nodes."""
    images.build(site.scratch / "images")
    prepare_node(site.first, images.CONTROL_PLANE + images.EVERY_NODE)
    prepare_node(site.worker, images.EVERY_NODE)

    first = site.first
    first.write(ENCRYPTION, encryption_config())
    config = CONFIG.format(address=first.address, images=images, pod_network=POD_NETWORK, encryption=ENCRYPTION)
    first.write("kubeadm.yaml", config)
    first.run("kubeadm init --config kubeadm.yaml --ignore-preflight-errors=all >kubeadm.log")

    # Every kubectl of the suite uses this copy, before and after the move.
    site.client.write(".kube/config", first.run("cat /etc/kubernetes/admin.conf"))
    site.client.run(ADAPT_COREDNS)
    connect_pods(site, first)
    site.client.eventually("kubectl -n kube-system rollout status deployment coredns --timeout=10s")

    join = first.run("kubeadm token create --print-join-command").strip()
    site.worker.run(f"{join} --ignore-preflight-errors=all >kubeadm.log")
    connect_pods(site, site.worker)
    site.client.eventually("kubectl wait --for=condition=Ready node/first node/worker --timeout=10s")


def prepare_node(machine, image_names):
    machine.run(f"cgroup={machine.cgroup}; {CREATE_CGROUP}")
    machine.run("echo 1 >/proc/sys/net/ipv4/ip_forward")

    machine.write("/etc/containerd/config.toml", CONTAINERD_CONFIG)
    machine.start("containerd", "exec containerd")
    for name in image_names:
        machine.eventually(f"ctr --namespace k8s.io images import ../images/{name}.tar")
    start_kubelet(machine)


def start_kubelet(machine):
    machine.start("kubelet", KUBELET.format(cgroup=machine.cgroup))


def encryption_config():
    """With a new key."""
    key = {"name": "first", "secret": base64.b64encode(os.urandom(32)).decode()}
    resources = [{"resources": ["secrets"], "providers": [{"aescbc": {"keys": [key]}}, {"identity": {}}]}]
    kind = {"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration"}
    return json.dumps(kind | {"resources": resources})


def connect_pods(site, node):
    """Does the work of a network add-on: a bridge on the node, and a route to it on the other one."""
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


def stop_static_pods(machine, names):
    machine.run("mkdir -p /etc/kubernetes/stopped")
    for name in names:
        machine.run(f"mv /etc/kubernetes/manifests/{name}.yaml /etc/kubernetes/stopped")

    # The kernel keeps 15 characters of a name.
    patterns = " ".join(f"-e {name[:15]}" for name in names)
    wait_for(f"the end of {names}", lambda: not machine.succeeds(f"grep -qsx {patterns} /proc/[0-9]*/comm"))


def start_static_pods(machine, names):
    for name in names:
        machine.run(f"mv /etc/kubernetes/stopped/{name}.yaml /etc/kubernetes/manifests")


def await_api(site, machine, service):
    """Waits until a service of the machine is ready for kubeadm's admin.conf."""

    def is_ready():
        assert machine.is_running(service), f"{service} has ended on {machine.name}"
        return site.client.succeeds(f"kubectl --server https://{machine.address}:6443 get --raw /readyz")

    wait_for(f"the API of {machine.name}", is_ready)
