"""Stories about owners across kinds, about claims, and about where pods go."""

from script import CASCADES, HOSTNAME

# Kubernetes' garbage collector looks for new kinds every 30 s, and waits as long for one that it cannot list.
DISCOVERY_S = 35


class Theme:
    def __init__(self, script):
        self.script = script

    def take(self, items):
        return items.pop(self.script.random.randrange(len(items)))


class Owners(Theme):
    def tell(self):
        script = self.script
        script.begin()
        objects = []
        held = []

        for at in range(script.random.randint(4, 6)):
            kind = script.one_of("ConfigMap", "ServiceAccount", "Pod", "Deployment")
            name = f"object-{at}"
            owners = script.random.sample(objects, min(at, script.one_of(1, 1, 2)))
            is_held = script.chance(0.25)
            self.create(kind, name, owners, is_held)
            objects.append((kind, name))
            if is_held:
                held.append((kind, name))

        for _ in range(3):
            self.delete(*self.take(objects))
        for kind, name in held:
            first = "/metadata/finalizers/0"
            release = [{"op": "test", "path": first, "value": "example.com/hold"}, {"op": "remove", "path": first}]
            script.step(f"remove the finalizer of {name}", script.patch(kind, name, release))
        script.end()

    def create(self, kind, name, owners, is_held=False):
        script = self.script
        references = [script.reference(*owner, blockOwnerDeletion=script.chance(0.7)) for owner in owners]
        metadata = {"ownerReferences": references, "finalizers": ["example.com/hold"] if is_held else []}
        template = {"metadata": {"labels": {"app": name}}, "spec": script.pod_spec(name)}
        fields = {
            "Pod": {"spec": template["spec"]},
            "Deployment": {"spec": {"selector": {"matchLabels": {"app": name}}, "template": template}},
        }

        blocks = {reference["name"]: reference["blockOwnerDeletion"] for reference in references}
        say = f"create {kind} {name}{' with a finalizer' * is_held}; owners, and whether it blocks them: {blocks}"
        script.step(say, script.create(kind, name, metadata, **fields.get(kind, {})))

    def delete(self, kind, name, **options):
        cascade = self.script.one_of(*CASCADES)
        self.script.step(f"delete {name}: {cascade}", self.script.delete(kind, name, cascade), **options)


class CustomOwners(Owners):
    def tell(self):
        script = self.script
        group = f"{script.namespace}.example.com"
        definition = ("CustomResourceDefinition", f"kilns.{group}")
        script.kinds["Kiln"] = (f"{group}/v1", "kilns")
        spec = {"group": group, "scope": "Namespaced", "names": {"kind": "Kiln", "plural": "kilns"}}
        spec["versions"] = [version("v1", is_stored=True)]

        script.begin()
        script.step("define Kilns", script.create(*definition, spec=spec), needs="definition", wait_s=DISCOVERY_S)
        self.create("ConfigMap", "top", [])
        self.create("Kiln", "kiln", [("ConfigMap", "top")])

        if script.chance(0.5):
            self.create("Deployment", "web", [("Kiln", "kiln")])
            self.delete(*script.one_of(("ConfigMap", "top"), ("Kiln", "kiln")), wait_s=DISCOVERY_S)
            return

        service = {"namespace": script.namespace, "name": "gone"}
        webhook = {"conversionReviewVersions": ["v1"], "clientConfig": {"service": service}}
        spec = {"versions": [version("v1", is_stored=False), version("v2", is_stored=True)]}
        spec["conversion"] = {"strategy": "Webhook", "webhook": webhook}
        script.step("their conversion webhook is down", script.patch(*definition, spec=spec), needs="webhook", wait_s=5)
        self.create("Deployment", "unrelated", [])
        self.delete("Deployment", "unrelated", wait_s=DISCOVERY_S)


def version(name, is_stored):
    return {"name": name, "served": True, "storage": is_stored, "schema": {"openAPIV3Schema": {"type": "object"}}}


