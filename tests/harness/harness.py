"""What the suites in Python share: `kontiki dev` as a child process, its clients, and waiting for a condition.

All of it is for a script that has a network namespace of its own.
"""

import json
import os
import signal
import subprocess
import tempfile
import time
from contextlib import contextmanager
from pathlib import Path

TIMEOUT_S = 300
BUSYBOX_IMAGE = """
mkdir -p image/bin image/tmp
cp /bin/busybox image/bin
for applet in sh sleep httpd wget nslookup grep; do ln -s busybox image/bin/$applet; done
tar -cf busybox.tar -C image .
"""


class Dev:
    """Runs `kontiki dev` within a `with` block, with its data and `dev.log` in `scratch`.

    It becomes the cluster of each kubectl that the script starts.
    """

    def __init__(self, program, scratch, *flags):
        self.program = program
        self.scratch = scratch
        self.data = scratch / "data"
        self.flags = flags
        self.restarted = {}

    def __enter__(self):
        log = self.scratch / "dev.log"
        self.dev = self.spawn(["dev", "--output=json", f"--data-dir={self.data}", *self.flags], log, subprocess.PIPE)
        try:
            if not (line := self.dev.stdout.readline()):
                raise ChildProcessError(f"kontiki dev exited with status {self.dev.wait()}:\n{log.read_text()}")
        except KeyboardInterrupt:
            self.__exit__()
            raise

        self.ready = json.loads(line)
        self.processes = {process["name"]: process for process in self.ready["servers"] + self.ready["agents"]}
        os.environ.update(KUBECONFIG=self.ready["kubeconfig"], KUBECACHEDIR=str(self.scratch / "cache"))
        return self

    def __exit__(self, failure=None, *_):
        for process in self.restarted.values():
            process.kill()
            process.wait()
        self.dev.terminate()
        self.dev.wait()

        if failure:
            print_logs(self.scratch.glob("dev.log"))

    def spawn(self, arguments, log, stdout=None):
        command = [self.program, *arguments]
        with log.open("a") as file:
            # Ctrl-C reaches only the script, which stops the processes in order.
            return subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=stdout or file, stderr=file, start_new_session=True
            )

    def pid(self, name):
        return self.processes[name]["pid"]

    def stop(self, name, number=signal.SIGKILL):
        """Sends a signal to a server or an agent, and waits until it is gone."""
        os.kill(self.pid(name), number)
        if name in self.restarted:
            self.restarted.pop(name).wait(TIMEOUT_S)
        wait_for(f"the end of {name}", lambda: not Path(f"/proc/{self.pid(name)}").exists())

    def restart(self, name):
        # A process whose parent is PID 1 would take that for the end of its parent.
        left_out = "--end-with-parent" if os.getpid() == 1 else None
        arguments = [word for word in self.processes[name]["arguments"] if word != left_out]

        self.restarted[name] = self.spawn(arguments, Path(self.ready["logs"], f"{name}.log"))
        self.processes[name]["pid"] = self.restarted[name].pid

    def etcdctl_command(self, *arguments):
        files = [f"--{name}={self.ready['etcdctl'][name]}" for name in ["cacert", "cert", "key"]]
        return ["etcdctl", f"--endpoints={','.join(self.ready['endpoints'])}", *files, *arguments]


@contextmanager
def development_cluster(program, agents, servers=3):
    """Yields what a temporary `kontiki dev` with the image `busybox` prints when it is ready."""
    shell("ip link set lo up")
    with tempfile.TemporaryDirectory() as scratch:
        flags = [f"--agents={agents}", f"--servers={servers}", busybox_flag(scratch)]
        with Dev(program, Path(scratch), *flags) as cluster:
            yield cluster.ready


def busybox_flag(scratch):
    """Builds the image `busybox`, and returns the flag that loads it."""
    shell(BUSYBOX_IMAGE, cwd=scratch)
    return f"--image=busybox={scratch}/busybox.tar"


def print_logs(logs):
    for log in logs:
        print(f"--- {log.name}", *log.read_text().splitlines()[-20:], sep="\n")


def remove_cgroup(name):
    """`name` may be a pattern. The kernel needs a moment to release a cgroup."""
    root = Path("/sys/fs/cgroup")

    def is_gone():
        left = [*root.glob(name), *root.glob(f"*/{name}")]
        return not left or succeeds("find", *left, "-type", "d", "-delete")

    wait_for(f"the removal of the cgroup {name}", is_gone)


def shell(script, cwd=None):
    subprocess.run(["sh", "-ec", script], cwd=cwd, stdout=subprocess.DEVNULL, check=True)


def kubectl(*arguments, input=""):
    command = ["kubectl", *arguments]
    return subprocess.run(command, input=input, stdout=subprocess.PIPE, text=True, check=True, timeout=TIMEOUT_S).stdout


def succeeds(*command):
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


def comes_true(condition, timeout_s=TIMEOUT_S):
    deadline = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.5)
    return True


def wait_for(what, condition):
    if not comes_true(condition):
        raise TimeoutError(f"waited in vain for {what}")
