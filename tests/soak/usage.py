"""Measures what a cluster uses between two cycles, when it holds the same objects as at its start."""

import os
import re
import subprocess
from pathlib import Path

from cluster import AGENTS, SERVERS, VETERAN_AGENT, VETERAN_SERVER, Cluster
from trend import Sample


def measure(cluster: Cluster) -> Sample:
    sample = {}
    for name in [VETERAN_SERVER, VETERAN_AGENT]:
        process = Path(f"/proc/{cluster.pid(name)}")
        status = (process / "status").read_text()
        # Pages of the program are left out: the kernel can drop them.
        sample[name, "memory kB"] = int(re.search(r"RssAnon:\s*(\d+)", status)[1])
        # RocksDB's tables come and go with compactions, and count as disk space. A deleted one has another ending.
        sample[name, "descriptors"] = sum(not target.endswith(".sst") for target in descriptors(cluster.pid(name)))
        sample[name, "threads"] = int(re.search(r"Threads:\s*(\d+)", status)[1])
    # These swing with each fault and burst, so they are checked once the load has ended.
    sample[VETERAN_SERVER, "descriptors"] -= connections_between(cluster, AGENTS, [VETERAN_SERVER])
    sample[VETERAN_AGENT, "descriptors"] -= agent_connections(cluster)
    # These outlive a process, and a kill may leave them behind.
    for name in SERVERS:
        sample[name, "log kB"] = disk_kb(cluster.data / name / "member/log")
        sample[name, "state kB"] = disk_kb(cluster.data / name) - sample[name, "log kB"]
    for name in AGENTS:
        folders = [cluster.data / name, Path(f"/run/kontiki-dev-{cluster.dev.pid}/{name}")]
        groups = cgroups(f"kontiki-dev-{cluster.dev.pid}-{name}")
        pids = {pid for group in groups for pid in read(group / "cgroup.procs").split()}
        sample[name, "disk kB"] = sum(map(disk_kb, folders))
        sample[name, "cgroups"] = len(groups)
        sample[name, "processes"] = len(pids)
        sample[name, "mounts"] = len({mount for pid in [cluster.pid(name), *pids] for mount in mount_ids(pid)})
    sample["machine", "links"] = len(output("ip", "--oneline", "link").splitlines())
    sample["machine", "nftables bytes"] = len(output("nft", "--stateless", "list", "ruleset"))
    return sample


def agent_connections(cluster: Cluster) -> int:
    return connections_between(cluster, [VETERAN_AGENT], SERVERS)


def connections_between(cluster: Cluster, agents: list[str], servers: list[str]) -> int:
    """Only those that both ends hold, so one that an end has forgotten to close stays among its descriptors."""
    opened = {(peer, own) for name in agents for own, peer in connections(cluster.pid(name))}
    return sum(len(opened & connections(cluster.pid(name))) for name in servers)


def descriptors(pid: int) -> list[str]:
    return output("find", f"/proc/{pid}/fd", "-mindepth", "1", "-printf", "%l\n").splitlines()


def connections(pid: int) -> set[tuple[str, str]]:
    """The process's own port and that of its peer, for each TCP socket that it holds."""
    held = set(descriptors(pid))
    rows = [line.split() for table in ["tcp", "tcp6"] for line in read(Path(f"/proc/{pid}/net/{table}")).splitlines()]
    return {(row[1][-4:], row[2][-4:]) for row in rows if f"socket:[{row[9]}]" in held}


def disk_kb(folder: Path) -> int:
    return int(output("du", "--summarize", "--one-file-system", "--block-size=1K", folder).split()[0])


def cgroups(parent: str) -> list[Path]:
    root = Path("/sys/fs/cgroup")
    tops = {top.resolve() for top in [*root.glob(parent), *root.glob(f"*/{parent}")]}
    return [Path(folder) for top in tops for folder, _, _ in os.walk(top)]


def mount_ids(pid: int | str) -> list[str]:
    return [line.split()[0] for line in read(Path(f"/proc/{pid}/mountinfo")).splitlines()]


def read(file: Path) -> str:
    """Empty if its process or cgroup has just ended, as that of a probe may."""
    try:
        return file.read_text()
    except OSError:
        return ""


def output(*command: str | Path) -> str:
    # `du` fails if a file disappears under it.
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout
