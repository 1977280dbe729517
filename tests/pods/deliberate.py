"""The differences that docs/reference/pods.md lists under "Differences from a kubelet with runc"."""

import re

# Numbers on x86-64, on which the default profiles of containerd 1.6 and 2 disagree, or which 1.6 does not know.
SECCOMP = {135, 174, 177, 178, 303, 310, 311, *range(337, 424), 425, 426, 427, *range(450, 1000)}
# migrate_pages and move_pages.
WITH_SYS_NICE = {256, 279}

MASKED = r"/proc/(acpi|asound|interrupts|kcore|keys|latency_stats|sched_debug|scsi|timer_(list|stats))|/sys/(firmware|devices/.*)"

# What the kubelet shows and Kontiki does not.
ABSENT = [
    r"mount /sys/fs/cgroup/(blkio|cpu,cpuacct|devices|freezer|hugetlb|misc|net_cls.*|net_prio|perf_event|rdma|systemd)",
    r"node .*/volumes/kubernetes.io~(configmap|downward-api|projected|secret)/.*",
    r"series container_(cpu_load_.*|file_descriptors|memory_kernel_usage|pressure_.*|processes|sockets|tasks_state)",
    r"series container_(spec_memory_(reservation|swap)_limit_bytes|ulimits_soft|fs_.*|blkio_.*)",
    r"summary (containers\.)?(\w+\.psi\..*|memory\.(availableBytes|pageFaults|majorPageFaults))",
    r"summary (containers\.)?(io|swap|logs|rootfs|network|volume|ephemeral-storage)\..*",
]


def is_deliberate(key, kubelet, kontiki, case):
    key = re.sub(r"^(main|init|sidecar): ", "", key)
    kind, _, subject = key.partition(" ")
    volume = next((each for each in case.spec["volumes"] if subject.endswith(f"/{each['name']}")), {})

    if any(each["name"] == "absent" for each in case.spec["volumes"]):
        return key in {"condition PodReadyToStartContainers", "event Normal Pulled"}
    if kontiki is None:
        is_memory = kind == "node" and volume.get("emptyDir", {}).get("medium") == "Memory"
        is_traffic = subject.startswith("container_network_") and case.spec.get("hostNetwork", False)
        return is_memory or is_traffic or any(re.fullmatch(pattern, key) for pattern in ABSENT)
    if kubelet is None:
        return kind in {"series", "summary"}

    if kind == "call":
        added = case.spec["containers"][0]["securityContext"].get("capabilities", {}).get("add", [])
        return int(subject) in SECCOMP | (WITH_SYS_NICE if "SYS_NICE" in added else set())
    if kind == "mount":
        ignored = ignored_flags(subject, volume)
        return set(kubelet.split()) - ignored == set(kontiki.split()) - ignored
    if kind == "volume":
        return bool(volume.keys() & {"configMap", "downwardAPI", "projected", "secret"}) and " 755 " in kontiki
    if key == "status message":
        return kubelet.endswith(f": {kontiki}: unknown")
    if kind == "cwd":
        return kubelet.split()[:2] == kontiki.split()[:2]
    return key == "namespace cgroup"


def ignored_flags(path, volume):
    if re.fullmatch(MASKED, path):
        return {"nosuid", "nodev", "noexec"}
    if path == "/sys/fs/cgroup":
        return {"ro", "rw"}
    if path == "/" or path.startswith("/sys/fs/cgroup/"):
        return {"master"}
    if path == "/dev/shm":
        return {"noexec"}
    if volume.get("emptyDir", {}).get("medium") == "Memory":
        return {"nosuid", "master"}
    if "downwardAPI" in volume:
        return {"nosuid", "tmpfs", "ext4", "xfs", "btrfs"}
    return set() if path.startswith(("/proc", "/sys")) or path in {"/dev", "/dev/pts", "/dev/mqueue"} else {"nosuid"}
