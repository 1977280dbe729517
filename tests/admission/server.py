"""Starts an API server without controllers, Kubernetes' or Kontiki's, with the same flags, and sends it requests."""

import http.client
import json
import shutil
import ssl
import subprocess
import tempfile
import uuid
from contextlib import contextmanager
from pathlib import Path

import upstream
from harness import TIMEOUT_S, wait_for

ROOT = Path(__file__).resolve().parents[2]
REGISTRATION = "/apis/admissionregistration.k8s.io/v1"
CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
USER = "ann"
AS_USER = {
    "Impersonate-User": USER,
    "Impersonate-Uid": "7",
    "Impersonate-Group": "system:masters",
    "Impersonate-Extra-Team": "blue",
}
AUDIT_POLICY = {
    "apiVersion": "audit.k8s.io/v1",
    "kind": "Policy",
    "omitStages": ["RequestReceived", "ResponseStarted"],
    "rules": [{"level": "Request", "users": ["admin"]}],
}
KUBERNETES_FLAGS = "--tls-cert-file=admin.crt --tls-private-key-file=admin.key"


class Server:
    def __init__(self, directory, port):
        self.directory = directory
        tls = ssl.create_default_context(cafile=directory / "ca.crt")
        tls.load_cert_chain(directory / "admin.crt", directory / "admin.key")
        self.connection = http.client.HTTPSConnection("127.0.0.1", port, context=tls, timeout=TIMEOUT_S)
        # By audit ID: where the annotations of that request go.
        self.audited = {}

    def send(self, method, path, body=None, media_type="json", headers=None):
        headers = {"Content-Type": f"application/{media_type}", "User-Agent": "suite", **(headers or {})}
        # Kubernetes takes other spacing in an embedded object for a change.
        text = json.dumps(body, separators=(",", ":")).encode()
        self.connection.request(method, path, None if body is None else text, headers)
        response = self.connection.getresponse()
        text = response.read()

        return {
            "code": response.status,
            "body": json.loads(text) if text.startswith(b"{") else {},
            "warnings": sorted(response.headers.get_all("Warning", [])),
        }

    def observe(self, method, path, body=None, media_type="json"):
        """Sends a request as `USER`. Its `audit` is empty until `read_audit_log`."""
        audit_id = str(uuid.uuid4())
        answer = self.send(method, path, body, media_type, AS_USER | {"Audit-ID": audit_id})
        return answer | {"audit": self.audited.setdefault(audit_id, {})}

    def read_audit_log(self):
        def has_all():
            # The last line may be incomplete.
            for event in map(json.loads, (self.directory / "audit.log").read_bytes().split(b"\n")[:-1]):
                annotations = event.get("annotations", {}).items()
                of_admission = {key: value for key, value in annotations if not is_of_other_stage(key)}
                self.audited.pop(event["auditID"], {}).update(of_admission)
            return not self.audited

        wait_for("the audit events", has_all)

    def must(self, method, path, body=None):
        answer = self.send(method, path, body)
        assert answer["code"] < 300, f"{method} {path}: {answer}"
        return answer["body"]

    def create(self, path, name, **fields):
        return self.must("POST", path, {"metadata": {"name": name}, **fields})

    def bind(self, name, spec, **binding):
        """Creates a policy, validating or mutating, and its binding."""
        if "mutations" in spec:
            prefix = f"{REGISTRATION}/mutating"
        else:
            prefix = f"{REGISTRATION}/validating"
            binding.setdefault("validationActions", ["Deny"])

        self.create(f"{prefix}admissionpolicies", name, spec=spec)
        self.create(f"{prefix}admissionpolicybindings", name, spec={"policyName": name, **binding})

    def wait_for_policies(self):
        """Policies of one kind come into force in the order of their creation."""
        failing = {"patchType": "JSONPatch", "jsonPatch": {"expression": "[JSONPatch{op: 'remove', path: '/a/b'}]"}}
        for spec in [
            {"validations": [{"expression": "false"}]},
            {"mutations": [failing], "reinvocationPolicy": "Never"},
        ]:
            name = str(uuid.uuid4())
            self.bind(name, spec | {"matchConstraints": labelled(name)})
            wait_for("the policies", lambda name=name: "denied request" in str(self.try_config_map(name)))

    def try_config_map(self, label, name="sample"):
        return self.send("POST", f"{CONFIG_MAPS}?dryRun=All", {"metadata": {"name": name, "labels": {"case": label}}})


def is_of_other_stage(annotation):
    return annotation.startswith(("authorization.k8s.io/", "apiserver.latency.k8s.io/", "k8s.io/"))


def rules(*operations):
    return [{"operations": operations, "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*/*"]}]


def labelled(label):
    return {"resourceRules": rules("CREATE", "UPDATE"), "objectSelector": {"matchLabels": {"case": label}}}


@contextmanager
def started(kontiki=None):
    """Without a program, it starts Kubernetes."""
    with tempfile.TemporaryDirectory(prefix="kontiki-admission-") as scratch:
        cluster = upstream.ControlPlane(Path(scratch), {} if kontiki else {"kube-apiserver": KUBERNETES_FLAGS})
        try:
            yield start(cluster, kontiki)
        finally:
            cluster.stop()


def start(cluster, kontiki):
    directory = cluster.directory
    for command in upstream.CERTIFICATES:
        subprocess.run(command.split(), cwd=directory, check=True, capture_output=True)
    for suffix in ["crt", "key"]:
        shutil.copy(directory / f"admin.{suffix}", directory / f"apiserver.{suffix}")
    (directory / "audit.json").write_text(json.dumps(AUDIT_POLICY))
    (directory / "kube-apiserver").symlink_to(kontiki or shutil.which("kube-apiserver"))

    port, *etcd_ports = upstream.free_ports(3)
    client, peer = [f"http://127.0.0.1:{each}" for each in etcd_ports]
    flags = f"--listen-client-urls={client} --advertise-client-urls={client} --listen-peer-urls={peer}"
    cluster.spawn("etcd", Path(shutil.which("etcd")), f"{flags} --unsafe-no-fsync")

    # Kubernetes refuses to advertise a loopback address. Nothing connects to the one that is given instead.
    flags = f"""--etcd-servers={client} --bind-address=127.0.0.1 --secure-port={port} --advertise-address=192.0.2.10
        --cert-dir=. --client-ca-file=ca.crt --authorization-mode=Node,RBAC --service-cluster-ip-range=10.96.0.0/16
        --service-account-issuer=https://kubernetes.default.svc.cluster.local --service-account-key-file=ca.crt
        --service-account-signing-key-file=ca.key --audit-policy-file=audit.json --audit-log-path=audit.log"""
    cluster.spawn("kube-apiserver", directory / "kube-apiserver", flags)
    for path in ["readyz", "api/v1/namespaces/default"]:
        cluster.wait_for(f"https://127.0.0.1:{port}/{path}")

    server = Server(directory, port)
    server.send("POST", "/api/v1/namespaces/default/serviceaccounts", {"metadata": {"name": "default"}})
    return server
