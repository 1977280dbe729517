"""Stories about one workload, named `web`, with its Service, budget and nodes.

An act adds one step or a few. Acts avoid the races and ties that allowed.py lists.
"""

from script import CASCADES, for_pods

LABELS = {"app": "web"}
# After a refusal, a controller backs off for about as long as it has been refused.
RETRY_S = 30


class Workload:
    def __init__(self, script):
        self.script = script
        self.kind = type(self).__name__
        self.templates = []
        self.has_budget = False
        self.spec = self.first_spec()

    def tell(self):
        script = self.script
        script.begin(*self.surroundings())
        self.create()

        length = script.random.randint(6, 10)
        while len(script.steps) < length:
            script.one_of(*self.acts())()
        script.end()

    def surroundings(self):
        script = self.script
        if script.chance(0.35):
            spec = {"selector": LABELS, "ports": [{"port": 80, "targetPort": script.one_of("http", 9090)}]}
            spec |= script.some_of(clusterIP=["None"], publishNotReadyAddresses=[True, False])
            yield script.create("Service", "web", spec=spec)

        if script.chance(0.3):
            self.has_budget = True
            spec = {script.one_of("minAvailable", "maxUnavailable"): script.one_of(0, 1, 2, "50%")}
            spec |= script.some_of(unhealthyPodEvictionPolicy=["AlwaysAllow"])
            yield script.create("PodDisruptionBudget", "web", spec={"selector": {"matchLabels": LABELS}, **spec})

    def new_template(self, fate="ready", **fields):
        spec = self.script.pod_spec(f"web:{len(self.templates) + 1}", **fields)
        self.templates.append({"metadata": {"labels": LABELS, "annotations": {"fate": fate}}, "spec": spec})
        return self.templates[-1]

    def create(self, **metadata):
        shown = {field: value for field, value in self.spec.items() if "emplate" not in field and field != "selector"}
        self.script.step(f"create {self.kind} {shown}", self.script.create(self.kind, "web", metadata, spec=self.spec))

    def change(self, say=None, wait_s=0, **fields):
        self.spec |= fields
        operations = [{"op": "add", "path": f"/spec/{field}", "value": value} for field, value in fields.items()]
        self.script.step(say or f"set {fields}", self.script.patch(self.kind, "web", operations), wait_s=wait_s)

    def make_again(self):
        cascade = self.script.one_of("Orphan", *CASCADES)
        self.script.step(f"delete it: {cascade}", self.script.delete(self.kind, "web", cascade))
        self.create()

    def set_fate(self, fate, wait_s=0):
        self.script.step(f"a pod becomes {fate}", for_pods(self.script.annotate(fate=fate)), wait_s=wait_s)

    def lose_readiness(self):
        self.set_fate("unready")

    def refuse_by_webhook(self, act):
        script = self.script
        kind = "ValidatingWebhookConfiguration"
        webhook = {
            "name": "down.example.com",
            "admissionReviewVersions": ["v1"],
            "sideEffects": "None",
            "clientConfig": {"service": {"namespace": script.namespace, "name": "gone"}},
            "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": script.namespace}},
            "rules": [{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]}],
        }

        script.step(
            "a webhook refuses pods", script.create(kind, script.namespace, webhooks=[webhook]), needs="webhook"
        )
        act()
        script.step("remove the webhook", script.delete(kind, script.namespace), wait_s=RETRY_S, needs="webhook")


class LongRunning(Workload):
    def first_spec(self):
        return {"selector": {"matchLabels": LABELS}, "template": self.new_template()}

    def acts(self):
        of_pods = [self.lose_readiness, self.fail_pod, self.delete_pod, self.hang, self.relabel, self.drain]
        return [
            *of_pods,
            self.edit,
            self.edit,
            self.edit,
            self.roll_back,
            self.make_again,
            self.make_again,
            self.refuse,
        ]

    def edit(self):
        fate = self.script.one_of("ready", "unready")
        template = self.new_template(fate)
        self.change(f"edit to web:{len(self.templates)}, which will be {fate}", template=template)

    def roll_back(self):
        if len(self.templates) > 1:
            at = self.script.random.randrange(len(self.templates) - 1)
            self.change(f"roll back to web:{at + 1}", template=self.templates[at])

    def fail_pod(self):
        self.set_fate("failed")

    def delete_pod(self):
        self.script.step("delete a pod", for_pods(self.script.delete("Pod", "{pod}")))

    def hang(self):
        script = self.script
        script.step("pods will hang when they are deleted", for_pods(script.annotate(hangs="yes"), count=None))
        script.one_of(self.delete_pod, self.edit)()

        release = script.annotate(hangs=None)
        script.step("they stop hanging", *(for_pods(release, count=None, terminating=each) for each in [False, True]))

    def relabel(self):
        script = self.script
        script.step("relabel a pod", for_pods(script.patch("Pod", "{pod}", metadata={"labels": {"app": "debug"}})))

        if script.chance(0.5):
            script.step("label it back", for_pods(script.patch("Pod", "{pod}", metadata={"labels": LABELS}), "debug"))
        else:
            script.step("delete that pod", for_pods(script.delete("Pod", "{pod}"), "debug"), wait_s=RETRY_S)

    def drain(self):
        script = self.script
        node = script.own("a")
        script.step("cordon a", script.patch("Node", node, spec={"unschedulable": True}))

        # A second eviction would race with the replacement of the first pod.
        count = 1 if self.has_budget or len(self.templates) > 1 else None
        script.step(f"evict {count or 'all'} from a", for_pods(script.evict(), node=node, count=count))

    def refuse(self):
        self.refuse_by_webhook(self.script.one_of(self.delete_pod, self.edit))


