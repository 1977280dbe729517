"""Generates manifests. A manifest is a set of choices, so that a change is a few choices made again."""

import random

DEFINITION = {
    "apiVersion": "apiextensions.k8s.io/v1",
    "kind": "CustomResourceDefinition",
    "metadata": {"name": "widgets.plan.example"},
    "spec": {
        "group": "plan.example",
        "scope": "Namespaced",
        "names": {"kind": "Widget", "plural": "widgets"},
        "versions": [{"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {
            "type": "object",
            "properties": {"spec": {"type": "object", "properties": {
                "size": {"type": "integer", "default": 1, "maximum": 9},
                "colour": {"type": "string"},
                "tags": {"type": "array", "items": {"type": "string"}},
                "settings": {"type": "object", "additionalProperties": {"type": "string"}},
                "parts": {
                    "type": "array",
                    "x-kubernetes-list-type": "map",
                    "x-kubernetes-list-map-keys": ["name"],
                    "items": {
                        "type": "object",
                        "required": ["name"],
                        "properties": {"name": {"type": "string"}, "value": {"type": "string"}},
                    },
                },
            }}},
        }}}],
    },
}  # fmt: skip

# A choice of None leaves the field out.
NULL = "an explicit null"


def pairs(rng: random.Random) -> dict | None:
    keys = rng.sample("abcd", rng.randint(0, 3))
    return {key: rng.choice(["one", "two"]) for key in keys} or rng.choice([None, None, {}])


def named(rng: random.Random) -> list | None:
    return [{"name": key.upper(), "value": value} for key, value in (pairs(rng) or {}).items()] or None


def one_of(*values):
    return lambda rng: rng.choice(values)


def some_of(*values):
    return lambda rng: rng.sample(values, rng.randint(1, len(values)))


CHOICES = {
    "workload": one_of("Deployment", "Deployment", "Deployment", "StatefulSet", "DaemonSet", None),
    "others": lambda rng: rng.sample(["Service", "ConfigMap", "Secret", "Widget", "Job"], rng.randint(1, 3)),
    "labels": pairs,
    "annotations": pairs,
    "replicas": one_of(None, None, 0, 1, 2, 2, NULL),
    "strategy": one_of(None, None, {"type": "Recreate"}, {"rollingUpdate": {"maxSurge": 2}}),
    "pod_labels": pairs,
    "env": named,
    "sidecar": one_of(False, False, True),
    "ports": one_of(None, [{"containerPort": 80}], [{"containerPort": 81, "name": "b"}, {"containerPort": 80}]),
    "resources": one_of(None, {}, {"requests": {"cpu": "0.001"}}, {"limits": {"memory": "64Mi"}}, NULL),
    "volume": one_of(None, {"emptyDir": {}}, {"configMap": {"name": "web", "optional": True}}),
    "tolerations": one_of(None, [{"key": "a", "operator": "Exists"}], [{"key": "b", "operator": "Exists"}]),
    "service_type": one_of(None, "ClusterIP", "NodePort"),
    "service_ports": some_of(
        {"name": "http", "port": 80},
        {"name": "admin", "port": 81, "targetPort": 8081},
        {"name": "dns", "port": 53, "protocol": "UDP"},
    ),
    "data": pairs,
    "immutable": one_of(*[None] * 7, True),
    "secret_field": one_of("stringData", "stringData", "data"),
    "size": one_of(None, None, 2, 3, NULL),
    "colour": one_of(None, "red", "blue"),
    "tags": one_of(None, ["x"], ["y", "x"]),
    "parts": named,
    "job_command": one_of("true", "true", "false"),
    "has_hook": one_of(False, False, True),
}
MISTAKES = [("size", 10), ("replicas", -1), ("typo", True)]


def fresh(rng: random.Random) -> dict:
    return {name: choose(rng) for name, choose in CHOICES.items()} | {"typo": None}


def changed(rng: random.Random, choices: dict) -> dict:
    return choices | {name: CHOICES[name](rng) for name in rng.sample(sorted(CHOICES), rng.choice([0, 3, 6, 9]))}


def mistaken(rng: random.Random, choices: dict) -> dict:
    return choices | dict([rng.choice(MISTAKES)])


def written(value):
    if isinstance(value, dict):
        return {key: written(field) for key, field in value.items() if field is not None}
    if isinstance(value, list):
        return [written(item) for item in value]
    return None if value == NULL else value


def container(name: str, command: str = "exec sleep 600") -> dict:
    return {"name": name, "image": "busybox", "imagePullPolicy": "Never", "command": ["sh", "-c", command]}


def workload(choices: dict) -> dict:
    main = container("web") | {field: choices[field] for field in ["env", "ports", "resources"]}
    pod = {
        "containers": [main] + [container("side")] * choices["sidecar"],
        "volumes": choices["volume"] and [{"name": "files"} | choices["volume"]],
        "tolerations": choices["tolerations"],
        "terminationGracePeriodSeconds": 0,
    }
    template = {"metadata": {"labels": {"app": "web"} | (choices["pod_labels"] or {})}, "spec": pod}
    return {
        "selector": {"matchLabels": {"app": "web"}},
        "template": template,
        "replicas": None if choices["workload"] == "DaemonSet" else choices["replicas"],
        "strategy": choices["strategy"] if choices["workload"] == "Deployment" else None,
    }


def objects(choices: dict, is_chart: bool) -> list[dict]:
    metadata = {"name": "web", "labels": choices["labels"], "annotations": choices["annotations"]}
    data = choices["data"]
    secret = data and {key: {"one": "b25l", "two": "dHdv"}[value] for key, value in data.items()}
    widget = {field: choices[field] for field in ["size", "colour", "tags", "parts"]} | {"settings": data}
    job = {"restartPolicy": "Never", "containers": [container("job", choices["job_command"])]}
    bodies = {
        "Service": ("v1", {"spec": {"type": choices["service_type"], "ports": choices["service_ports"]}}),
        "ConfigMap": ("v1", {"data": data, "immutable": choices["immutable"], "dta": choices["typo"]}),
        "Secret": ("v1", {choices["secret_field"]: secret, "imutable": choices["typo"]}),
        "Widget": ("plan.example/v1", {"spec": widget | {"sise": choices["typo"]}}),
        "Job": ("batch/v1", {"spec": {"suspend": True, "template": {"spec": job}}}),
        choices["workload"]: ("apps/v1", {"spec": workload(choices)}),
    }

    kinds = choices["others"] + [kind for kind in [choices["workload"]] if kind]
    made = [{"apiVersion": bodies[kind][0], "kind": kind, "metadata": metadata} | bodies[kind][1] for kind in kinds]
    if is_chart and choices["has_hook"]:
        hook = {"name": "hook", "annotations": {"helm.sh/hook": "pre-install,pre-upgrade"}}
        made.append({"apiVersion": "v1", "kind": "ConfigMap", "metadata": hook, "data": data, "immutable": True})
    return [written(one) for one in made]
