"""Builds the steps and requests of a story, in the format that stories.py defines."""

import copy

# The API version and resource of each kind that is compared.
COMPARED = {
    "ConfigMap": ("v1", "configmaps"),
    "ControllerRevision": ("apps/v1", "controllerrevisions"),
    "CronJob": ("batch/v1", "cronjobs"),
    "DaemonSet": ("apps/v1", "daemonsets"),
    "Deployment": ("apps/v1", "deployments"),
    "EndpointSlice": ("discovery.k8s.io/v1", "endpointslices"),
    "Endpoints": ("v1", "endpoints"),
    "Job": ("batch/v1", "jobs"),
    "Namespace": ("v1", "namespaces"),
    "Node": ("v1", "nodes"),
    "PersistentVolume": ("v1", "persistentvolumes"),
    "PersistentVolumeClaim": ("v1", "persistentvolumeclaims"),
    "Pod": ("v1", "pods"),
    "PodDisruptionBudget": ("policy/v1", "poddisruptionbudgets"),
    "ReplicaSet": ("apps/v1", "replicasets"),
    "ReplicationController": ("v1", "replicationcontrollers"),
    "ResourceQuota": ("v1", "resourcequotas"),
    "Service": ("v1", "services"),
    "ServiceAccount": ("v1", "serviceaccounts"),
    "StatefulSet": ("apps/v1", "statefulsets"),
}
SETTINGS = {
    "CustomResourceDefinition": ("apiextensions.k8s.io/v1", "customresourcedefinitions"),
    "PriorityClass": ("scheduling.k8s.io/v1", "priorityclasses"),
    "StorageClass": ("storage.k8s.io/v1", "storageclasses"),
    "ValidatingWebhookConfiguration": ("admissionregistration.k8s.io/v1", "validatingwebhookconfigurations"),
}
CLUSTER_SCOPED = {"Namespace", "Node", "PersistentVolume", *SETTINGS}
CASCADES = ["Background", "Foreground", "Orphan"]
HOSTNAME = "kubernetes.io/hostname"


def api_path(api_version):
    return "/api/v1" if api_version == "v1" else f"/apis/{api_version}"


class Script:
    def __init__(self, namespace, random):
        self.namespace = namespace
        self.random = random
        self.kinds = COMPARED | SETTINGS
        self.steps = []

    def one_of(self, *choices):
        return self.random.choice(choices)

    def chance(self, probability):
        return self.random.random() < probability

    def some_of(self, **choices):
        """Leaves out half of the fields, and chooses a value for each of the others."""
        return {field: self.one_of(*values) for field, values in choices.items() if self.chance(0.5)}

    def step(self, say, *requests, **options):
        options = {name: value for name, value in options.items() if value}
        self.steps.append({"say": say, "requests": copy.deepcopy(list(requests)), **options})

    def begin(self, *requests, nodes="ab"):
        namespace = self.create("Namespace", self.namespace)
        self.step("create the namespace and nodes", namespace, *map(self.create_node, nodes), *requests)

    def end(self):
        if self.chance(0.15):
            self.step("delete the namespace", self.delete("Namespace", self.namespace), wait_s=30)

    def own(self, name):
        """The name of a cluster-scoped object."""
        return f"{self.namespace}-{name}"

    def path(self, kind):
        api_version, resource = self.kinds[kind]
        scope = "" if kind in CLUSTER_SCOPED else f"/namespaces/{self.namespace}"
        return f"{api_path(api_version)}{scope}/{resource}"

    def create(self, kind, name, metadata=None, **fields):
        body = {"apiVersion": self.kinds[kind][0], "kind": kind, "metadata": {"name": name, **(metadata or {})}}
        return {"method": "POST", "path": self.path(kind), "body": body | fields}

    def patch(self, kind, name, operations=None, **fields):
        return {"method": "PATCH", "path": f"{self.path(kind)}/{name}", "body": operations or fields}

    def delete(self, kind, name, cascade="Background"):
        body = {"apiVersion": "v1", "kind": "DeleteOptions", "propagationPolicy": cascade}
        return {"method": "DELETE", "path": f"{self.path(kind)}/{name}", "body": body}

    def evict(self):
        body = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "{pod}"}}
        return {"method": "POST", "path": self.path("Pod") + "/{pod}/eviction", "body": body}

    def annotate(self, pod="{pod}", **annotations):
        return self.patch("Pod", pod, metadata={"annotations": annotations})

    def reference(self, kind, name, **fields):
        uid = f"{{uid {self.path(kind)}/{name}}}"
        return {"apiVersion": self.kinds[kind][0], "kind": kind, "name": name, "uid": uid, **fields}

    def create_node(self, letter):
        name = self.own(letter)
        room = {"cpu": "100", "memory": "1000Gi", "pods": "100"}
        status = {"capacity": room, "allocatable": room, "conditions": [{"type": "Ready", "status": "True"}]}
        return self.create("Node", name, {"labels": {"story": self.namespace, HOSTNAME: name}}, status=status)

    def create_volume(self, name, size_gi=1, mode="ReadWriteOnce", **fields):
        spec = {"capacity": {"storage": f"{size_gi}Gi"}, "accessModes": [mode], "storageClassName": self.namespace}
        source = {"hostPath": {"path": "/nowhere"}}
        return self.create("PersistentVolume", self.own(name), spec=spec | source | fields)

    def claim_spec(self, size_gi=1, mode="ReadWriteOnce"):
        resources = {"requests": {"storage": f"{size_gi}Gi"}}
        return {"accessModes": [mode], "resources": resources, "storageClassName": self.namespace}

    def is_node(self, letter):
        return {"matchExpressions": [{"key": HOSTNAME, "operator": "In", "values": [self.own(letter)]}]}

    def pod_spec(self, image, **fields):
        # The preference outweighs all other scores, so that the scheduler has no tie to break.
        preferences = [{"weight": 100, "preference": self.is_node("a")}]
        return {
            "containers": [{"name": "main", "image": image, "ports": [{"name": "http", "containerPort": 8080}]}],
            "nodeSelector": {"story": self.namespace},
            "affinity": {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": preferences}},
            "automountServiceAccountToken": False,
            "terminationGracePeriodSeconds": 1,
            **fields,
        }


def for_pods(request, app="web", count=1, node=None, terminating=False):
    return request | {"pods": {"labels": {"app": app}, "node": node, "terminating": terminating, "count": count}}
