"""Runs the images of images.py under containerd with runc and as pods, and compares what they print.

`cargo xtask suite containerd-test` starts it with the path of kontiki, as the first process of new namespaces.
"""

import contextlib
import difflib
import json
import os
import random
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent.parent / "harness"))
import images
import tally
from harness import TIMEOUT_S, Dev, kubectl, print_logs, shell, succeeds, wait_for
from isolation import dead_end

# They must fit on one node.
IMAGES_MAX = 100
# Neither Kubernetes' interface nor the plugin that writes to /opt.
CONTAINERD_CONFIG = 'version = 2\ndisabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]\n'
# containerd puts the sockets of its shims below /run, whatever its settings.
ISOLATE = "mount -t tmpfs tmpfs /run" + dead_end("192.0.2.10")


def main(kontiki):
    if os.getpid() != 1:
        sys.exit("run this with `cargo xtask suite containerd-test`")
    seed = int(os.environ.get("KONTIKI_SEED", random.getrandbits(32)))
    print(f"KONTIKI_SEED={seed}", flush=True)
    count = int(os.environ.get("KONTIKI_IMAGES", "60"))
    if not 0 < count <= IMAGES_MAX:
        sys.exit(f"KONTIKI_IMAGES must be between 1 and {IMAGES_MAX}")
    shell(ISOLATE)
    with tempfile.TemporaryDirectory() as scratch:
        scratch, descriptions = Path(scratch), {}
        for number in range(count):
            name = f"image-{number}"
            archive, descriptions[name] = images.generate(random.Random(f"{seed} {number}"), reference(name))
            (scratch / f"{name}.tar").write_bytes(archive)
        expected = under_containerd(scratch, descriptions)
        found = under_kontiki(kontiki, scratch, descriptions)
    different = [name for name in descriptions if found[name] != expected[name]]
    for name in different:
        lines = difflib.unified_diff(expected[name], found[name], "containerd", "kontiki", lineterm="")
        print(f"\n{name}: {descriptions[name]}", *lines, sep="\n")
    print(f"{len(descriptions) - len(different)} images are the same, {len(different)} differ")
    tally.add(len(descriptions) - len(different), "images agree")
    tally.add(len(different), "differ")
    sys.exit(bool(different))


def under_containerd(scratch, names):
    (scratch / "containerd.toml").write_text(CONTAINERD_CONFIG)
    address = ["--address", "/run/own.sock"]
    ctr = ["ctr", *address]
    places = ["--config", scratch / "containerd.toml", "--root", scratch / "root", "--state", "/run/state"]
    printed = {}
    with running(["containerd", *address, *places], scratch / "containerd.log"):
        wait_for("containerd to start", lambda: succeeds(*ctr, "version"))
        for name in names:
            output(*ctr, "images", "import", scratch / f"{name}.tar")
            # ctr itself sometimes loses what a short-lived container prints.
            log = scratch / f"{name}.log"
            output(*ctr, "run", "--rm", "--cgroup", "", "--log-uri", f"file://{log}", reference(name), name)
            wait_for(f"the output of {name}", lambda log=log: log.read_text().endswith("end\n"))
            printed[name] = log.read_text().splitlines()
    return printed


def under_kontiki(kontiki, scratch, names):
    imports = [f"--image={reference(name)}={scratch / name}.tar" for name in names]

    def have_ended():
        phases = kubectl("get", "pods", "--output=jsonpath={.items[*].status.phase}")
        return set(phases.split()) <= {"Succeeded", "Failed"}

    with Dev(kontiki, scratch, "--servers=1", "--agents=1", "--node-grace=600", *imports):
        kubectl("create", "--filename=-", input="".join(json.dumps(pod(name)) for name in names))
        wait_for("the pods to end", have_ended)
        return {name: kubectl("logs", name).splitlines() for name in names}


def reference(name):
    return f"kontiki.test/{name}:1"


def pod(name):
    spec = {"restartPolicy": "Never", "containers": [{"name": "c", "image": reference(name)}]}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}


@contextlib.contextmanager
def running(command, log):
    with log.open("w") as file:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=file, stderr=file)
    try:
        yield
    except Exception:
        print_logs([log])
        raise
    finally:
        process.terminate()
        process.wait(TIMEOUT_S)


def output(*command):
    return subprocess.run(command, input="", stdout=subprocess.PIPE, text=True, check=True, timeout=TIMEOUT_S).stdout


if __name__ == "__main__":
    main(os.path.abspath(sys.argv[1]))
