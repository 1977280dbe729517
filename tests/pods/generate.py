"""Generates pods, with the objects and the directories of the node that they need."""

from dataclasses import dataclass, field

IMAGE = "kontiki.test/probe:1"
NODE = "node"
HOST_PATHS = "/var/lib/host"
SCRIPT = "#!/bin/sh\n"
CAPABILITIES = ["NET_ADMIN", "SYS_PTRACE", "SYS_ADMIN", "SYS_NICE", "IPC_LOCK", "NET_BIND_SERVICE", "MKNOD", "CHOWN"]
# Objects that all pods share.
COMMON = [
    {"kind": "ConfigMap", "metadata": {"name": "settings"}, "data": {"script": SCRIPT, "KEY": "value"}},
    {"kind": "Secret", "metadata": {"name": "secrets"}, "stringData": {"script": SCRIPT, "PASSWORD": "sesame"}},
    {"kind": "Service", "metadata": {"name": "db"}, "spec": {"clusterIP": "10.96.0.99", "ports": [{"port": 5432}]}},
]


@dataclass
class Case:
    name: str
    spec: dict = field(default_factory=dict)
    objects: list = field(default_factory=list)
    directories: list = field(default_factory=list)
    # A pod "runs", "ends", or is "stuck" before its container starts.
    fate: str = "runs"
    is_ready: bool = True

    def manifests(self):
        pod = {"kind": "Pod", "metadata": {"name": self.name, "labels": {"app": "probe"}}, "spec": self.spec}
        return [*self.objects, pod]


def case(name, random):
    made = Case(name)
    made.spec = {"nodeName": NODE, "restartPolicy": "Never", "terminationGracePeriodSeconds": 0}
    made.spec |= namespaces(random) | names(random)
    made.spec["securityContext"] = pod_security(random, made.spec)
    if made.spec.get("hostNetwork"):
        made.spec.pop("setHostnameAsFQDN", None)

    main = container("main", random)
    main["securityContext"] = container_security(random)
    is_privileged = main["securityContext"].get("privileged", False)
    made.spec["volumes"], main["volumeMounts"] = [], []
    for number in range(random.choice([0, 1, 2, 3])):
        source, mount = random.choice(VOLUMES)(made, f"v{number}", random)
        made.spec["volumes"].append({"name": f"v{number}"} | source)
        main["volumeMounts"].append({"name": f"v{number}", "mountPath": f"/mnt/v{number}"} | mount)

    # With all capabilities and no seccomp, even a call with invalid arguments is not worth the risk.
    main["env"].append({"name": "CALLS", "value": "yes" if not is_privileged and random.random() < 0.3 else "no"})
    paths = " ".join(mount["mountPath"] for mount in main["volumeMounts"])
    main["command"] = ["sh", "-c", f". /bin/probe; {ending(made, main, random)}", "sh", *paths.split()]
    main |= health(made, random)
    made.spec["containers"] = [main]
    made.spec["initContainers"] = earlier_containers(made, random)
    if random.random() < 0.08:
        break_start(made, main, random)
    return made


def some(random, chance, **fields):
    """Each of the fields with that chance."""
    return {name: value for name, value in fields.items() if random.random() < chance}


def namespaces(random):
    shared = some(random, 0.1, hostNetwork=True, hostPID=True, hostIPC=True)
    return shared | ({} if "hostPID" in shared else some(random, 0.12, shareProcessNamespace=True))


def names(random):
    config = {"nameservers": ["192.0.2.53"], "searches": ["corp.example"], "options": [{"name": "ndots", "value": "2"}]}
    fields = some(
        random,
        0.2,
        hostname="given",
        subdomain="sub",
        setHostnameAsFQDN=True,
        hostAliases=[{"ip": "192.0.2.7", "hostnames": ["a.example", "b"]}],
        dnsPolicy=random.choice(["Default", "ClusterFirstWithHostNet", "None"]),
        dnsConfig=config,
        enableServiceLinks=False,
        automountServiceAccountToken=False,
    )
    return fields | ({"dnsConfig": config} if fields.get("dnsPolicy") == "None" else {})


