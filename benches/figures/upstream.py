"""Kubernetes' control plane and etcd, all on loopback and without nodes. tests/controllers uses it too."""

import json
import socket
import ssl
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

MEMBERS = 3
START_TIMEOUT_S = 120
POLL_INTERVAL_S = 0.2
LOG_LINES = 10
NEW_KEY = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
CERTIFICATES = [
    f"{NEW_KEY} -keyout ca.key -out ca.crt -subj /CN=ca -addext keyUsage=keyCertSign",
    (
        f"{NEW_KEY} -keyout admin.key -out admin.crt -subj /O=system:masters/CN=admin -CA ca.crt -CAkey ca.key "
        "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    ),
]
# With the default rate limits, they would be measured instead of the programs.
CLIENT_FLAGS = "--kubeconfig=kubeconfig --leader-elect=false --secure-port=0 --kube-api-qps=5000 --kube-api-burst=5000"


@dataclass
class ControlPlane:
    directory: Path
    # By the name of the process.
    more_flags: dict[str, str]
    processes: dict[str, subprocess.Popen[bytes]] = field(default_factory=dict)

    @property
    def kubeconfig(self) -> Path:
        return self.directory / "kubeconfig"

    @property
    def pids(self) -> list[int]:
        return [process.pid for process in self.processes.values()]

    def spawn(self, name: str, program: Path, flags: str) -> None:
        with (self.directory / f"{name}.log").open("w") as log:
            command = [str(program.absolute()), *flags.split(), *self.more_flags.get(name, "").split()]
            self.processes[name] = subprocess.Popen(command, cwd=self.directory, stdout=log, stderr=log)

    def wait_for(self, url: str) -> None:
        """Waits until the API server answers with success."""
        tls = ssl.create_default_context(cafile=self.directory / "ca.crt")
        tls.load_cert_chain(self.directory / "admin.crt", self.directory / "admin.key")
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls))
        deadline = time.monotonic() + START_TIMEOUT_S

        while True:
            self.check_running()
            try:
                direct.open(url, timeout=START_TIMEOUT_S).close()
                return
            except OSError as error:
                if time.monotonic() > deadline:
                    sys.exit(f"Kubernetes has not started: {url}: {error}")
                time.sleep(POLL_INTERVAL_S)

    def check_running(self) -> None:
        for name, process in self.processes.items():
            if process.poll() is not None:
                lines = (self.directory / f"{name}.log").read_text().splitlines()
                sys.exit("\n".join([f"{name} has exited:", *lines[-LOG_LINES:]]))

    def stop(self) -> None:
        # Members of etcd that shut down together would wait for each other.
        for process in self.processes.values():
            process.kill()
            process.wait()


@contextmanager
def control_plane(
    programs: Path, etcd: Path, size: int = MEMBERS, more_flags: dict[str, str] | None = None
) -> Iterator[ControlPlane]:
    with tempfile.TemporaryDirectory(prefix="kontiki-figures-") as directory:
        cluster = ControlPlane(Path(directory), more_flags or {})
        try:
            start(cluster, programs, etcd, size)
            yield cluster
        finally:
            cluster.stop()


def start(cluster: ControlPlane, programs: Path, etcd: Path, size: int) -> None:
    api_port, *ports = free_ports(1 + 2 * size)
    server = f"https://127.0.0.1:{api_port}"
    urls = [f"http://127.0.0.1:{port}" for port in ports]
    clients, peers = urls[:size], urls[size:]

    for command in CERTIFICATES:
        subprocess.run(command.split(), cwd=cluster.directory, check=True, capture_output=True)
    cluster.kubeconfig.write_text(kubeconfig(server))

    members = ",".join(f"m{number}={peer}" for number, peer in enumerate(peers))
    for number, (client, peer) in enumerate(zip(clients, peers, strict=True)):
        flags = f"""--name=m{number} --listen-client-urls={client} --advertise-client-urls={client}
            --listen-peer-urls={peer} --initial-advertise-peer-urls={peer} --initial-cluster={members}"""
        cluster.spawn(f"etcd-{number}", etcd, flags)

    # It refuses to advertise a loopback address. Nothing connects to the one that is given instead.
    flags = f"""--etcd-servers={",".join(clients)} --bind-address=127.0.0.1 --secure-port={api_port}
        --advertise-address=192.0.2.10 --tls-cert-file=admin.crt --tls-private-key-file=admin.key --cert-dir=.
        --client-ca-file=ca.crt --authorization-mode=Node,RBAC --service-cluster-ip-range=10.96.0.0/16
        --service-account-issuer=https://kubernetes.default.svc --service-account-key-file=ca.crt
        --service-account-signing-key-file=ca.key"""
    cluster.spawn("kube-apiserver", programs / "kube-apiserver", flags)
    cluster.wait_for(f"{server}/readyz")

    flags = f"{CLIENT_FLAGS} --root-ca-file=ca.crt --flex-volume-plugin-dir=plugins"
    cluster.spawn("kube-controller-manager", programs / "kube-controller-manager", flags)
    cluster.spawn("kube-scheduler", programs / "kube-scheduler", CLIENT_FLAGS)
    cluster.wait_for(f"{server}/api/v1/namespaces/default/serviceaccounts/default")


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [listener.getsockname()[1] for listener in listeners]


def kubeconfig(server: str) -> str:
    cluster = {"server": server, "certificate-authority": "ca.crt"}
    user = {"client-certificate": "admin.crt", "client-key": "admin.key"}

    return json.dumps(
        {
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "bench",
            "clusters": [{"name": "bench", "cluster": cluster}],
            "users": [{"name": "bench", "user": user}],
            "contexts": [{"name": "bench", "context": {"cluster": "bench", "user": "bench"}}],
        }
    )
