"""A client that many stories share: it watches each kind once, plays the nodes, and keeps pace with the cluster."""

import base64
import http.client
import json
import os
import queue
import re
import ssl
import subprocess
import tempfile
import threading
import time
from collections import Counter, defaultdict
from urllib.parse import urlsplit

import nodes
from script import COMPARED, Script, api_path

BEAT_S = 0.5
TIMEOUT_S = 300
NODE_THREADS = 4
STORY = re.compile(r"story-\w+-x")


class Cluster:
    def __init__(self, kubeconfig):
        self.address, self.tls = read_kubeconfig(kubeconfig)
        self.local = threading.local()
        self.failure = None
        self.beats = 0
        self.next_beat = threading.Condition()
        self.changed_pods = queue.Queue()
        # By story: its objects by UID, and the beat of its last change.
        self.objects = defaultdict(dict)
        self.changed_at = Counter()

        for kind in COMPARED:
            self.spawn(self.watch, kind)
        for _ in range(NODE_THREADS):
            self.spawn(self.play_nodes)
        self.spawn(self.beat)

    def send(self, method, path, body=None):
        """Returns the status code and the answer."""
        patch = "json-patch+" if isinstance(body, list) else "merge-patch+"
        headers = {"Content-Type": f"application/{patch if method == 'PATCH' else ''}json"}

        # A server may close a connection that has been idle for long.
        if time.monotonic() > getattr(self.local, "expiry", 0):
            self.local.connection = self.connect(TIMEOUT_S)
        self.local.expiry = time.monotonic() + 10

        self.local.connection.request(method, path, body and json.dumps(body).encode(), headers)
        response = self.local.connection.getresponse()
        return response.status, response.read()

    def seen(self, story):
        return list(self.objects[story].values())

    def quiet_s(self, story):
        return (self.beats - self.changed_at[story]) * BEAT_S

    def clock(self):
        """Yields the seconds since the call, at each beat. They pass more slowly while the cluster is busy."""
        start = self.beats
        while True:
            with self.next_beat:
                has_beaten = self.failure or self.next_beat.wait(TIMEOUT_S)
            if self.failure or not has_beaten:
                raise ConnectionError("the cluster has stopped working") from self.failure
            yield (self.beats - start) * BEAT_S

    def connect(self, timeout_s=None):
        return http.client.HTTPSConnection(self.address, context=self.tls, timeout=timeout_s)

    def spawn(self, work, *arguments):
        def run():
            try:
                work(*arguments)
            except (OSError, http.client.HTTPException, ValueError) as error:
                self.failure = error
                with self.next_beat:
                    self.next_beat.notify_all()

        threading.Thread(target=run, daemon=True).start()

    def watch(self, kind):
        api_version, resource = COMPARED[kind]
        resource_version = "0"

        while True:
            connection = self.connect()
            connection.request("GET", f"{api_path(api_version)}/{resource}?watch=1&resourceVersion={resource_version}")
            for line in connection.getresponse():
                event = json.loads(line)
                if event.get("type", "ERROR") == "ERROR":
                    raise ConnectionError(f"the watch of {resource} has failed: {event}")
                resource_version = event["object"]["metadata"]["resourceVersion"]
                self.note(event["object"], event["type"] == "DELETED")

    def note(self, item, is_gone):
        metadata = item["metadata"]
        metadata.pop("managedFields", None)
        if not (match := STORY.match(metadata.get("namespace") or metadata["name"])):
            return

        story = match[0]
        # Why a pod is pending mentions the number of nodes, which other stories keep changing.
        counts = [node_count(each) for each in [self.objects[story].get(metadata["uid"], {}), item]]
        if None in counts or counts[0] == counts[1]:
            self.changed_at[story] = self.beats

        if is_gone:
            self.objects[story].pop(metadata["uid"], None)
            return

        self.objects[story][metadata["uid"]] = item
        if item["kind"] == "Pod":
            self.changed_pods.put(item)

    def play_nodes(self):
        while True:
            pod = self.changed_pods.get()
            if isinstance(pod, threading.Event):
                pod.set()
            elif request := nodes.react(pod):
                code, answer = self.send(*request)
                # After a conflict, the watch brings the newer pod.
                if code not in [200, 404, 409]:
                    raise ValueError(f"a node was refused: {answer}")

    def beat(self):
        """A beat waits for a change to pass a controller and a watch, and for the nodes' backlog."""
        script = Script("story-beat-x", None)
        labels = {"app": "beat"}
        template = {"metadata": {"labels": labels}, "spec": script.pod_spec("beat")}
        spec = {"replicas": 0, "selector": {"matchLabels": labels}, "template": template}
        self.send(**script.create("Namespace", script.namespace))
        self.send(**script.create("ReplicaSet", "beat", spec=spec))

        while not self.failure:
            self.send(**script.patch("ReplicaSet", "beat", spec={"minReadySeconds": self.beats}))
            time.sleep(BEAT_S)
            statuses = [item.get("status", {}) for item in self.seen(script.namespace)]
            if all(status.get("observedGeneration", 0) <= self.beats for status in statuses):
                continue

            self.changed_pods.put(marker := threading.Event())
            marker.wait()
            with self.next_beat:
                self.beats += 1
                self.next_beat.notify_all()


def node_count(item):
    match = re.search(r"0/(\d+) nodes", str(item.get("status")))
    return match and match[1]


def read_kubeconfig(path):
    kubectl = os.environ.get("KUBECTL", "kubectl")
    view = [kubectl, f"--kubeconfig={path}", "config", "view", "--flatten", "--minify", "--output=json"]
    config = json.loads(subprocess.check_output(view))
    cluster = config["clusters"][0]["cluster"]
    user = config["users"][0]["user"]

    tls = ssl.create_default_context(cadata=base64.b64decode(cluster["certificate-authority-data"]).decode())
    with tempfile.NamedTemporaryFile(buffering=0) as file:
        file.write(b"\n".join(base64.b64decode(user[f"client-{part}-data"]) for part in ["certificate", "key"]))
        tls.load_cert_chain(file.name)
    return urlsplit(cluster["server"]).netloc, tls
