"""`kontiki dev` with three servers and two agents, and kubectl and etcdctl for it.

A restart would hide a leak, so one server and one agent, the veterans, are never killed.
"""

import json
import os
import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Self

SERVERS = ["server-1", "server-2", "server-3"]
AGENTS = ["node-1", "node-2"]
VETERAN_SERVER, VETERAN_AGENT = SERVERS[0], AGENTS[0]
TIMEOUT_S = 180
# By default, the log, the backups and the history would take days to reach their full size.
SERVER_FLAGS = ["--snapshot-catchup-entries=2000", "--backup-interval=0", "--history-size=1"]


class Failure(Exception):
    pass


class Cluster:
    def __init__(self, program: Path, scratch: Path) -> None:
        self.program, self.scratch, self.data = program, scratch, scratch / "data"
        self.restarted: dict[str, subprocess.Popen] = {}
        self.has_given_up = False

    def __enter__(self) -> Self:
        # The machine's own connections to Services need a route, although they never take it.
        self.shell("""
            ip link set lo up
            ip link add eth0 up type veth peer name wall
            ip link set wall up
            ip address add 192.0.2.1/24 dev eth0
            ip route add 10.96.0.0/16 dev eth0
            mkdir -p image/bin image/tmp
            cp /bin/busybox image/bin
            for applet in sh sleep httpd wget nslookup grep; do ln -s busybox image/bin/$applet; done
            tar -cf busybox.tar -C image .
        """)
        flags = ["--output=json", f"--data-dir={self.data}", f"--image=busybox={self.scratch}/busybox.tar"]
        command = [self.program, "dev", *flags, "--", *SERVER_FLAGS]
        with (self.scratch / "dev.log").open("w") as log:
            self.dev = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log, start_new_session=True)
        if not (line := self.dev.stdout.readline()):
            raise Failure(f"kontiki dev exited with status {self.dev.wait()}")
        self.ready = json.loads(line)
        self.processes = {process["name"]: process for process in self.ready["servers"] + self.ready["agents"]}
        return self

    def __exit__(self, *_: object) -> None:
        for process in self.restarted.values():
            process.kill()
            process.wait()
        self.dev.terminate()
        self.dev.wait()

    def shell(self, script: str) -> None:
        subprocess.run(["sh", "-ec", script], cwd=self.scratch, check=True)

    def pid(self, name: str) -> int:
        return self.restarted[name].pid if name in self.restarted else self.processes[name]["pid"]

    def stop(self, name: str, number: signal.Signals) -> None:
        pid = self.pid(name)
        os.kill(pid, number)
        if name in self.restarted:
            self.restarted.pop(name).wait(TIMEOUT_S)
        self.until(f"{name} to exit", lambda: not Path(f"/proc/{pid}").exists())

    def restart(self, name: str) -> None:
        command = [self.program, *self.processes[name]["arguments"]]
        with (self.data / f"logs/{name}.log").open("a") as log:
            self.restarted[name] = subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True)

    def kubectl_command(self, *arguments: str) -> list[str]:
        return ["kubectl", f"--kubeconfig={self.ready['kubeconfig']}", f"--cache-dir={self.scratch}/cache", *arguments]

    def kubectl(self, *arguments: str, stdin: str = "") -> str:
        return self.retry(self.kubectl_command(*arguments), stdin)

    def etcdctl(self, *arguments: str) -> str:
        files = [f"--{name}={self.ready['etcdctl'][name]}" for name in ["cacert", "cert", "key"]]
        return self.retry(["etcdctl", f"--endpoints={','.join(self.ready['endpoints'])}", *files, *arguments])

    def retry(self, command: list[str], stdin: str = "") -> str:
        """Any request may fail during a fault."""
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            result = subprocess.run(
                ["timeout", "30", *command], input=stdin, capture_output=True, text=True, check=False
            )
            if result.returncode == 0:
                return result.stdout
            if time.monotonic() > deadline or self.has_given_up:
                raise Failure(f"{' '.join(command)} keeps failing:\n{result.stdout}{result.stderr}")
            time.sleep(0.5)

    def until(self, what: str, condition: Callable[[], bool]) -> None:
        deadline = time.monotonic() + TIMEOUT_S
        while not condition():
            if time.monotonic() > deadline or self.has_given_up:
                raise Failure(f"gave up waiting for {what}")
            time.sleep(0.5)

    def give_up(self) -> None:
        """Ends the retries of other threads."""
        self.has_given_up = True

    def await_health(self) -> None:
        for server in SERVERS:
            self.kubectl(f"--server={self.processes[server]['api_url']}", "get", "--raw=/readyz")
        self.kubectl("wait", "--for=condition=Ready", "nodes", "--all")

    def store_status(self, server: str) -> dict:
        statuses = json.loads(self.etcdctl("endpoint", "status", "--write-out=json"))
        return next(one["Status"] for one in statuses if one["Endpoint"] == self.processes[server]["client_url"])

    def move_leader(self, server: str) -> None:
        status = self.store_status(server)
        if status.get("leader") != (member := status["header"]["member_id"]):
            self.etcdctl("move-leader", f"{member:x}")
