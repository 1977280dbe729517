"""`kubeadm upgrade` takes the cluster to the release that is then replaced."""

import images
import kubeadm
import past
import shop
from machines import find

# The images have one etcd and one CoreDNS, and the preflight checks would try to pull others.
FLAGS = "--ignore-preflight-errors=all --etcd-upgrade=false --certificate-renewal=false --skip-phases=addon/coredns"


def upgrade(site):
    """`kubeadm upgrade` takes every machine from 1.33 to 1.34, and leaves the shop working."""
    for node in site.nodes:
        node.install("kubeadm", find("kubeadm"))
        kubeadm.import_images(node, images.of_release(node in site.servers))

    first, *others = site.nodes
    first.run(f"kubeadm upgrade apply {images.KUBERNETES} --force {FLAGS} >>kubeadm.log 2>&1")
    for node in others:
        node.run(f"kubeadm upgrade node {FLAGS} >>kubeadm.log 2>&1")

    client = site.client
    for node in site.nodes:
        node.install("kubelet", find("kubelet"))
        kubeadm.restart_kubelet(site, node)
        has_version = f"jsonpath={{.status.nodeInfo.kubeletVersion}}={images.KUBERNETES}"
        client.eventually(f"kubectl wait --for='{has_version}' node/{node.name} --timeout=10s")

    client.eventually(f"kubectl -n kube-system get daemonset kube-proxy -o yaml | grep :{images.KUBERNETES}")
    client.eventually("kubectl -n kube-system rollout status daemonset kube-proxy --timeout=10s")

    past.await_pods(client)
    shop.settle(site)
    shop.await_pages(site)
