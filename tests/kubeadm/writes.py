"""Every write of a new control plane's first minute, as its store reports them, against the allowed ones."""

import base64
import json
import re
import time
from collections import Counter

from harness import wait_for

DURATION_S = 60
WATCH = "etcdctl watch --prefix /registry/ -w json"

# A pattern matches the whole of `VERB KEY`. Each has to be used, so that the lists stay true.
EITHER_WAY = {
    "heartbeats, elections and Events": r"\w+ (leases|masterleases|events)/.*|update minions/.*",
    "the release's flow control": r"\w+ (flowschemas|prioritylevelconfigurations)/.*",
    "the release's APIs": r"\w+ apiregistration.k8s.io/apiservices/v\w+(\.\w+\.k8s\.io)?",
    "the order of ports": r"update (services/endpoints|endpointslices)/kube-system/kube-dns(-\w+)?",
}
INTO_KONTIKI = EITHER_WAY | {
    "the address of the API": r"update (services/endpoints|endpointslices)/default/kubernetes",
    "the release's roles": r"(create|update) (clusterroles|clusterrolebindings|roles/kube-system)/"
    r"((system|kontiki):.*|admin|edit|view)",
    "built-in objects": r"update servicecidrs/kubernetes|create ingressclasses/kontiki",
    "the old control plane's mirror pods": r"delete pods/kube-system/(etcd|kube-[a-z-]+)-(first|second|third)",
}
OUT_OF_KONTIKI = EITHER_WAY | {
    # The release has other fields. The stage compares the rest of these objects, and their readiness.
    "status": r"update (pods|replicasets|deployments)/.*",
    "built-in objects": r"update servicecidrs/kubernetes|create ranges/servicenodeports",
    "the control plane's mirror pods": r"create pods/kube-system/kube-[a-z-]+-first",
}


def check_first_minute(machine, allowed, environment=""):
    """Records from the store's first revision until a minute from now.

    Both the import and the restore compact all that came before them. `environment` leads etcdctl to the store.
    """
    end = time.monotonic() + DURATION_S
    refusal = machine.attempt(f"{environment}\n{WATCH} --rev 1").stdout
    start = json.loads(refusal)["CompactRevision"] + 1

    machine.start("watch", f"{environment}\nexec {WATCH} --rev {start} >writes.json")
    wait_for("the first minute to end", lambda: time.monotonic() > end)
    assert machine.is_running("watch"), "the recording has ended early"
    machine.stop("watch")

    judge(parse(machine.run("cat writes.json")), allowed)


def parse(recording):
    events = [event for line in recording.splitlines() for event in json.loads(line)["Events"]]
    keys = [base64.b64decode(event["kv"]["key"]).decode().removeprefix("/registry/") for event in events]
    return [f"{verb(event)} {key}" for event, key in zip(events, keys, strict=True)]


def verb(event):
    if event.get("type"):
        return "delete"
    return "create" if event["kv"]["version"] == 1 else "update"


def judge(writes, allowed):
    def reason(write):
        return next((name for name, pattern in allowed.items() if re.fullmatch(pattern, write)), None)

    unexpected = Counter(write for write in writes if not reason(write))
    assert not unexpected, "\n".join(["unexpected writes:", *(f"{n} {write}" for write, n in unexpected.items())])

    counts = Counter(map(reason, writes))
    unused = allowed.keys() - counts.keys()
    assert not unused, f"the recording lacks writes that a control plane makes at its start: {unused}"
    for name, count in counts.most_common():
        print(f"  {count} writes for {name}")
