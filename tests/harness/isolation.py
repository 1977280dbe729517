"""The parts from which the suites in Python build simulated machines: namespaces, links and hidden settings.

Most are shell scripts, because each suite enters its machines in its own way. On every machine, the interface is eth0.
"""

NAMESPACES = ["--net", "--mount", "--uts", "--ipc", "--pid"]
# Runs a command as the first process of a new machine. Every process and mount of the machine ends with it.
NEW_MACHINE = ["unshare", *NAMESPACES, "--fork", "--kill-child", "--mount-proc"]

# A kubelet would overwrite these settings of the real machine.
HIDE_KERNEL_SETTINGS = """
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
  file=$(mktemp -p /run); echo ${setting#*=} >$file; mount --bind $file /proc/sys/${setting%=*}
done
"""


def dead_end(address, destination="default"):
    """Returns a script that gives a lone machine an address, and a route that leads nowhere."""
    return f"""
        ip link set lo up
        ip link add eth0 up type veth peer name wall
        ip link set wall up
        ip address add {address}/24 dev eth0
        ip route add {destination} dev eth0
    """


def bridge(name, address):
    """Returns a script that creates the link which several machines share."""
    return f"""
        ip link set lo up
        ip link add {name} up type bridge
        ip address add {address}/24 dev {name}
    """


def cable(bridge_name, port, network):
    """Returns the command that connects a bridge to a network namespace, given by its name or a process in it."""
    return f"ip link add {port} up master {bridge_name} type veth peer name eth0 netns {network}"


def interface(address, gateway):
    """Returns the script that a machine runs once it has its cable."""
    return f"""
        ip link set lo up
        ip link set eth0 up
        ip address add {address}/24 dev eth0
        ip route add default via {gateway}
    """
