"""Lets webhooks give odd answers. Observes what the client gets, and the audit annotations."""

import base64
import json

from server import CONFIG_MAPS
from webhook import PHASES, Webhook


def patch(operations):
    return {"patchType": "JSONPatch", "patch": base64.b64encode(json.dumps(operations).encode()).decode()}


def add(path, value):
    return patch([{"op": "add", "path": path, "value": value}])


def deny(**status):
    return {"allowed": False, "status": status}


RESPONSES = {
    "plain": {},
    "null-fields": dict.fromkeys(["patch", "patchType", "status", "warnings", "auditAnnotations"]),
    "unknown-field": {"colour": "blue"},
    "allowed-with-failure": {"status": {"code": 500, "status": "Failure", "message": "ignored"}},
    "allowed-as-text": {"allowed": "true"},
    "other-uid": {"uid": "other"},
    "no-response": {"envelope": {"response": None}},
    "no-type": {"envelope": {"apiVersion": "", "kind": ""}},
    "warnings": {"warnings": ["a", "a", "", 'quoted "b" \\', "line\nbreak", "x" * 300]},
    "annotations": {"auditAnnotations": {"good": "a", "no spaces": "b", "a/b": "c", "empty": ""}},
    "deny": {"allowed": False, "warnings": ["still shown"]},
    "deny-with-success": deny(code=200, status="Success", message="no"),
    "deny-with-reason": deny(code=409, reason="AlreadyExists"),
    "deny-with-own-reason": deny(code=403, reason="Closed on Sundays"),
    "deny-with-causes": deny(code=422, reason="Invalid", details={"causes": [{"field": "a", "message": "b"}]}),
    "deny-with-null-details": deny(code=429, reason="TooManyRequests", details=None),
    "deny-with-patch": deny(message="no") | add("/data/c", "d"),
    "patch-null": patch(None),
    "patch-empty": patch([]),
    "patch-object": patch({}),
    "patch-without-type": add("/data/c", "d") | {"patchType": None},
    "patch-of-other-type": add("/data/c", "d") | {"patchType": "MergePatch"},
    "type-without-patch": {"patchType": "JSONPatch"},
    "add": add("/data/c", "<d>"),
    "add-same": add("/data/a", "b"),
    "add-null": add("/data", None),
    "add-empty": add("/metadata/annotations", {}),
    "add-unknown": add("/colour", "blue"),
    "add-wrong-type": add("/data/c", 1),
    "add-invalid": add("/data/c d", "e"),
    "add-below-absent": add("/metadata/annotations/a", "b"),
    "replace-absent": patch([{"op": "replace", "path": "/data/c", "value": "d"}]),
    "replace-below-absent": patch([{"op": "replace", "path": "/a/b", "value": "d"}]),
    "remove-absent": patch([{"op": "remove", "path": "/data/c"}]),
    "move": patch([{"op": "move", "from": "/data/a", "path": "/data/c"}]),
    "test-fails": patch([{"op": "test", "path": "/data/a", "value": "c"}]),
    "unknown-operation": patch([{"op": "fly", "path": "/data"}]),
    "metadata-whole": add("/metadata", {"name": "sample"}),
    "metadata-name": add("/metadata/name", "other"),
    "metadata-namespace": add("/metadata/namespace", "kube-system"),
    "metadata-no-namespace": add("/metadata/namespace", ""),
    "metadata-uid": add("/metadata/uid", "chosen"),
    "metadata-creation": add("/metadata/creationTimestamp", None),
    "no-kind": patch([{"op": "remove", "path": "/kind"}, {"op": "remove", "path": "/apiVersion"}]),
}
SETTINGS = {"v1": {}, "v1beta1": {"admissionReviewVersions": ["v1beta1"]}, "ignored": {"failurePolicy": "Ignore"}}


def observe(server):
    seen = {}
    with Webhook(server) as webhook:
        for phase in PHASES:
            for variant, settings in SETTINGS.items():
                name = f"{phase}-{variant}"
                webhook.register(phase, name, objectSelector={"matchLabels": {"case": name}}, **settings)
                seen |= observe_webhook(server, webhook, name)

    server.read_audit_log()
    return seen


def observe_webhook(server, webhook, name):
    sample = {"metadata": {"name": "sample", "labels": {"case": name}}, "data": {"a": "b"}}
    path = f"{CONFIG_MAPS}/sample"

    seen = {}
    for method, target, body in [("POST", CONFIG_MAPS, sample), ("PUT", path, sample), ("DELETE", path, None)]:
        for case, response in RESPONSES.items():
            webhook.responses = {name: response}
            seen[f"{name} {method} {case}"] = server.observe(method, f"{target}?dryRun=All", body)

        webhook.responses = {}
        server.must(method, target, body)
    return seen
