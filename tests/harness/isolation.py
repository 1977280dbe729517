"""Simulated machines for the suites in Python. Each has its own network, host name, processes and mounts.

A suite controls several machines from outside with `Machine`, or moves onto a single one with `isolated`. Only cgroups
outlast a machine. On every machine, the interface is eth0.
"""

import os
import shlex
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from harness import TIMEOUT_S, comes_true, print_logs, remove_cgroup, wait_for

# Runs a command as the first process of a new machine. Every process and mount of the machine ends with it.
NEW_MACHINE = ["unshare", "--net", "--mount", "--uts", "--ipc", "--pid", "--fork", "--kill-child", "--mount-proc"]
# The first process of a `Machine` after its setup. The shell reaps orphans, until its input ends.
IDLE = "mount --make-rshared /; echo up; until cat; do :; done >/dev/null"

# Keeps the machine's state in the working directory. /run is mounted as on Debian and Ubuntu.
OWN_STATE = """
mkdir lib log
mount --bind lib /var/lib
mount --bind log /var/log
mount -t tmpfs -o mode=755,nosuid,nodev,noexec tmpfs /run
"""
# A kubelet would overwrite these settings of the real machine.
HIDE_KERNEL_SETTINGS = """
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
  file=$(mktemp -p /run); echo ${setting#*=} >$file; mount --bind $file /proc/sys/${setting%=*}
done
"""


class Machine:
    """A shell that is the first process of new namespaces.

    Commands enter the namespaces, so the script itself stays outside, and a later run can use a machine that an
    earlier run has kept. Commands start in `home`, with `environment` or else with that of the script.
    """

    def __init__(self, name: str, address: str, home: Path, environment: dict[str, str] | None = None) -> None:
        self.name = name
        self.address = address
        self.home = home
        self.environment = environment

    def boot(self, setup: str, keep: bool = False) -> None:
        """Runs the script `setup` in the machine's home, as its first process.

        That process then executes "$@", which `setup` may also do itself, within further namespaces.
        Without `keep`, the machine ends with the script, even if that is killed.
        """
        self.home.mkdir(parents=True, exist_ok=True)
        # A FIFO that its reader has also opened for writing never ends.
        os.mkfifo(self.home / "cord")
        cord = os.open(self.home / "cord", os.O_RDWR)

        script = f'hostname "$0"\n{setup}\nexec "$@"'
        with (self.home / "boot.log").open("w") as log:
            self.power = subprocess.Popen(
                [*NEW_MACHINE, "sh", "-ec", script, self.name, "sh", "-ec", IDLE],
                cwd=self.home,
                stdin=cord if keep else subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                start_new_session=True,
            )
        os.close(cord)
        if not (self.power.stdout and self.power.stdout.readline()):
            raise ChildProcessError(f"{self.name} did not boot: {(self.home / 'boot.log').read_text()}")

        init = Path(f"/proc/{self.power.pid}/task/{self.power.pid}/children").read_text()
        (self.home / "init").write_text(init)

    def connect(self, bridge_name: str, gateway: str, switch: "Machine | None" = None) -> None:
        """Plugs the machine into a `bridge` of the script's own network, or of the machine `switch`."""
        cable = f"ip link add {self.name} up master {bridge_name} type veth peer name eth0 netns {self.init()}".split()
        subprocess.run(switch.in_network(*cable) if switch else cable, check=True)

        self.run(f"""
            ip link set lo up
            ip link set eth0 up
            ip address add {self.address}/24 dev eth0
            ip route add default via {gateway}
        """)

    def power_off(self) -> None:
        """Kills all processes of the machine, if it runs, and waits for their end."""
        # A pidfd would do, but conda-forge's Python is built without `os.pidfd_open`.
        with suppress(ChildProcessError, ProcessLookupError):
            init = self.init()
            os.kill(init, signal.SIGKILL)
            # The first process of a namespace ends last.
            wait_for(f"the end of {self.name}", lambda: has_ended(init))

    def init(self) -> int:
        """Returns the ID of the machine's first process. Raises ChildProcessError if the machine is off."""
        with suppress(FileNotFoundError, ProcessLookupError):
            pid = int((self.home / "init").read_text())
            # Another process may have got the number since.
            if Path(f"/proc/{pid}/cwd").readlink() == self.home:
                return pid
        raise ChildProcessError(f"{self.name} is not running")

    def command(self, *words: str | Path) -> list[str]:
        """Returns the command that runs `words` on the machine."""
        return ["nsenter", f"--target={self.init()}", "--all", "--wd", *map(str, words)]

    def in_network(self, *words: str | Path) -> list[str]:
        """Returns the command that runs `words` in the machine's network, with the script's files and process IDs."""
        return ["nsenter", f"--target={self.init()}", "--net", *map(str, words)]

    def attempt(self, script: str, input: str = "") -> subprocess.CompletedProcess[str]:
        """Runs a shell script that may fail."""
        return subprocess.run(
            self.command("sh", "-ec", script),
            input=input,
            env=self.environment,
            capture_output=True,
            text=True,
            check=False,
            timeout=3 * TIMEOUT_S,
        )

    def run(self, script: str, input: str = "") -> str:
        """Returns the output of a script that has to succeed."""
        result = self.attempt(script, input)
        if result.returncode != 0:
            raise ChildProcessError(f"{self.name}: {script}\nexit code {result.returncode}\n{printed(result)}")
        return result.stdout

    def succeeds(self, script: str) -> bool:
        return self.attempt(script).returncode == 0

    def eventually(self, script: str) -> None:
        """Repeats a script until it succeeds. The error is that of the last attempt."""
        if not comes_true(lambda: self.succeeds(script)):
            self.run(script)

    def write(self, path: str, text: str) -> None:
        self.run(f"mkdir -p $(dirname {path}); cat >{path}", input=text)

    def start(self, service: str, script: str, log: Path | None = None, launcher: Sequence[str] = ()) -> None:
        """Runs a script in the background, which should end with `exec`.

        The output goes to `log`, by default SERVICE.log in the machine's home. `launcher` is the start of a command
        that runs outside, and then executes its arguments to enter the machine.
        """
        detach = f"setsid sh -ec {shlex.quote(script)} </dev/null & echo $! >{service}.pid"
        command = [*launcher, *self.command("sh", "-ec", detach)]
        with (log or self.home / f"{service}.log").open("a") as output:
            subprocess.run(command, env=self.environment, stdout=output, stderr=output, check=True)

    def is_running(self, service: str) -> bool:
        return self.succeeds(f"kill -0 $(cat {service}.pid)")

    def stop(self, service: str, number: signal.Signals = signal.SIGTERM) -> None:
        """Sends a signal to a service, and waits until it is gone."""
        self.run(f"kill -{number.value} $(cat {service}.pid)")
        wait_for(f"the end of {service} on {self.name}", lambda: not self.is_running(service))


