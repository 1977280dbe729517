"""`kontiki dev` with three servers, on a simulated machine."""

import json
import os
import re
import signal
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

import machine
from machine import comes_true, kubectl, wait_for

TIMEOUT_S = 180
# Beside the images. It lists what an interrupted cluster leaves outside of its namespaces.
CGROUPS = "cgroups"


class Cluster:
    def __init__(self, program, ready):
        self.program, self.ready, self.restarted = program, ready, {}

    def process(self, name):
        return next(process for process in self.ready["servers"] + self.ready["agents"] if process["name"] == name)

    def flag(self, name, flag):
        arguments = self.process(name)["arguments"]
        return arguments[arguments.index(flag) + 1]

    def kill(self, name):
        pid = self.process(name)["pid"]
        os.kill(pid, signal.SIGKILL)
        if name in self.restarted:
            self.restarted.pop(name).wait()
        wait_for(f"the end of {name}", lambda: not Path(f"/proc/{pid}").exists())

    def restart(self, name):
        # A process whose parent is PID 1 would take that for the end of its parent.
        arguments = [word for word in self.process(name)["arguments"] if word != "--end-with-parent"]
        with Path(self.ready["logs"], f"{name}.log").open("a") as log:
            self.restarted[name] = subprocess.Popen([self.program, *arguments], stderr=log)
        self.process(name)["pid"] = self.restarted[name].pid

    def leader(self):
        status = f". {self.ready['etcdctl']['environment']}; etcdctl endpoint status"
        lines = output("sh", "-c", status).splitlines()
        leading = [line.split(",")[0] for line in lines if ", true, " in line]
        return leading and f"server-{self.ready['endpoints'].index(leading[0]) + 1}"

    def change_leader(self):
        """Kills the leader, and starts it again when another one leads."""
        wait_for("a leader", self.leader)
        name = self.leader()
        self.kill(name)
        wait_for("another leader", self.leader)
        self.restart(name)
        wait_for("the API", lambda: machine.succeeds("kubectl", "get", "--raw=/readyz"))

    def cut_power(self, node):
        """Kills a node's agent and all processes of its pods."""
        self.kill(node)
        parent, root = self.flag(node, "--cgroup-parent"), Path("/sys/fs/cgroup")
        files = [*root.glob(f"{parent}/**/cgroup.procs"), *root.glob(f"*/{parent}/**/cgroup.procs")]
        output("kill", "-KILL", *{pid for file in files for pid in file.read_text().split()})


@contextmanager
def started(program, archive, agents, *flags):
    data = Path(tempfile.mkdtemp(dir=".")).resolve() / "data"
    command = [program, "dev", "--servers=3", f"--agents={agents}", f"--data-dir={data}", "--output=json", "--", *flags]
    with Path("dev.log").open("a") as log:
        dev = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=log)

    cluster = Cluster(program, json.loads(dev.stdout.readline()))
    try:
        os.environ["KUBECONFIG"] = cluster.ready["kubeconfig"]
        with archive.with_name(CGROUPS).open("a") as cgroups:
            print(*(cluster.flag(agent["name"], "--cgroup-parent") for agent in cluster.ready["agents"]), file=cgroups)

        for agent in cluster.ready["agents"]:
            directory = cluster.flag(agent["name"], "--data-dir")
            subprocess.run(
                [program, "image", "import", archive, "--data-dir", directory], stdout=subprocess.DEVNULL, check=True
            )
        yield cluster
    finally:
        for process in [*cluster.restarted.values(), dev]:
            process.terminate()
            process.wait()


def apply(manifest, *arguments, **images):
    """`images` are our names, by a pattern for the end of the manifest's names. Retries while a webhook starts."""
    for name, pattern in images.items():
        manifest = re.sub(rf"[\w.]+/[\w/-]*{pattern}:v?\d[\w.]*", f"localhost/{name.replace('_', '-')}:15", manifest)
    manifest = manifest.replace("imagePullPolicy: Always", "imagePullPolicy: IfNotPresent")
    # Programs that are not optimised would miss their startup probes.
    manifest = re.sub(r"(limits:\s+cpu: )100m", r"\g<1>1000m", manifest)

    def attempt():
        command = ["kubectl", "apply", "--server-side", "--filename=-", *arguments]
        return subprocess.run(command, input=manifest, capture_output=True, text=True, check=False)

    assert comes_true(lambda: attempt().returncode == 0, TIMEOUT_S), attempt().stderr


def output(*command):
    return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False).stdout


def field(name, path, *arguments):
    return kubectl("get", name, f"--output=jsonpath={{{path}}}", *arguments)


def expect(command, expected):
    """Waits until a command prints something."""
    assert comes_true(lambda: expected in output(*command), TIMEOUT_S), (
        f"{command} lacks {expected!r}: {output(*command)}"
    )


def expect_field(name, path, expected, *arguments):
    expect(["kubectl", "get", name, f"--output=jsonpath=<{{{path}}}>", *arguments], f"<{expected}>")
