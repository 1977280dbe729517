"""The way out: real etcd and kube-apiserver serve an export, with the commands and flags that the export prints."""

import inventory
import kubeadm
import load
import past
import shop
import writes
from harness import wait_for
from machines import ENDPOINT

SERVING_CERTIFICATE = f"""
kubeadm init phase certs apiserver --cert-dir $PWD/export/pki --kubernetes-version $(kubeadm version -o short) \
    --control-plane-endpoint {ENDPOINT}
kubeadm init phase certs front-proxy-client --cert-dir $PWD/export/pki --kubernetes-version $(kubeadm version -o short)
"""
LEADER = "kubectl -n kube-system get lease kube-controller-manager -o 'jsonpath={.spec.holderIdentity}'"
OWN_FLAGS = [
    "--etcd-servers=http://127.0.0.1:2379",
    "--tls-cert-file=export/pki/apiserver.crt",
    "--tls-private-key-file=export/pki/apiserver.key",
]


def serve_export(site):
    """Kubernetes serves the same objects from `kontiki backup export`, to the same credentials, and replaces no pod."""
    client, first = site.client, site.first
    client.run("kubectl create secret generic newer --from-literal 'origin=written by Kontiki'")
    client.run("kubectl create token clerk --duration 1h >newer.token")
    objects = {name: item for name, item in inventory.objects(client).items() if not is_built_in(item)}
    readiness = inventory.readiness(client)

    with load.steady(site):
        # The server that stops last has every write.
        for server in [site.third, site.second, first]:
            server.stop("kontiki")
        first.run("kontiki backup save last.backup")
        first.run("kontiki backup export last.backup --out export >export.log")

        start_kubernetes(site, *parse(first.run("cat export.log")))
        shop.pods_start(site)

    inventory.assert_kept(objects, inventory.objects(client))
    inventory.assert_same("readiness", readiness, inventory.readiness(client))
    past.objects_stay_usable(client)
    shop.old_tokens_work(client)
    shop.token_works(client, "newer.token")
    shop.secrets_are_readable(client)
    shop.the_webhook_decides(client)

    stored = first.run("etcdctl get /registry/secrets/shop/newer --print-value-only | head -c 8")
    assert stored == "k8s:enc:", f"the export has a Secret as {stored!r}"


def start_kubernetes(site, restore, flags):
    first = site.first
    first.run(f"{restore} --data-dir exported.etcd")
    first.start("etcd", "exec etcd --data-dir exported.etcd")

    first.run(SERVING_CERTIFICATE)
    first.start("kube-apiserver", f"exec kube-apiserver {' '.join(flags + OWN_FLAGS)}")
    kubeadm.await_api(site, first, "kube-apiserver")
    leader = site.client.run(LEADER)
    kubeadm.start_static_pods(first, ["kube-controller-manager", "kube-scheduler"])

    # The minute starts when the controllers do, which first wait for the election.
    wait_for("kube-controller-manager to lead", lambda: site.client.run(LEADER) not in [leader, ""])
    writes.check_first_minute(first, writes.OUT_OF_KONTIKI)


def is_built_in(item):
    """kube-apiserver deletes APIServices and FlowSchemas that are marked as its own, if its release lacks them."""
    marks = item["metadata"].get("labels", {}) | item["metadata"].get("annotations", {})
    return "kube-aggregator.kubernetes.io/automanaged" in marks or "apf.kubernetes.io/autoupdate-spec" in marks


def parse(instructions):
    """Returns the command that restores the snapshot, and the flags for kube-apiserver."""
    lines = [line.strip() for line in instructions.partition("kube-controller-manager")[0].splitlines()]
    [restore] = [line for line in lines if line.startswith("etcdutl ")]
    return restore, [line for line in lines if line.startswith("--")]