def pod_security(random, spec):
    sysctls = [] if spec.get("hostIPC") else [{"name": "kernel.shm_rmid_forced", "value": "1"}]
    if not spec.get("hostNetwork"):
        sysctls.append({"name": "net.ipv4.ip_unprivileged_port_start", "value": "81"})
    return some(random, 0.25, fsGroup=2000, supplementalGroups=[5, 3000], runAsUser=1000, sysctls=sysctls)


def container_security(random):
    context = some(
        random,
        0.2,
        runAsUser=random.choice([0, 33, 12345]),
        runAsGroup=random.choice([0, 4000]),
        readOnlyRootFilesystem=True,
        seccompProfile={"type": random.choice(["RuntimeDefault", "Unconfined"])},
    )
    kind = random.random()
    if kind < 0.12:
        context["privileged"] = True
    elif kind < 0.3:
        context |= {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}
    elif kind < 0.55:
        dropped = random.choice([[], ["ALL"], ["NET_RAW", "SETUID"]])
        context["capabilities"] = {"add": random.sample(CAPABILITIES, 2), "drop": dropped}
    return context


def container(name, random):
    env = [{"name": "NAME", "value": name}]
    if random.random() < 0.3:
        env += [
            {"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}},
            {"name": "BOTH", "value": "$(NAME)-$(NODE)-$(UNKNOWN)-$$(NAME)"},
            {"name": "REQUEST", "valueFrom": {"resourceFieldRef": {"resource": "requests.cpu", "divisor": "1m"}}},
        ]
    small, large = {"cpu": "5m", "memory": "32Mi"}, {"cpu": "700m", "memory": "96Mi"}
    resources = random.choice([{}, {}, {"requests": small}, {"requests": small, "limits": large}])
    fields = some(
        random,
        0.12,
        workingDir=random.choice(["/tmp", "/made/here"]),
        stdin=True,
        tty=True,
        envFrom=[{"configMapRef": {"name": "settings"}, "prefix": "C_"}, {"secretRef": {"name": "secrets"}}],
        terminationMessagePath="/tmp/why",
    )
    return {"name": name, "image": IMAGE, "imagePullPolicy": "Never", "env": env, "resources": resources} | fields


def ending(made, main, random):
    if random.random() > 0.2:
        return "exec sleep 9999"
    made.fate = "ends"
    return f"echo farewell >{main.get('terminationMessagePath', '/dev/termination-log')}; exit {random.choice([0, 3])}"


def health(made, random):
    if made.fate == "ends":
        return {}
    made.is_ready = random.random() > 0.1
    passing = {"exec": {"command": ["true"]}, "periodSeconds": 5, "timeoutSeconds": 30}
    fields = some(random, 0.1, readinessProbe=passing, livenessProbe=passing, startupProbe=passing)
    if not made.is_ready:
        failing = random.choice([{"exec": {"command": ["false"]}}, {"tcpSocket": {"port": 9}}, {"httpGet": {"port": 9}}])
        fields["readinessProbe"] = failing | {"periodSeconds": 5, "timeoutSeconds": 30}
    hook = random.choice([{"exec": {"command": ["true"]}}, {"sleep": {"seconds": 0}}])
    return fields | some(random, 0.1, lifecycle={"postStart": hook})


def earlier_containers(made, random):
    containers = []
    if random.random() < 0.12:
        containers.append(container("init", random) | {"command": ["sh", "-c", ". /bin/probe"]})
    if random.random() < 0.12:
        lasting = ["sh", "-c", "trap 'exit 0' TERM; . /bin/probe; touch /tmp/printed; sleep 9999 & wait"]
        sidecar = container("sidecar", random) | {"command": lasting, "restartPolicy": "Always"}
        if made.fate == "ends":
            # The end of the main container stops the sidecar, so the hook holds that one back.
            has_printed = ["sh", "-c", "until [ -e /tmp/printed ]; do sleep 1; done"]
            sidecar["lifecycle"] = {"postStart": {"exec": {"command": has_printed}}}
        containers.append(sidecar)
    return containers


def break_start(made, main, random):
    made.fate, made.spec["initContainers"] = "stuck", []
    main.pop("lifecycle", None)
    fault = random.choice(["command", "image", "key", "volume", "root"])
    if fault == "command":
        made.fate, main["command"] = "ends", ["/no/such"]
    elif fault == "image":
        main["image"] = "kontiki.test/absent:1"
    elif fault == "key":
        main["env"].append({"name": "X", "valueFrom": {"secretKeyRef": {"name": "secrets", "key": "absent"}}})
    elif fault == "volume":
        made.spec["volumes"].append({"name": "absent", "configMap": {"name": "absent"}})
        main["volumeMounts"].append({"name": "absent", "mountPath": "/absent"})
    else:
        main["securityContext"] |= {"runAsUser": 0, "runAsNonRoot": True}


def writable_mount(random):
    sub_path = random.choice([{}, {}, {"subPath": "new/below"}, {"subPathExpr": "$(NAME)"}])
    return sub_path | some(random, 0.2, readOnly=True, mountPropagation="HostToContainer")


def empty_dir(_made, _name, random):
    source = random.choice([{}, {"sizeLimit": "8Mi"}, {"medium": "Memory", "sizeLimit": "8Mi"}])
    return {"emptyDir": source}, writable_mount(random)


def api_objects(_made, _name, random):
    mode = some(random, 0.6, defaultMode=random.choice([0o400, 0o440, 0o755]))
    items = some(random, 0.3, items=[{"key": "script", "path": "script", "mode": 0o550}, {"key": "script", "path": "a/b"}])
    labels = {"items": [{"path": "script", "fieldRef": {"fieldPath": "metadata.labels"}}]}
    sources = [{"configMap": {"name": "settings"}}, {"serviceAccountToken": {"path": "token"}}]
    source = random.choice(
        [
            {"configMap": {"name": "settings"} | mode | items},
            {"secret": {"secretName": "secrets"} | mode | items},
            {"downwardAPI": labels | mode},
            {"projected": {"sources": sources} | mode},
        ]
    )
    return source, some(random, 0.25, subPath="script", readOnly=True)


def host_path(made, name, random):
    path = f"{HOST_PATHS}/{made.name}-{name}"
    kind = random.choice(["", "Directory", "DirectoryOrCreate", "FileOrCreate", "CharDevice"])
    if kind == "CharDevice":
        return {"hostPath": {"path": "/dev/net/tun", "type": kind}}, {}
    if kind == "Directory":
        made.directories.append(path)
    mount = writable_mount(random) if kind.startswith("Directory") else some(random, 0.3, readOnly=True)
    return {"hostPath": {"path": path, "type": kind}}, mount


def claim(made, name, random):
    name = f"{made.name}-{name}"
    made.directories.append(f"{HOST_PATHS}/{name}")
    here = {"key": "kubernetes.io/hostname", "operator": "In", "values": [NODE]}
    shape = {"accessModes": ["ReadWriteOnce"], "storageClassName": ""}
    volume = {
        random.choice(["local", "local", "hostPath"]): {"path": made.directories[-1]},
        "capacity": {"storage": "1Mi"},
        "claimRef": {"namespace": "default", "name": name},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}},
    }
    wanted = {"volumeName": name, "resources": {"requests": {"storage": "1Mi"}}}
    made.objects += [
        {"kind": "PersistentVolume", "metadata": {"name": name}, "spec": shape | volume},
        {"kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": shape | wanted},
    ]
    source, mount = {"claimName": name} | some(random, 0.2, readOnly=True), writable_mount(random)
    # A kubelet cannot create a subPath there.
    return {"persistentVolumeClaim": source}, {} if source.get("readOnly") else mount


VOLUMES = [empty_dir, api_objects, api_objects, host_path, claim]
