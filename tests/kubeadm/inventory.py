"""What a cluster holds and runs at one moment, and how that differs at a later one."""

import json

# These expire, or are computed for each request.
PASSING = ["events", "events.events.k8s.io", "componentstatuses", "certificatesigningrequests.certificates.k8s.io"]
# Outside the users' namespaces.
USERS_KINDS = ["PersistentVolume", "CustomResourceDefinition", "ValidatingWebhookConfiguration", "DaemonSet"]
# Kontiki serves a later release of Kubernetes, and an upgrade to that would add them too.
NEWER_DEFAULTS = [(".spec.updateStrategy.rollingUpdate.maxUnavailable", 1)]


def objects(client):
    """Returns all lasting objects by `apiVersion/kind/namespace/name`."""
    resources = client.run("kubectl api-resources --verbs=list,watch -o name").split()
    lasting = ",".join(resource for resource in resources if resource not in PASSING)
    items = json.loads(client.run(f"kubectl get {lasting} --all-namespaces -o json"))["items"]
    return {key(item): item for item in items if not belongs_to_a_process(item)}


def key(item):
    metadata = item["metadata"]
    return "/".join([item["apiVersion"], item["kind"], metadata.get("namespace", ""), metadata["name"]])


def belongs_to_a_process(item):
    """The mirror of a static pod and the Lease of an API server go with the old control plane."""
    metadata = item["metadata"]
    is_mirror = "kubernetes.io/config.mirror" in metadata.get("annotations", {})
    return is_mirror or "apiserver.kubernetes.io/identity" in metadata.get("labels", {})


def assert_kept(before, after):
    """Every object has its uid. Those of users have their content too: a control plane maintains only its own."""
    differences = []
    for name, old in before.items():
        if name not in after:
            differences.append(f"{name} is gone")
        elif old["metadata"]["uid"] != after[name]["metadata"]["uid"]:
            differences.append(f"{name} has another uid")
        elif is_a_users(old):
            differences += [f"{name} {change}" for change in changes(content(old), content(after[name]))]

    assert not differences, "\n".join(differences)
    print(f"  {len(before)} objects kept their uids, and {sum(map(is_a_users, before.values()))} their content")


def is_a_users(item):
    return item["metadata"].get("namespace") in ["shop", "past"] or item["kind"] in USERS_KINDS


def content(item):
    metadata = {name: value for name, value in item["metadata"].items() if name != "resourceVersion"}
    fields = leaves(item | {"metadata": metadata, "status": None})
    return dict(field for field in fields if field not in NEWER_DEFAULTS)


def leaves(value, path=""):
    """Yields the path and the value of each field that has no fields of its own."""
    if value and isinstance(value, dict | list):
        for name, child in value.items() if isinstance(value, dict) else enumerate(value):
            yield from leaves(child, f"{path}.{name}")
    else:
        yield path, value


def containers(site):
    """Returns the ID of each pod's container, or None if containerd does not run it. The API alone may be behind."""
    tasks = [line.split() for node in site.nodes for line in node.run("ctr -n k8s.io tasks list").splitlines()]
    running = {f"containerd://{task}" for task, _, status in tasks if status == "RUNNING"}

    found = {}
    for pod in json.loads(site.client.run("kubectl get pods --all-namespaces -o json"))["items"]:
        if not belongs_to_a_process(pod):
            container = pod["status"].get("containerStatuses", [{}])[0].get("containerID")
            found[pod["metadata"]["name"]] = container if container in running else None
    return found


def readiness(client):
    """Returns the Ready condition of each node and pod, with the time of its last change."""
    found = {}
    for item in json.loads(client.run("kubectl get nodes,pods --all-namespaces -o json"))["items"]:
        for condition in item["status"].get("conditions", []):
            if condition["type"] == "Ready" and not belongs_to_a_process(item):
                found[key(item)] = (condition["status"], condition["lastTransitionTime"])
    return found


def assert_same(what, before, after):
    assert before == after, "\n".join([f"{what} changed:", *changes(before, after)])


def changes(before, after):
    pairs = {name: (before.get(name, "absent"), after.get(name, "absent")) for name in before | after}
    return [f"{name}: {old} became {new}" for name, (old, new) in pairs.items() if old != new]
