"""A development cluster for a script that has a network namespace of its own."""

import json
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager

SETUP = """
    ip link set lo up
    mkdir -p image/bin
    cp /bin/busybox image/bin
    ln -s busybox image/bin/sh
    ln -s busybox image/bin/sleep
    tar -cf busybox.tar -C image .
"""


@contextmanager
def development_cluster(program: str, agents: int, servers: int = 3) -> Iterator[dict]:
    """Yields what `kontiki dev` prints when it is ready."""
    with tempfile.TemporaryDirectory() as scratch:
        subprocess.run(["sh", "-ec", SETUP], cwd=scratch, check=True)
        command = [program, "dev", f"--agents={agents}", f"--servers={servers}", "--output=json"]
        command.append(f"--image=busybox={scratch}/busybox.tar")
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as dev:
            try:
                yield json.loads(dev.stdout.readline())
            finally:
                dev.terminate()
