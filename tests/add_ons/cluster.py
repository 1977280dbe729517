"""`kontiki dev` with three servers on a simulated machine, and what the add-ons' tests do with any cluster."""

import re
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from build import TAG, Image
from harness import Dev, comes_true, kubectl, shell, succeeds, wait_for

TIMEOUT_S = 180
# Beside the images. It lists what an interrupted cluster leaves outside of its namespaces.
CGROUPS = "cgroups"


class AddOn:
    """Installs its own manifests, and then does its job twice, around a change of leader."""

    def images(self) -> list[Image]:
        """Those that it needs besides `env`. It is called while the Go module proxy can still be reached."""
        return []

    def install(self, cluster: Any, /) -> None:
        raise NotImplementedError

    def work(self, cluster: Any, name: str, /) -> None:
        """`name` is "before" or "after", and keeps the objects of the two rounds apart."""
        raise NotImplementedError


class Cluster(Dev):
    def flag(self, name, flag):
        arguments = self.processes[name]["arguments"]
        return arguments[arguments.index(flag) + 1]

    def leader(self):
        lines = output(*self.etcdctl_command("endpoint", "status")).splitlines()
        leading = [line.split(",")[0] for line in lines if ", true, " in line]
        return leading and f"server-{self.ready['endpoints'].index(leading[0]) + 1}"

    def change_leader(self):
        """Kills the leader, and starts it again when another one leads."""
        wait_for("a leader", self.leader)
        name = self.leader()
        self.stop(name)
        wait_for("another leader", self.leader)
        self.restart(name)
        wait_for("the API", lambda: succeeds("kubectl", "get", "--raw=/readyz"))

    def cut_power(self, node):
        """Kills a node's agent and all processes of its pods."""
        self.stop(node)
        parent, root = self.flag(node, "--cgroup-parent"), Path("/sys/fs/cgroup")
        files = [*root.glob(f"{parent}/**/cgroup.procs"), *root.glob(f"*/{parent}/**/cgroup.procs")]
        output("kill", "-KILL", *{pid for file in files for pid in file.read_text().split()})


@contextmanager
def started(program, archive, agents, flags):
    scratch = Path(tempfile.mkdtemp(dir=".")).resolve()
    with Cluster(program, scratch, "--servers=3", f"--agents={agents}", "--", *flags) as cluster:
        with archive.with_name(CGROUPS).open("a") as cgroups:
            print(*(cluster.flag(agent["name"], "--cgroup-parent") for agent in cluster.ready["agents"]), file=cgroups)

        for agent in cluster.ready["agents"]:
            directory = cluster.flag(agent["name"], "--data-dir")
            subprocess.run(
                [program, "image", "import", archive, "--data-dir", directory], stdout=subprocess.DEVNULL, check=True
            )
        yield cluster


def apply(manifest, *arguments, **images):
    """`images` are our names, by a pattern for the end of the manifest's names. Retries while a webhook starts."""
    for name, pattern in images.items():
        manifest = re.sub(rf"[\w.]+/[\w/-]*{pattern}:[\w.]+", f"localhost/{name.replace('_', '-')}:{TAG}", manifest)
    manifest = manifest.replace("imagePullPolicy: Always", "imagePullPolicy: IfNotPresent")
    # Programs that are not optimised would miss their startup probes.
    manifest = re.sub(r"(limits:\s+cpu: )100m", r"\g<1>1000m", manifest)

    def attempt():
        command = ["kubectl", "apply", "--server-side", "--filename=-", *arguments]
        return subprocess.run(command, input=manifest, capture_output=True, text=True, check=False)

    assert comes_true(lambda: attempt().returncode == 0, TIMEOUT_S), attempt().stderr


def refused(manifest: str, reason: str) -> None:
    """Waits until a dry run of the manifest fails for this reason."""

    def answer() -> str:
        command = ["kubectl", "create", "--dry-run=server", "--filename=-"]
        return subprocess.run(command, input=manifest, capture_output=True, text=True, check=False).stderr

    assert comes_true(lambda: reason in answer(), TIMEOUT_S), f"not refused with {reason!r}: {answer()}"


def rolled_out(namespace: str, *workloads: str) -> None:
    for workload in workloads:
        expect(["kubectl", "rollout", "status", "--watch=false", f"--namespace={namespace}", workload], "successfully")


def commit(repository: Path) -> None:
    author = "-c user.name=test -c user.email=test@example.org"
    shell(f"git -c init.defaultBranch=main init -q; git add -A; git {author} commit -qm change", cwd=repository)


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
