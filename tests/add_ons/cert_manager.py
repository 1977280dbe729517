"""cert-manager, from its chart. Its main packages are not published, so go-1.36/cert-manager has short ones."""

import json
from urllib.parse import urlsplit

from build import Go, Image, of_program
from cluster import (
    TIMEOUT_S,
    AddOn,
    Cluster,
    apply,
    expect,
    expect_field,
    output,
    refused,
    rolled_out,
)
from harness import comes_true, kubectl, shell
from sources import GO_1_36, ours, render, source

MODULE = "github.com/cert-manager/cert-manager"
ACCOUNT = "system:serviceaccount:cert-manager:cert-manager"
PARTS = ["controller", "webhook", "cainjector"]


class CertManager(AddOn):
    """An Ingress serves the certificate of a CA issuer, and its successor. The webhook refuses and mutates."""

    def images(self) -> list[Image]:
        return [of_program(f"cert-manager-{part}", Go(f"./cert-manager/{part}", GO_1_36), "1000") for part in PARTS]

    def install(self, _: Cluster) -> None:
        kubectl("create", "namespace", "cert-manager")
        chart = source(MODULE, GO_1_36) / "deploy/charts/cert-manager"
        # Our main package of the controllers serves no probe.
        manifest = render("cert-manager", chart, "cert-manager", "crds.enabled=true", "livenessProbe.enabled=false")
        apply(manifest, **{f"cert_manager_{part}": f"cert-manager-{part}" for part in PARTS})
        rolled_out("cert-manager", "deployment/cert-manager-webhook")

        new_key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
        shell(f"openssl req -x509 {new_key} -keyout ca.key -out ca.crt -subj /CN=ca 2>&1")
        kubectl("create", "secret", "tls", "ca", "--cert=ca.crt", "--key=ca.key")
        apply(ours("cert-manager"))

    def work(self, cluster: Cluster, name: str) -> None:
        refused(ours("nameless-certificate"), 'admission webhook "webhook.cert-manager.io" denied the request')

        apply(ours("web").replace("NAME", name))
        tls = {
            "metadata": {"annotations": {"cert-manager.io/issuer": "ca"}},
            "spec": {"tls": [{"hosts": [f"{name}.test"], "secretName": name}]},
        }
        kubectl("patch", f"ingress/{name}", "--type=merge", "--patch", json.dumps(tls))

        address = f"{name}.test:{urlsplit(cluster.ready['ingress']['https']).port or 443}"
        visit = ["curl", "--silent", "--cacert", "ca.crt", "--resolve", f"{address}:127.0.0.1", f"https://{address}"]
        expect(visit, f"page of {name}")
        # The mutating webhook records who has asked.
        expect_field(f"certificaterequest/{name}-1", ".spec.username", ACCOUNT)

        def serial() -> list[str]:
            lines = output(*visit, "--write-out", "%{certs}").splitlines()
            return [line for line in lines if line.startswith("Serial")]

        first = serial()
        assert first, "curl shows no serial number"
        renew(name)
        assert comes_true(lambda: serial() not in ([], first), TIMEOUT_S), "the old certificate is still served"


def renew(name: str) -> None:
    """What `cmctl renew` does."""
    condition = {"type": "Issuing", "status": "True", "reason": "ManuallyTriggered"}
    patch = [{"op": "add", "path": "/status/conditions/-", "value": condition}]

    expect_field(f"certificate/{name}", ".status.conditions[*].type", "Ready")
    kubectl("patch", f"certificate/{name}", "--subresource=status", "--type=json", "--patch", json.dumps(patch))
    expect_field(f"certificate/{name}", ".status.revision", "2")