@contextmanager
def isolated(script: str, *arguments: str) -> Iterator[Path]:
    """Runs a Python script as the first process of a new machine, where it must call `enter`.

    The script's last argument is a scratch directory, which is yielded when the script has ended. The cgroups whose
    names start with that of the directory are removed.
    """
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory(prefix="kontiki-suite-", dir="/var/tmp") as directory:
        scratch = Path(directory)
        try:
            subprocess.run([*NEW_MACHINE, sys.executable, "-B", script, *arguments, scratch], check=True)
        except subprocess.CalledProcessError:
            print_logs(scratch.glob("*.log"))
            sys.exit(f"{Path(script).name} has failed")
        except KeyboardInterrupt:
            sys.exit("interrupted")
        finally:
            remove_cgroup(f"{scratch.name}*")
        yield scratch


def enter() -> None:
    """Exits unless `isolated` has started the script. Forgets the proxies, which its machine cannot reach."""
    if os.getpid() != 1:
        sys.exit("--inside needs new namespaces")

    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        del os.environ[name]


def overlays(*trees: str) -> str:
    """Returns a script after which changes to these top directories, such as `etc`, stay in the working directory."""
    return f"""
        for tree in {" ".join(trees)}; do
          mkdir $tree $tree.work
          mount -t overlay overlay -o "lowerdir=/$tree,upperdir=$PWD/$tree,workdir=$PWD/$tree.work" /$tree
        done
    """


def dead_end(address: str, destination: str = "default") -> str:
    """Returns a script that gives a lone machine an address, and a route that leads nowhere."""
    return f"""
        ip link set lo up
        ip link add eth0 up type veth peer name wall
        ip link set wall up
        ip address add {address}/24 dev eth0
        ip route add {destination} dev eth0
    """


def bridge(name: str, address: str) -> str:
    """Returns a script that creates the link which several machines share."""
    return f"""
        ip link set lo up
        ip link add {name} up type bridge
        ip address add {address}/24 dev {name}
    """


def printed(result: subprocess.CompletedProcess[str]) -> str:
    return result.stdout + result.stderr


def has_ended(pid: int) -> bool:
    try:
        return "\nState:\tZ" in Path(f"/proc/{pid}/status").read_text()
    except (FileNotFoundError, ProcessLookupError):
        return True
