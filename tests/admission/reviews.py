"""Sends every verb to every kind and subresource. Observes the AdmissionReviews, and the variables of a policy."""

import json
import subprocess

from harness import comes_true, wait_for
from server import CONFIG_MAPS, ROOT, rules
from webhook import PHASES, Webhook

# Its example has no real signing request, and a new key on each side would differ in every review.
LEFT_OUT = "PodCertificateRequest"
VARIABLES = ["object", "oldObject", "request", "params"]
PODS = "/api/v1/namespaces/default/pods"
POD = {"spec": {"containers": [{"name": "web", "image": "web"}]}}
SETTLING_S = 5
MICRO_TIME = "2026-01-01T11:00:00.000000Z"


def observe(server):
    define_custom_kind(server)
    show_variables(server)

    seen = {}
    with Webhook(server) as webhook:
        for phase in PHASES:
            webhook.register(phase, phase)
        # It sees the other versions of these kinds converted.
        resources = ["configmaps", "events", "horizontalpodautoscalers/*", "shirts/*"]
        groups = ["", "autoscaling", "example.com"]
        rule = {"operations": ["*"], "apiGroups": groups, "apiVersions": ["v1"], "resources": resources}
        webhook.register("validating", "converted", rules=[rule], admissionReviewVersions=["v1beta1"])

        for case, *request in all_requests(server):
            webhook.reviews = {}
            answer = server.observe(*request)
            seen[case] = {"code": answer["code"], "audit": answer["audit"], **webhook.reviews}

    server.read_audit_log()
    for observed in seen.values():
        shown = [name for name in VARIABLES if f"show/{name}" in observed["audit"]]
        observed["policy"] = {name: json.loads(observed["audit"].pop(f"show/{name}")) for name in shown}
    return seen


def define_custom_kind(server):
    counted = {"type": "object", "properties": {"replicas": {"type": "integer", "default": 1}}}
    scale = {"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"}
    version = {
        "served": True,
        "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": counted, "status": counted}}},
        "subresources": {"status": {}, "scale": scale},
    }
    spec = {
        "group": "example.com",
        "scope": "Namespaced",
        "names": {"plural": "shirts", "kind": "Shirt"},
        "versions": [version | {"name": name, "storage": name == "v1"} for name in ["v1", "v2"]],
    }
    server.create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", "shirts.example.com", spec=spec)
    wait_for("the custom kind", lambda: "example.com/v2" in str(server.must("GET", "/apis")))


def show_variables(server):
    """CEL prints maps and lists as JSON."""
    server.create(CONFIG_MAPS, "parameters", data={"a": "b"})
    # policies.py compares these once.
    server.send("PATCH", f"{CONFIG_MAPS}/parameters", {"metadata": {"managedFields": [{}]}}, "merge-patch+json")
    spec = {
        "matchConstraints": {"resourceRules": rules("*")},
        "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
        "auditAnnotations": [{"key": name, "valueExpression": f"'%s'.format([dyn({name})])"} for name in VARIABLES],
        # Only validations get the namespace without its managedFields.
        "validations": [{"expression": "false", "messageExpression": "'%s'.format([dyn(namespaceObject)])"}],
    }
    reference = {"name": "parameters", "namespace": "default", "parameterNotFoundAction": "Allow"}
    server.bind("show", spec, validationActions=["Audit"], paramRef=reference)
    server.wait_for_policies()


def all_requests(server):
    """Yields the name of each case, its method, path, body and media type."""
    examples = read_examples()
    groups = server.must("GET", "/apis")["groups"]
    versions = [version["groupVersion"] for group in groups for version in group["versions"]]

    for version in ["v1", *sorted(each for each in versions if "beta" not in each)]:
        prefix = "/api/v1" if version == "v1" else f"/apis/{version}"
        served = {each["name"]: each for each in server.must("GET", prefix)["resources"]}
        for name, resource in sorted(served.items()):
            kind = resource["kind"]
            if "/" in name or "delete" not in resource["verbs"] or kind == LEFT_OUT:
                continue

            example = {"apiVersion": version, "kind": kind} | examples.get(f"{version} {kind}", examples[kind])
            path = f"{prefix}{'/namespaces/default' if resource['namespaced'] else ''}/{name}"
            parts = {key[len(name) :]: each for key, each in sorted(served.items()) if key.split("/")[0] == name}
            for case, *request in life_of(server, path, example, parts):
                yield f"{version} {name} {case}", *request

    yield from special_requests(server)


