"""Replacing kubeadm's control plane by a Kontiki server under load, and going back."""

import time

import images
import inventory
import kubeadm
import load
import past
import shop
import writes
from harness import wait_for
from machines import ENDPOINT

# Longer than a node's Lease, as for an operator who reads the report.
OUTAGE_MIN_S = 60
CHECKSUMS = "find snapshot.db /etc/kubernetes -type f | sort | xargs sha256sum"
REVISION = "kubectl get --raw /api/v1/namespaces?limit=1 | grep -o 'resourceVersion\":\"[0-9]*' | head -1 | tr -dc 0-9"
# Clients have seen Kontiki's revisions, which come from the clock. On etcd's old data, their watches would hang.
RESTORE_ETCD = """
mv /var/lib/etcd /var/lib/etcd.old
etcdutl snapshot restore ../first/snapshot.db --data-dir /var/lib/etcd --bump-revision {bump} --mark-compacted \
    --name {name} --initial-cluster {members} --initial-advertise-peer-urls https://{address}:2380
"""
USE_ENDPOINT = f"sed -i 's|server: .*|server: https://{ENDPOINT}|' /etc/kubernetes/kubelet.conf"
KONTIKIS_STORE = ". /var/lib/kontiki/server/etcdctl.env"


def point_kubelets_at_endpoint(site):
    """The kubelets of the other control-plane machines no longer depend on their own machine's API."""
    for server in site.servers[1:]:
        server.run(USE_ENDPOINT)
        kubeadm.restart_kubelet(site, server)
    shop.settle(site)


def replace_control_plane(site):
    """Kontiki takes the control plane's place: no container restarts, no request fails, and all credentials work."""
    client, first = site.client, site.first
    objects = inventory.objects(client)
    containers = inventory.containers(site)
    readiness = inventory.readiness(client)
    revision = int(client.run(REVISION))

    with load.steady(site):
        kubeadm.stop_static_pods(site.servers, images.CONTROL_PLANE)
        earliest_start = time.monotonic() + OUTAGE_MIN_S
        kubeadm.save_snapshot(first, "snapshot.db")
        kubeadm.stop_static_pods(site.servers, ["etcd"])

        source = first.run(CHECKSUMS)
        first.run("kontiki import snapshot.db --manifests /etc/kubernetes/stopped --yes >import.log 2>&1")

        wait_for("the nodes' Leases to end", lambda: time.monotonic() > earliest_start)
        first.start("kontiki", "exec kontiki server")
        kubeadm.await_api(site, first, "kontiki")
        assert int(client.run(REVISION)) >= revision, "the revision went back"
        writes.check_first_minute(first, writes.INTO_KONTIKI, KONTIKIS_STORE)

        await_kubelets(client)
        shop.pods_start(site)
        past.objects_stay_usable(client)
        for check in shop.CHECKS:
            check(client)

    inventory.assert_same("containers", containers, inventory.containers(site))
    inventory.assert_same("readiness", readiness, inventory.readiness(client))
    inventory.assert_kept(objects, inventory.objects(client))
    assert first.run(CHECKSUMS) == source, "the source has changed"
    first.eventually("kontiki status")


def go_back(site):
    """The old control plane starts again, without what was written meanwhile."""
    client, first = site.client, site.first
    containers = inventory.containers(site)
    client.run("kubectl create configmap written-meanwhile")

    with load.steady(site):
        first.stop("kontiki")
        cluster = {
            "bump": f"{time.time():.0f}00000",
            "members": ",".join(f"{server.name}=https://{server.address}:2380" for server in site.servers),
        }
        for server in site.servers:
            server.run(RESTORE_ETCD.format(name=server.name, address=server.address, **cluster))
            kubeadm.start_static_pods(server, ["etcd", *images.CONTROL_PLANE])
        client.eventually("kubectl get --raw /readyz")
        await_kubelets(client)
        shop.pods_start(site)

    assert not client.run("kubectl get configmap written-meanwhile --ignore-not-found"), "Kontiki still serves"
    inventory.assert_same("containers", containers, inventory.containers(site))
    first.run("kontiki reset --server --yes; rm /etc/kontiki/config.yaml")


def await_kubelets(client):
    """Waits until each has renewed its Lease, which takes its old client certificate."""

    def renewals():
        return set(client.run("kubectl -n kube-node-lease get leases -o 'jsonpath={..renewTime}'").split())

    before = renewals()
    wait_for("the kubelets to renew their Leases", lambda: not before & renewals())