class Replicated(LongRunning):
    def first_spec(self):
        return super().first_spec() | {"replicas": self.script.one_of(1, 2, 3, 3, 4)}

    def acts(self):
        return [*super().acts(), self.scale, self.scale, self.scale, self.exceed_quota]

    def scale(self):
        self.change(replicas=self.script.one_of(*(count for count in range(6) if count != self.spec["replicas"])))

    def exceed_quota(self):
        script = self.script
        pods_max = self.spec["replicas"] + 1 if self.has_one_creator() else 0
        quota = script.create("ResourceQuota", "pods", spec={"hard": {"pods": str(pods_max)}})

        script.step(f"a quota allows {pods_max} pods", quota, needs="quota")
        self.change(replicas=self.spec["replicas"] + 2)
        script.step("remove the quota", script.delete("ResourceQuota", "pods"), wait_s=RETRY_S, needs="quota")

    def has_one_creator(self):
        return len(self.templates) == 1 and self.spec.get("podManagementPolicy") != "Parallel"


class ReplicaSet(Replicated):
    def acts(self):
        # Among pods of several templates, the choice of one to delete is a tie.
        acts = [self.lose_readiness, self.fail_pod, self.delete_pod, self.relabel, self.drain, self.make_again]
        return [*acts, self.scale, self.scale, self.exceed_quota, self.add_stray]

    def add_stray(self):
        name = f"stray-{len(self.script.steps)}"
        spec = self.script.pod_spec("stray", schedulerName="none")
        self.script.step("create a pod that matches", self.script.create("Pod", name, {"labels": LABELS}, spec=spec))


class ReplicationController(ReplicaSet):
    def first_spec(self):
        return super().first_spec() | {"selector": LABELS}


class Deployment(Replicated):
    def first_spec(self):
        limits = [(0, 1), (1, 0), (2, 1), ("50%", "50%"), ("100%", 0), ("25%", "25%")]
        rolling = [{"rollingUpdate": {"maxSurge": surge, "maxUnavailable": down}} for surge, down in limits]
        strategy = self.script.one_of({"type": "Recreate"}, *rolling)
        return super().first_spec() | {"strategy": strategy} | self.script.some_of(revisionHistoryLimit=[0, 1])

    def acts(self):
        return [*super().acts(), self.pause, self.pause, self.edit, self.roll_back, self.miss_deadline]

    def miss_deadline(self):
        self.edit()
        self.change(progressDeadlineSeconds=1, wait_s=3)
        self.change(progressDeadlineSeconds=600)

    def pause(self):
        self.change(paused=True)
        self.script.one_of(self.edit, self.scale)()
        if self.script.chance(0.8):
            self.change(paused=False)


class StatefulSet(Replicated):
    def first_spec(self):
        script = self.script
        spec = super().first_spec() | {"serviceName": "web"}
        spec |= script.some_of(podManagementPolicy=["Parallel"], revisionHistoryLimit=[0, 1])

        if script.chance(0.5):
            spec["volumeClaimTemplates"] = [{"metadata": {"name": "data"}, "spec": script.claim_spec()}]
            spec["persistentVolumeClaimRetentionPolicy"] = self.retention()
        return spec

    def surroundings(self):
        yield from super().surroundings()
        if "volumeClaimTemplates" in self.spec:
            yield from (self.script.create_volume(f"pool-{at}") for at in range(12))

    def acts(self):
        return [*super().acts(), self.set_strategy, self.set_strategy, self.set_retention, self.shift]

    def retention(self):
        return {when: self.script.one_of("Retain", "Delete") for when in ["whenDeleted", "whenScaled"]}

    def set_retention(self):
        if "volumeClaimTemplates" in self.spec:
            self.change(persistentVolumeClaimRetentionPolicy=self.retention())

    def set_strategy(self):
        rolling = [{"type": "RollingUpdate", "rollingUpdate": {"partition": partition}} for partition in range(3)]
        self.change(updateStrategy=self.script.one_of({"type": "OnDelete"}, *rolling))

    def shift(self):
        self.change(ordinals={"start": self.script.one_of(0, 1, 2)})


