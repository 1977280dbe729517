"""`kontiki dev` with three servers and two agents, and kubectl and etcdctl for it.

A restart would hide a leak, so one server and one agent, the veterans, are never killed.
"""

import json
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from harness import Dev, busybox_flag, shell
from isolation import dead_end

SERVERS = ["server-1", "server-2", "server-3"]
AGENTS = ["node-1", "node-2"]
VETERAN_SERVER, VETERAN_AGENT = SERVERS[0], AGENTS[0]
TIMEOUT_S = 180
# By default, the log, the backups and the history would take days to reach their full size.
SERVER_FLAGS = ["--snapshot-catchup-entries=2000", "--backup-interval=0", "--history-size=1"]


class Failure(Exception):
    pass


class Cluster(Dev):
    def __init__(self, program: Path, scratch: Path) -> None:
        # The machine's own connections to Services need a route, although they never take it.
        shell(dead_end("192.0.2.1", "10.96.0.0/16"))
        super().__init__(program, scratch, busybox_flag(scratch), "--", *SERVER_FLAGS)
        self.has_given_up = False

    def kubectl(self, *arguments: str, stdin: str = "") -> str:
        return self.retry(["kubectl", *arguments], stdin)

    def etcdctl(self, *arguments: str) -> str:
        return self.retry(self.etcdctl_command(*arguments))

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
