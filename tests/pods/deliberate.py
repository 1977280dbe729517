"""The differences that docs/reference/pods.md lists under "Differences from a kubelet with runc"."""

import errno
import re
from typing import NamedTuple

# System calls by their numbers on x86-64, on which the default profiles of containerd 1.6 and 2 disagree, or which 1.6
# does not know.
DENIED_CALLS = {425, 426, 427}
UNKNOWN_CALLS = {174, 177, 178, *range(337, 424), *range(467, 1000)}
ALLOWED_CALLS = {135, 303, 310, 311, *range(451, 467)}
# migrate_pages, move_pages and set_mempolicy_home_node.
CALLS_WITH_SYS_NICE = {256, 279, 450}

OF_API = {"configMap", "downwardAPI", "projected", "secret"}
SETGID = 0o2000

MASKED = r"/proc/(acpi|asound|interrupts|kcore|keys|latency_stats|sched_debug|scsi|timer_(list|stats))|/sys/(firmware|devices/.*)"

# What the kubelet shows and Kontiki does not.
ABSENT = [
    r"mount /sys/fs/cgroup/(blkio|cpu,cpuacct|devices|freezer|hugetlb|misc|net_cls.*|net_prio|perf_event|rdma|systemd)",
    r"node .*/volumes/kubernetes.io~(configmap|downward-api|projected|secret)/.*",
    r"series container_(cpu_load_.*|file_descriptors|memory_kernel_usage|pressure_.*|processes|sockets|tasks_state)",
    r"series container_(spec_memory_(reservation|swap)_limit_bytes|ulimits_soft|fs_.*|blkio_.*)",
    r"summary (containers\.)?(\w+\.psi\..*|memory\.(availableBytes|pageFaults|majorPageFaults))",
    r"summary (containers\.)?(io|swap)\..*",
]


class Difference(NamedTuple):
    # It may begin with the name of a container.
    key: str
    # None if that side has not shown it.
    kubelet: str | None
    kontiki: str | None


def excuse(difference: Difference, spec: dict, seen: dict[str, str]) -> str | None:
    """Names what the manual allows. `seen` is all that Kontiki has shown of the pod with this spec."""
    _, kubelet, kontiki = difference
    container, key = re.fullmatch(r"((?:main|init|sidecar): )?(.*)", difference.key).groups(default="")
    kind, _, subject = key.partition(" ")
    volume = next((each for each in spec["volumes"] if subject.endswith(f"/{each['name']}")), {})

    if any(each["name"] == "absent" for each in spec["volumes"]):
        early = {"condition PodReadyToStartContainers": "True", "event Normal Pulled": "yes"}
        return "a sandbox and an image before the volumes" if kontiki and early.get(key) == kontiki.strip() else None
    if kontiki is None:
        is_memory = kind == "node" and is_in_memory(volume)
        is_traffic = subject.startswith(("container_network_", "network.")) and spec.get("hostNetwork", False)
        is_unmeasured = key.startswith("summary volume.") and not any(map(is_measured, spec["volumes"]))
        is_listed = is_memory or is_traffic or is_unmeasured or any(re.fullmatch(pattern, key) for pattern in ABSENT)
        return f"absent: {kind}" if is_listed else None
    if kubelet is None:
        return f"additional: {kind}" if kind in {"series", "summary"} else None

    if kind == "call" and is_pinned_answer(int(subject), kontiki, spec):
        return "the default seccomp profile"
    if kind == "mount" and has_pinned_flags(set(kubelet.split()), set(kontiki.split()), subject, volume):
        return "mount flags"
    if kind == "volume" and volume.keys() & OF_API and kontiki == with_mode_755(kubelet):
        return "the mode of a volume's root"
    if key == "status message" and kubelet.endswith(f": {kontiki}: unknown"):
        return "the wording of a failed start"
    if key == "cwd" and kubelet == "/made/here 755 0:0":
        user, group, *_ = seen[f"{container}id"].split()
        return "the owner of a new working directory" if kontiki == f"/made/here 755 {user}:{group}" else None
    if key == "namespace cgroup" and kontiki == "its own":
        return "a cgroup namespace"
    return None


def is_pinned_answer(call: int, answer: str, spec: dict) -> bool:
    added = spec["containers"][0]["securityContext"].get("capabilities", {}).get("add", [])
    is_denied = answer == str(errno.EPERM)

    if call in CALLS_WITH_SYS_NICE:
        return is_denied != ("SYS_NICE" in added)
    if call in UNKNOWN_CALLS:
        return answer == str(errno.ENOSYS)
    if call in ALLOWED_CALLS:
        return answer.isdigit() and not is_denied and answer != str(errno.ENOSYS)
    return call in DENIED_CALLS and is_denied


def with_mode_755(described: str) -> str | None:
    """The owner, the group and the setgid bit of a directory stay."""
    match described.split():
        case ["directory", mode, owner]:
            return f"directory {int(mode, 8) & SETGID | 0o755:o} {owner}"
    return None


def has_pinned_flags(kubelet: set[str], kontiki: set[str], path: str, volume: dict) -> bool:
    added, dropped = other_flags(path, volume)
    return kontiki - kubelet <= added and kubelet - kontiki <= dropped


def other_flags(path: str, volume: dict) -> tuple[set[str], set[str]]:
    """The flags that only Kontiki may have, and those that only the kubelet may."""
    if re.fullmatch(MASKED, path):
        return {"nosuid", "nodev", "noexec"}, set()
    if path == "/sys/fs/cgroup":
        return {"ro"}, {"rw"}
    if path == "/" or path.startswith("/sys/fs/cgroup/"):
        return set(), {"master"}
    if path == "/dev/shm":
        return set(), {"noexec"}
    if is_in_memory(volume):
        return {"nosuid"}, {"master"}
    if "downwardAPI" in volume:
        return {"nosuid", "ext4", "xfs", "btrfs"}, {"tmpfs"}
    if path.startswith(("/proc", "/sys")) or path in {"/dev", "/dev/pts", "/dev/mqueue"}:
        return set(), set()
    return {"nosuid"}, set()


def is_in_memory(volume: dict) -> bool:
    return volume.get("emptyDir", {}).get("medium") == "Memory"


def is_measured(volume: dict) -> bool:
    return "persistentVolumeClaim" in volume or ("emptyDir" in volume and not is_in_memory(volume))
