"""The life of the imported cluster: a rollout, more servers, and a node that becomes an agent."""

import json

import images
import inventory
import kubeadm
import load
import shop
from harness import wait_for

# An agent does not use containerd's images, and there is no registry.
AGENT_IMAGES = {"busybox": "1", "webhook": "1", "kube-proxy": images.KUBERNETES, "coredns": images.COREDNS}


def roll_out(site):
    """`helm upgrade` replaces only the pods of its Deployment, under load. A StatefulSet and a DaemonSet roll too."""
    client = site.client
    before = inventory.containers(site)
    with load.steady(site):
        shop.upgrade(site, "second")

    def others(containers):
        return {pod: container for pod, container in containers.items() if not pod.startswith("web-")}

    inventory.assert_same("containers", others(before), others(inventory.containers(site)))

    # The new pod comes from the revision that kube-controller-manager has recorded.
    client.run("kubectl delete pod ledger-0")
    client.eventually("kubectl wait --for=condition=Ready pod/ledger-0 --timeout=10s")
    shop.logs_and_exec_work(client)

    before = inventory.containers(site)
    for workload in ["statefulset/ledger", "daemonset/kube-proxy -n kube-system"]:
        client.run(f"kubectl rollout restart {workload}; kubectl rollout status {workload} --timeout=5m")

    after = inventory.containers(site)
    kept = [pod for pod in after if pod.startswith(("ledger-", "kube-proxy-")) and after[pod] == before.get(pod)]
    assert not kept, f"the rollouts left {kept} running"
    shop.await_pages(site)


def grow(site):
    """Two more servers join, and each serves the old credentials and the Secrets."""
    containers = inventory.containers(site)
    with load.steady(site):
        for count, machine in [(2, site.second), (3, site.third)]:
            machine.start("kontiki", f"exec {join_command(site, 'server')} --tls-san {site.client.address}")
            kubeadm.await_api(site, machine, "kontiki")
            wait_for(f"{count} servers", lambda count=count: status(site)["votersUp"] == count)
        site.first.eventually("kontiki status")

        try:
            for machine in [site.second, site.third]:
                use_server(site.client, machine)
                for check in shop.CHECKS:
                    check(site.client)
        finally:
            use_server(site.client, site.client)

    inventory.assert_same("containers", containers, inventory.containers(site))


def become_agent(site):
    """A drained node joins as an agent under its name, and the StatefulSet finds its data there."""
    client, worker = site.client, site.worker

    # The ledger has one replica, on this node.
    with load.steady(site, nodes=[site.first], paths=["/"]):
        client.run("kubectl drain worker --ignore-daemonsets --timeout=5m")
        remove_kubelet(worker)
        # A token gets no certificate for the name of a Ready node.
        client.run("kubectl wait --for=condition=Ready=Unknown node/worker --timeout=5m")

        worker.start("kontiki", f"exec {join_command(site, 'agent')} {agent_flags(site)}")
        client.eventually("kubectl get node worker -o 'jsonpath={..containerRuntimeVersion}' | grep kontiki")
        client.run("kubectl uncordon worker")
        client.eventually("kubectl wait --for=condition=Ready node/worker pod/ledger-0 --timeout=10s")
        client.eventually("kubectl -n kube-system rollout status daemonset kube-proxy --timeout=10s")

    client.eventually("kubectl wait --for=condition=Available deployment/webhook --timeout=10s")
    shop.await_pages(site)
    for check in shop.CHECKS:
        check(client)

    with load.steady(site):
        shop.upgrade(site, "third")
    site.first.eventually("kontiki status")


def agent_flags(site):
    # The other nodes have kubelets, so the network stays that of the CNI plugins.
    flags = ["--network cni --cni-bin-dir /usr/lib/cni"]

    flags += [f"--cgroup-parent {site.worker.cgroup} --eviction-hard 'memory.available<1Mi'"]
    flags += ["--image-gc-high-threshold 100"]
    for name, tag in AGENT_IMAGES.items():
        flags.append(f"--image {images.REPOSITORY}/{name}:{tag}={site.scratch}/images/{name}.tar")
    return " ".join(flags)


def remove_kubelet(machine):
    machine.stop("kubelet")
    machine.run("kubeadm reset --force >>kubeadm.log 2>&1")
    machine.stop("containerd")


def join_command(site, role):
    printed = site.first.run(f"kontiki token create --role {role}")
    return next(line.strip() for line in printed.splitlines() if "--join" in line)


def status(site):
    return json.loads(site.first.attempt("kontiki status -o json").stdout)


def use_server(client, machine):
    client.run(f"kubectl config set-cluster kubernetes --server https://{machine.address}:6443")
