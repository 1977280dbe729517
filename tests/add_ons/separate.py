"""A cluster whose servers and nodes are separate simulated machines, on one link.

The nodes of `kontiki dev` share a network and a file system. Add-ons that work on the node need its usual paths, such
as /var/lib/kubelet and /etc/cni/net.d, so here each machine has all namespaces to itself but that of users.
"""

import os
import shlex
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import isolation
from cluster import CGROUPS, output
from harness import print_logs, shell, succeeds, wait_for
from isolation import OWN_STATE, bridge, overlays

BRIDGE = "machines"
NETWORK = "198.51.100"
GATEWAY = f"{NETWORK}.1"
BOOT = Path(__file__).resolve().parent / "boot.sh"
# What add-ons install on a machine stays in its home.
OWN_FILES = overlays("etc", "opt", "usr") + OWN_STATE
JOIN_CGROUP = """
for hierarchy in $(findmnt -nl -t cgroup,cgroup2 -o target); do echo 0 >$hierarchy/$0/cgroup.procs; done
exec "$@"
"""


class Machine(isolation.Machine):
    """A machine with a cgroup namespace, and with Kontiki as its only service."""

    def __init__(self, name: str, number: int, scratch: Path) -> None:
        super().__init__(name, f"{NETWORK}.{number}", scratch / name)
        self.cgroup = f"kontiki-add-ons-{scratch.name}-{name}"
        self.log = scratch / f"{name}.log"

    def start_kontiki(self, *words: str | Path) -> None:
        self.words = words
        # A process cannot join the machine's cgroup once it has entered the machine's cgroup namespace.
        join = ["sh", "-ec", JOIN_CGROUP, self.cgroup]
        self.start("kontiki", f"exec {shlex.join(map(str, words))}", self.log, launcher=join)


class Machines:
    def __init__(self, program: Path, servers: list[Machine], nodes: list[Machine]) -> None:
        self.program = program
        self.servers = servers
        self.nodes = nodes

    def leader(self, asked: Machine) -> Machine | None:
        rows = [line.split() for line in output(*asked.command(self.program, "member", "list")).splitlines()]
        leading = [row[0] for row in rows if row[3:4] == ["leader"]]
        return next((server for server in self.servers if server.name in leading), None)

    def change_leader(self) -> None:
        """Kills the leader, and starts it again when another one leads."""
        old = self.leader(self.servers[0])
        assert old, "no server leads"
        other = next(server for server in self.servers if server is not old)

        old.stop("kontiki", signal.SIGKILL)
        wait_for("another leader", lambda: self.leader(other) not in (None, old))
        old.start_kontiki(*old.words)
        wait_for(old.name, lambda: is_ready(old))


@contextmanager
def started(program: Path, archive: Path, nodes: int, flags: list[str], network: str = "auto") -> Iterator[Machines]:
    scratch = Path(tempfile.mkdtemp(dir=".")).resolve()
    cluster = Machines(
        program,
        [Machine(f"server-{number}", 10 + number, scratch) for number in [1, 2, 3]],
        [Machine(f"node-{number}", 20 + number, scratch) for number in range(1, nodes + 1)],
    )
    machines = cluster.servers + cluster.nodes
    with archive.with_name(CGROUPS).open("a") as cgroups:
        print(*(machine.cgroup for machine in machines), file=cgroups)

    with ExitStack() as stack:
        shell(bridge(BRIDGE, GATEWAY))
        stack.callback(shell, f"ip link delete {BRIDGE}")
        for machine in machines:
            # The kernel would remove the link too, but later.
            stack.callback(succeeds, "ip", "link", "delete", machine.name)
            stack.callback(machine.power_off)
            machine.boot(f'{OWN_FILES}exec sh {shlex.quote(str(BOOT))} {machine.cgroup} "$@"')
            machine.connect(BRIDGE, GATEWAY)

        try:
            start_servers(cluster, flags, scratch)
            start_nodes(cluster, archive, network)
            yield cluster
        except Exception:
            print_logs(machine.log for machine in machines if machine.log.exists())
            raise


def start_servers(cluster: Machines, flags: list[str], scratch: Path) -> None:
    first, *others = cluster.servers
    kubeconfig, written = scratch / "kubeconfig", first.home / "lib/kontiki/server/admin.kubeconfig"
    os.environ.update(KUBECONFIG=str(kubeconfig), KUBECACHEDIR=str(scratch / "cache"))
    first.start_kontiki(cluster.program, "server", *flags)
    wait_for("a kubeconfig", written.exists)
    kubeconfig.write_text(written.read_text().replace("127.0.0.1", first.address))
    wait_for(first.name, partial(is_ready, first))

    for server in others:
        server.start_kontiki(cluster.program, "server", *join_flags(cluster, "server"))
        wait_for(server.name, partial(is_ready, server))


def start_nodes(cluster: Machines, archive: Path, network: str) -> None:
    # The disk is the developer's, whose other files should not stop pods or remove images.
    flags = ["--eviction-hard=memory.available<100Mi", "--image-gc-high-threshold=100", "--lease-duration=40"]
    for node in cluster.nodes:
        node.start_kontiki(cluster.program, "node-agent", *join_flags(cluster, "agent"), f"--network={network}", *flags)

    for node in cluster.nodes:
        wait_for(node.name, partial(succeeds, "kubectl", "get", f"node/{node.name}"))
        subprocess.run(node.command(cluster.program, "image", "import", archive), stdout=subprocess.DEVNULL, check=True)


def join_flags(cluster: Machines, role: str) -> list[str]:
    printed = output(cluster.program, "token", "create", f"--role={role}")
    token = next((word for word in printed.split() if word.startswith("K1")), None)
    assert token, printed
    return [f"--join={url(cluster.servers[0])}", f"--token={token}"]


def url(server: Machine) -> str:
    return f"https://{server.address}:6443"


def is_ready(server: Machine) -> bool:
    return bool(succeeds("kubectl", f"--server={url(server)}", "get", "--raw=/readyz"))