def read_examples():
    text = "apiVersion: example.com/v1\nkind: Examples\n" + (ROOT / "control/extremes/examples.yaml").read_text()
    as_json = ["kubectl", "label", "--local", "--filename=-", "--output=json", "a=b"]
    examples = json.loads(subprocess.check_output(as_json, input=text, text=True))

    examples["Lease"]["spec"]["renewTime"] = examples["events.k8s.io/v1 Event"]["eventTime"] = MICRO_TIME
    examples["Service"]["metadata"] = {}
    examples["Service"]["spec"]["clusterIP"] = "10.96.0.77"
    examples["Pod"]["metadata"].pop("finalizers")
    patch = examples["MutatingAdmissionPolicy"]["spec"]["mutations"][0]["jsonPatch"]
    patch["expression"] = "[JSONPatch{op: 'test', path: '/kind', value: object.kind}]"
    return examples | {"Namespace": {}, "Shirt": {"spec": {}, "status": {"replicas": 3}}}


def life_of(server, collection, example, parts):
    metadata = {"name": "web"} | example.get("metadata", {}) | {"labels": {"life": "short"}}
    example = example | {"metadata": metadata}
    path = f"{collection}/{metadata['name']}"

    yield "generate", "POST", f"{collection}?dryRun=All", example | {"metadata": {"generateName": "generated-"}}
    yield "create-by-apply", "PATCH", f"{path}?dryRun=All&fieldManager=a", example, "apply-patch+yaml"
    yield "create", "POST", f"{collection}?fieldManager=maker&fieldValidation=Warn", example

    # Controllers within an API server may write these. An update must not conflict with them.
    if example["kind"] in ["CustomResourceDefinition", "APIService", "FlowSchema"]:
        comes_true(lambda: is_settled(server.must("GET", path)), SETTLING_S)

    for part, resource in parts.items():
        if "update" in resource["verbs"] and part != "/proxy":
            yield from updates(server, path, part, resource["verbs"])

    yield "delete-dry", "DELETE", f"{path}?dryRun=All&gracePeriodSeconds=5&propagationPolicy=Foreground"
    if "deletecollection" in parts[""]["verbs"]:
        yield "deletecollection", "DELETE", f"{collection}?dryRun=All&labelSelector=life"
    uid = server.must("GET", path)["metadata"]["uid"]
    yield "delete", "DELETE", path, {"preconditions": {"uid": uid}, "propagationPolicy": "Background"}


def updates(server, path, part, verbs):
    stored = server.must("GET", path + part if "get" in verbs else path)
    dry = f"{path}{part}?dryRun=All"

    stored["metadata"].setdefault("annotations", {})["note"] = "a"
    yield f"update{part}", "PUT", dry, stored
    if "patch" not in verbs:
        return

    change = {"metadata": {"name": stored["metadata"]["name"], "annotations": {"note": "b"}}}
    typed = {key: stored[key] for key in ["apiVersion", "kind"]}
    yield f"patch{part}", "PATCH", dry, change, "merge-patch+json"
    yield f"apply{part}", "PATCH", f"{dry}&fieldManager=a&force=true", typed | change, "apply-patch+yaml"
    yield f"unchanged{part}", "PATCH", path + part, [], "json-patch+json"


def is_settled(item):
    conditions = item.get("status", {}).get("conditions") or []
    return any(each["type"] != "NamesAccepted" and each["status"] == "True" for each in conditions)


def special_requests(server):
    """No request gets as far as a connection: the pod has no node, and the others do not exist."""
    for name in ["a", "b"]:
        server.create(PODS, name, **POD)

    queries = {
        "exec": "command=ls&command=-l&container=web&stdin=true&tty=1",
        "attach": "stdout=true&container=",
        "portforward": "ports=80",
        "proxy": "",
        "proxy/a/b": "c=d",
    }
    for method in ["GET", "POST"]:
        for part, query in queries.items():
            yield f"connect {method} pods/{part}", method, f"{PODS}/a/{part}?{query}"
        yield f"connect {method} nodes", method, "/api/v1/nodes/absent/proxy/a"
        yield f"connect {method} services", method, "/api/v1/namespaces/default/services/https:absent:80/proxy/"

    target = {"target": {"name": "absent"}}
    yield "pods/binding", "POST", f"{PODS}/a/binding", {"metadata": {"name": "a"}} | target
    yield "bindings", "POST", "/api/v1/namespaces/default/bindings", {"metadata": {"name": "b"}} | target
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "a"}}
    yield "pods/eviction", "POST", f"{PODS}/a/eviction", eviction | {"deleteOptions": {"gracePeriodSeconds": 3}}
    yield "serviceaccounts/token", "POST", "/api/v1/namespaces/default/serviceaccounts/default/token", {"spec": {}}
    yield "orphan-dependents", "DELETE", f"{PODS}/b", {"orphanDependents": True}
    yield "create-by-update", "PUT", "/api/v1/namespaces/default/limitranges/new", {"metadata": {"name": "new"}}
    yield "invalid", "POST", PODS, {"metadata": {"name": "empty"}}
    yield "delete-absent", "DELETE", f"{PODS}/absent"
