"""The cluster's past: Kubernetes 1.21 writes into the store that kubeadm then takes over.

That release runs without nodes, so its pods start only under the next one.
"""

import json
import shlex
from pathlib import Path

from machines import OLDEST

HERE = Path(__file__).resolve().parent
PKI = "/etc/kubernetes/pki"
KUBECONFIG = "/etc/kubernetes/super-admin.conf"
KUBECTL = f"kubectl --kubeconfig {KUBECONFIG}"
RELIC = {"apiVersion": "example.com/v1", "kind": "Relic", "metadata": {"name": "vase"}, "spec": {"age": 3000}}

# The member has the name and the peer URL that kubeadm will give it.
ETCD = """exec etcd --name {name} --data-dir /var/lib/etcd --initial-cluster {name}=https://{address}:2380 \
    --initial-advertise-peer-urls https://{address}:2380"""
API_SERVER = """exec {programs}/kube-apiserver --etcd-servers http://127.0.0.1:2379 --authorization-mode Node,RBAC \
    --client-ca-file {pki}/ca.crt --tls-cert-file {pki}/apiserver.crt --tls-private-key-file {pki}/apiserver.key \
    --service-account-key-file {pki}/sa.pub --service-account-signing-key-file {pki}/sa.key \
    --service-account-issuer https://kubernetes.default.svc.cluster.local --service-cluster-ip-range 10.96.0.0/12"""
CONTROLLERS = f"""exec {OLDEST}/kube-controller-manager --kubeconfig {KUBECONFIG} --leader-elect=false \
    --service-account-private-key-file {PKI}/sa.key --root-ca-file {PKI}/ca.crt"""


def write(machine):
    """Needs kubeadm's certificates and kubeconfigs on the machine."""
    machine.start("old-etcd", ETCD.format(name=machine.name, address=machine.address))
    machine.start("old-api", API_SERVER.format(programs=OLDEST, pki=PKI))
    machine.eventually(f"{KUBECTL} get --raw /readyz")
    machine.start("old-controllers", CONTROLLERS)

    machine.run(f"{KUBECTL} apply -f '{HERE}/past.yaml'")
    machine.eventually(f"echo {shlex.quote(json.dumps(RELIC))} | {KUBECTL} -n past apply -f -")
    machine.eventually(f"test $({KUBECTL} -n past get pods,controllerrevisions -o name | wc -l) = 4")

    for service in ["old-controllers", "old-api", "old-etcd"]:
        machine.stop(service)


def await_pods(client):
    for workload in ["statefulset/archive", "daemonset/watchman", "deployment/guide"]:
        client.eventually(f"kubectl -n past rollout status {workload} --timeout=10s")


def objects_stay_usable(client):
    """Each takes a label, and the custom resource keeps the fields that no schema names."""
    kinds = "relics,statefulsets,daemonsets,deployments,controllerrevisions,poddisruptionbudgets"
    client.run(f"kubectl -n past label {kinds} --all --dry-run=server dusted=yes")

    relic = json.loads(client.run("kubectl -n past label relic vase --dry-run=server dusted=yes -o json"))
    assert relic.get("spec") == RELIC["spec"], f"the relic has become {relic}"
