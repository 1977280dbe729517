"""The application in the namespace `shop`, and the checks that it works, whichever control plane serves it."""

import json
from pathlib import Path

import kubeadm
from isolation import printed

HERE = Path(__file__).resolve().parent
ENTRY = "paid in full"
PASSWORD = "open-sesame"
CLERK = "system:serviceaccount:shop:clerk"

WEBHOOK_CERTIFICATE = """
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout webhook.key -out webhook.crt \
    -subj /CN=webhook -addext subjectAltName=DNS:webhook.shop.svc -addext basicConstraints=critical,CA:FALSE
kubectl create secret tls webhook --cert webhook.crt --key webhook.key
"""
SAVE_TOKENS = """
kubectl create token clerk --duration 24h --bound-object-kind Secret --bound-object-name password >bound.token
kubectl get secret clerk-token -o 'jsonpath={.data.token}' | base64 -d >legacy.token
test -s legacy.token
"""
PROBE = """
apiVersion: batch/v1
kind: Job
metadata: {{name: probe-{node}, labels: {{probe: ""}}}}
spec:
  template:
    spec:
      restartPolicy: Never
      nodeSelector: {{kubernetes.io/hostname: {node}}}
      containers: [{{name: probe, image: "images.example/busybox:1", command: [sh, -c, "exit 0"]}}]
"""


def install(site):
    """A Helm release with data, a custom resource with a webhook, tokens and an encrypted Secret work under kubeadm."""
    client = site.client
    site.worker.run("mkdir /var/lib/disk")
    client.run("kubectl create namespace shop; kubectl config set-context --current --namespace shop")

    client.run(WEBHOOK_CERTIFICATE)
    client.run(f"""sed "s|CA_BUNDLE$|$(base64 -w0 webhook.crt)|" '{HERE}/objects.yaml' | kubectl apply -f -""")
    client.run(f"helm install shop '{HERE}/chart' --wait --timeout 10m")
    client.run("kubectl wait --for=condition=Complete job/once --timeout=5m")

    client.run(f"kubectl exec ledger-0 -- sh -c 'echo {ENTRY} >/data/entry'")
    client.eventually(f"echo '{widget('small', 1)}' | kubectl apply -f -")
    client.eventually(SAVE_TOKENS)

    stored = site.first.run(f"{kubeadm.ETCDCTL} get /registry/secrets/shop/password --print-value-only | head -c 24")
    assert stored == "k8s:enc:aescbc:v1:first:", f"the Secret is stored as {stored!r}"

    for check in CHECKS:
        check(client)
    await_pages(site)


def await_pages(site):
    for node in site.nodes:
        site.client.eventually(f"curl -sS --max-time 20 http://{node.address}:30080/cgi-bin/ledger | grep -x '{ENTRY}'")


def upgrade(site, edition):
    """Returns once each node's kube-proxy leads to the new pods, and the old ones are gone."""
    client = site.client
    client.run(f"helm upgrade shop '{HERE}/chart' --set edition={edition} --wait --timeout 10m")
    client.eventually("test $(kubectl get pods -l app=web -o name | wc -l) = 2")

    for node in site.nodes:
        page = client.run(f"curl -sS --max-time 20 http://{node.address}:30080")
        assert page == f"{edition}\n", f"{node.name} serves {page!r}"


def pods_start(site):
    """Shows that the controllers and the scheduler work, and that every node's watch does."""
    for node in site.nodes:
        site.client.run("kubectl create -f -", input=PROBE.format(node=node.name))
    site.client.run("kubectl wait --for=condition=Complete jobs -l probe --timeout=5m")
    site.client.run("kubectl delete jobs -l probe --cascade=foreground --timeout=5m")


def settle(site):
    """Waits until restarted kubelets have reported their pods, and until those with a probe are ready again."""
    pods_start(site)
    running = "pods --all-namespaces --field-selector status.phase=Running"
    site.client.eventually(f"kubectl wait --for=condition=Ready {running} --timeout=10s")


def widget(name, size):
    fields = {"metadata": {"name": name}, "spec": {"size": size}}
    return json.dumps({"apiVersion": "example.com/v1", "kind": "Widget", **fields})


def old_tokens_work(client):
    token_works(client, "bound.token")
    token_works(client, "legacy.token")


def token_works(client, file):
    # The administrator's certificate would take precedence over the token.
    as_clerk = "kubectl --kubeconfig clerk.kubeconfig"
    client.run(f"""cp .kube/config clerk.kubeconfig
        {as_clerk} config set-credentials clerk --token $(cat {file})
        {as_clerk} config set-context --current --user clerk""")

    user = client.run(f"{as_clerk} auth whoami -o 'jsonpath={{.status.userInfo.username}}'")
    assert user == CLERK, f"{file} is taken for {user}"
    client.run(f"{as_clerk} get service web")
    assert "Forbidden" in client.attempt(f"{as_clerk} get secret password").stderr, f"{file} reads Secrets"


def secrets_are_readable(client):
    password = client.run("kubectl get secret password -o 'jsonpath={.data.password}' | base64 -d")
    assert password == PASSWORD, f"the password is {password!r}"


def logs_and_exec_work(client):
    log = client.run("kubectl logs ledger-0")
    assert log == "the ledger is open\n", f"the log is {log!r}"

    entry = client.run("kubectl exec ledger-0 -- cat /data/entry")
    assert entry == f"{ENTRY}\n", f"the ledger has {entry!r}"


def the_webhook_decides(client):
    create = "kubectl create --dry-run=server -f -"
    client.run(create, input=widget("medium", 10))

    answer = printed(client.attempt(create, input=widget("large", 11)))
    assert "a size of 11 is too large" in answer, answer


CHECKS = [old_tokens_work, secrets_are_readable, logs_and_exec_work, the_webhook_decides]