class Claims(Theme):
    def tell(self):
        script = self.script
        binding = script.one_of("Immediate", "WaitForFirstConsumer")
        fields = {"provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": binding}
        self.mode = script.one_of("ReadWriteOnce", "ReadWriteOncePod")
        self.claims = []
        self.objects = [("PersistentVolume", script.own(f"size-{size_gi}")) for size_gi in [2, 4]]

        on_b = {"required": {"nodeSelectorTerms": [script.is_node("b")]}}
        volumes = [script.create_volume(f"size-{size_gi}", size_gi, self.mode, nodeAffinity=on_b) for size_gi in [2, 4]]
        script.begin(script.create("StorageClass", script.namespace, **fields))
        script.step(f"create volumes of 2 and 4 Gi on b: {self.mode}, {binding}", *volumes)

        self.claim("claim")
        for at in range(7):
            script.one_of(self.claim, self.mount, self.mount, self.mount_ephemeral, self.delete, self.delete)(
                f"object-{at}"
            )
        script.end()

    def claim(self, name):
        script = self.script
        size_gi = script.one_of(1, 1, 3, 5)
        spec = script.claim_spec(size_gi, self.mode)
        script.step(f"claim {size_gi} Gi as {name}", script.create("PersistentVolumeClaim", name, spec=spec))
        self.claims.append(name)
        self.objects.append(("PersistentVolumeClaim", name))

    def mount(self, name):
        claim = self.script.one_of(*self.claims)
        self.run(name, claim, persistentVolumeClaim={"claimName": claim})

    def mount_ephemeral(self, name):
        template = {"spec": self.script.claim_spec(mode=self.mode)}
        self.run(name, "an ephemeral volume", ephemeral={"volumeClaimTemplate": template})

    def run(self, name, what, **source):
        spec = self.script.pod_spec(name, volumes=[{"name": "data", **source}])
        self.script.step(f"the pod {name} mounts {what}", self.script.create("Pod", name, spec=spec))
        self.objects.append(("Pod", name))

    def delete(self, _):
        if self.objects:
            kind, name = self.take(self.objects)
            self.script.step(f"delete {kind} {name}", self.script.delete(kind, name))


class Placement(Theme):
    """Each pod has its own priority, which decides the order of the queue and of victims."""

    def tell(self):
        script = self.script
        priorities = script.random.sample(range(1, 10), 6)
        script.begin(*map(self.create_class, priorities))
        pods = []

        for priority in priorities:
            pods.append(f"priority-{priority}")
            self.run(pods[-1], priority)
            if script.chance(0.2):
                name = self.take(pods)
                end = script.one_of(script.delete("Pod", name), script.annotate(name, fate="succeeded"))
                script.step(f"{name} ends by {end['method']}", end)

    def create_class(self, priority):
        policy = "Never" if priority == 7 else "PreemptLowerPriority"
        return self.script.create("PriorityClass", self.script.own(priority), value=priority, preemptionPolicy=policy)

    def run(self, name, priority):
        script = self.script
        cores = script.one_of(20, 40, 70)
        app = script.one_of("red", "blue")
        spec = script.pod_spec(name, priorityClassName=script.own(priority))
        spec["containers"][0]["resources"] = {"requests": {"cpu": str(cores)}}

        rule = script.one_of("nothing", "nothing", "podAffinity", "podAntiAffinity", "spread")
        term = {"topologyKey": HOSTNAME, "labelSelector": {"matchLabels": {"app": "red"}}}
        if rule == "spread":
            spec["topologySpreadConstraints"] = [{"maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule", **term}]
        elif rule != "nothing":
            spec["affinity"][rule] = {"requiredDuringSchedulingIgnoredDuringExecution": [term]}

        say = f"create the {app} pod {name} with {cores} of 100 cores; towards red ones: {rule}"
        script.step(say, script.create("Pod", name, {"labels": {"app": app}}, spec=spec))