class DaemonSet(LongRunning):
    def first_spec(self):
        limits = [(0, 1), (0, "100%"), (1, 0), ("100%", 0)]
        rolling = [{"rollingUpdate": {"maxSurge": surge, "maxUnavailable": down}} for surge, down in limits]
        strategy = self.script.one_of({"type": "OnDelete"}, *rolling)
        return super().first_spec() | {"updateStrategy": strategy} | self.script.some_of(revisionHistoryLimit=[0, 1])

    def acts(self):
        return [*super().acts(), self.add_node, self.taint, self.taint, self.relabel_node]

    def create(self):
        # Kubernetes takes an adopted pod for updated if this number happens to be the pod's.
        super().create(annotations={"deprecated.daemonset.template.generation": str(100 * len(self.script.steps))})

    def fail_pod(self):
        self.set_fate("failed", wait_s=12)

    def add_node(self):
        self.script.step("add the node c", self.script.create_node("c"))

    def taint(self):
        script = self.script
        taints = script.one_of([], *([{"key": "repair", "effect": effect}] for effect in ["NoSchedule", "NoExecute"]))
        script.step(f"set the taints of b to {taints}", script.patch("Node", script.own("b"), spec={"taints": taints}))

    def relabel_node(self):
        script = self.script
        for say, value in [("b stops matching", None), ("b matches again", script.namespace)]:
            script.step(say, script.patch("Node", script.own("b"), metadata={"labels": {"story": value}}))


class Job(Workload):
    failures = 0

    def first_spec(self):
        script = self.script
        spec = {"template": self.new_template(restartPolicy="Never"), "parallelism": script.one_of(1, 2, 3)}
        spec |= script.some_of(completions=[1, 3, 5], backoffLimit=[0, 1], suspend=[True, False, False])
        spec |= script.some_of(podReplacementPolicy=["Failed"], ttlSecondsAfterFinished=[0, 86400, 86400])
        actions = ["FailJob", "Ignore", "Count"]

        if script.chance(0.4):
            spec |= {"completionMode": "Indexed", "completions": script.one_of(2, 4)}
            spec |= script.some_of(
                successPolicy=[{"rules": [{"succeededCount": 2}]}, {"rules": [{"succeededIndexes": "1"}]}]
            )
            if script.chance(0.5):
                spec |= {"backoffLimitPerIndex": script.one_of(0, 1)} | script.some_of(maxFailedIndexes=[0, 1])
                actions.append("FailIndex")

        if script.chance(0.4):
            on_exit = {"action": script.one_of(*actions), "onExitCodes": {"operator": "In", "values": [1]}}
            on_eviction = {"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]}
            spec["podFailurePolicy"] = {"rules": [on_exit, on_eviction]}
        return spec

    def acts(self):
        acts = [self.succeed, self.lose_pod, self.suspend] * 2
        return [*acts, self.succeed, self.lose_readiness, self.scale, self.make_again, self.expire, self.refuse]

    def make_again(self):
        # The image tells its pods from orphans.
        self.spec["template"] = self.new_template(restartPolicy="Never")
        super().make_again()

    def succeed(self):
        self.set_fate("succeeded")

    def lose_pod(self):
        script = self.script
        ways = {"fails": script.annotate(fate="failed"), "is deleted": script.delete("Pod", "{pod}")}
        say, request = script.one_of(*ways.items(), ("is evicted", script.evict()))

        # The backoff starts at 10 s, and doubles.
        if self.failures < 2:
            script.step(f"a pod {say}", for_pods(request), wait_s=2 + 10 * 2**self.failures)
            self.failures += 1

    def suspend(self):
        if not self.spec.get("suspend"):
            self.change(suspend=True)
        self.change(suspend=False)

    def scale(self):
        fewer = 0 if "completionMode" in self.spec else 1
        self.change(parallelism=self.script.one_of(fewer, self.spec["parallelism"] + 1))

    def expire(self):
        if len(self.script.steps) > 4 and not self.spec.get("suspend"):
            self.change(activeDeadlineSeconds=1, wait_s=2)
            del self.spec["activeDeadlineSeconds"]

    def refuse(self):
        self.refuse_by_webhook(self.succeed)


class CronJob(Workload):
    """Runs once a year. Moving that time a minute on makes a run overdue, so no story waits for the clock."""

    def first_spec(self):
        script = self.script
        spec = {"schedule": "0 0 1 1 *", "concurrencyPolicy": script.one_of("Allow", "Forbid", "Replace")}
        limits = script.some_of(successfulJobsHistoryLimit=[0, 1], failedJobsHistoryLimit=[0, 2])
        return spec | limits | {"jobTemplate": self.new_job()}

    def new_job(self):
        return {"spec": {"backoffLimit": 0, "template": self.new_template(restartPolicy="Never")}}

    def create(self):
        super().create()
        long_ago = {"lastScheduleTime": "2000-06-01T00:00:00Z"}
        self.script.step("a run is overdue", self.script.patch(self.kind, "web/status", status=long_ago))

    def acts(self):
        return [*[self.become_due, self.finish] * 3, self.make_again]

    def become_due(self):
        # An edit of the schedule starts nothing until the next change.
        schedule = f"{len(self.templates)} 0 1 1 *"
        self.change("suspend it, and miss a run", suspend=True, schedule=schedule, jobTemplate=self.new_job())
        self.change(suspend=False)

    def finish(self):
        self.set_fate(self.script.one_of("succeeded", "failed"))
