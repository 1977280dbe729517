"""A simulated machine with one of the two clusters on it. Both have the same name, addresses, directories and image.

A script that the harness's `isolated` has started calls `enter`, and then starts a cluster.
"""

import hashlib
import json
import os
import subprocess
from pathlib import Path

import isolation
from generate import HOST_PATHS, IMAGE, NODE
from harness import shell, succeeds, wait_for
from isolation import HIDE_KERNEL_SETTINGS, OWN_STATE, dead_end

ADDRESS = "192.0.2.10"
ISOLATE = f"""
hostname {NODE}
{dead_end(ADDRESS)}

mkdir dev
mount -t tmpfs -o mode=755,nosuid tmpfs dev
(cd /dev && cp -a null zero full random urandom tty kmsg fd stdin stdout stderr "$OLDPWD/dev")
mkdir dev/pts dev/shm dev/net
mknod -m 666 dev/net/tun c 10 200
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
mount -t tmpfs -o nosuid,nodev,size=32m tmpfs dev/shm
ln -s pts/ptmx dev/ptmx
mount -n --move dev /dev

{OWN_STATE}
mkdir {HOST_PATHS}
echo 'nameserver 192.0.2.1\nsearch node.example' >resolv.conf
mount --make-rshared /
"""
FOR_KUBELET = """
for hierarchy in $(findmnt -nl -t cgroup,cgroup2 -o target); do
  mkdir $hierarchy/$CGROUP
  for file in cpuset.cpus cpuset.mems; do
    if test -e $hierarchy/$file; then cat $hierarchy/$file >$hierarchy/$CGROUP/$file; fi
  done
done

new_key='req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
openssl $new_key -keyout ca.key -out ca.crt -subj /CN=ca 2>/dev/null
openssl $new_key -keyout admin.key -out admin.crt -subj /O=system:masters/CN=admin -CA ca.crt -CAkey ca.key \
  -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE 2>/dev/null
kubectl config set-cluster c --server https://127.0.0.1:6443 --certificate-authority ca.crt
kubectl config set-credentials c --client-certificate admin.crt --client-key admin.key
kubectl config set-context c --cluster c --user c
kubectl config use-context c
"""
CONTAINERD_CONFIG = f"""version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{IMAGE}"
restrict_oom_score_adj = true
# The defaults since containerd 2.0.
enable_unprivileged_ports = true
enable_unprivileged_icmp = true
cni = {{bin_dir = "/usr/lib/cni", conf_dir = "/var/lib/net.d"}}
"""
BRIDGE = {"type": "bridge", "isDefaultGateway": True, "ipam": {"type": "host-local", "subnet": "10.244.0.0/24"}}
NODE_FLAGS = "--resolv-conf=resolv.conf --eviction-hard=memory.available<1Mi --image-gc-high-threshold=100"


def enter(directory):
    isolation.enter()
    os.chdir(directory)
    os.environ["KUBECACHEDIR"] = str(directory / "cache")
    shell(ISOLATE)


def start_kubernetes(archive, cgroup):
    """Returns the process of the kubelet."""
    os.environ["KUBECONFIG"] = str(Path.cwd() / "kubeconfig")
    shell(HIDE_KERNEL_SETTINGS)
    shell(f"CGROUP={cgroup}; {FOR_KUBELET}")

    spawn("etcd --data-dir=/run/etcd")
    spawn(f"""kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address={ADDRESS} --allow-privileged
        --tls-cert-file=admin.crt --tls-private-key-file=admin.key --client-ca-file=ca.crt --cert-dir=.
        --service-cluster-ip-range=10.96.0.0/16 --service-account-issuer=https://kubernetes.default.svc
        --service-account-key-file=ca.crt --service-account-signing-key-file=ca.key
        --kubelet-preferred-address-types=InternalIP""")

    Path("/var/lib/net.d").mkdir()
    network = {"cniVersion": "0.4.0", "name": "pods", "plugins": [BRIDGE]}
    Path("/var/lib/net.d/pods.conflist").write_text(json.dumps(network))
    Path("containerd.toml").write_text(CONTAINERD_CONFIG)
    spawn("containerd --config=containerd.toml")
    wait_for("containerd", lambda: succeeds("ctr", "--namespace=k8s.io", "images", "import", archive))
    wait_for("the API server", lambda: succeeds("kubectl", "get", "--raw=/readyz"))

    client = "--kubeconfig=kubeconfig --kube-api-qps=1000 --kube-api-burst=1000"
    controllers = "serviceaccount,root-ca-cert-publisher,persistentvolume-binder"
    spawn(f"""kube-controller-manager {client} --controllers={controllers} --leader-elect=false --secure-port=0
        --root-ca-file=ca.crt --pvclaimbinder-sync-period=1s""")
    return spawn(f"""kubelet {client} {NODE_FLAGS} --container-runtime-endpoint=unix:///run/containerd/containerd.sock
        --cgroup-root=/{cgroup} --volume-plugin-dir=/var/lib/plugins --fail-swap-on=false --node-ip={ADDRESS}
        --cluster-dns=10.96.0.10 --cluster-domain=cluster.local --seccomp-default --event-qps=0""")


def start_kontiki(program, archive, cgroup):
    """Returns the process of the agent."""
    os.environ["KUBECONFIG"] = "/var/lib/kontiki/server/admin.kubeconfig"
    spawn(f"{program} server --node-grace=600")
    credentials = [program, "kubeconfig", f"--node={NODE}", f"--servers=https://{ADDRESS}:6443", "--out=node.kubeconfig"]
    wait_for("the server", lambda: succeeds("kubectl", "get", "--raw=/readyz") and succeeds(*credentials))
    return spawn(f"""{program} node-agent --kubeconfig=node.kubeconfig {NODE_FLAGS} --cgroup-parent={cgroup}
        --lease-duration=600 --image={IMAGE}={archive}""")


def build_image(scratch):
    """Returns an archive with busybox and the two probes. It also serves as the sandbox image."""
    here, root = Path(__file__).parent, scratch / "image"
    root.mkdir()
    subprocess.run(
        f"""set -e; mkdir -p root/bin root/etc root/root; mkdir -m 1777 root/tmp
        cp /bin/busybox root/bin; cp '{here}/probe.sh' root/bin/probe; cc -static -o root/bin/calls '{here}/calls.c'
        for name in $(busybox --list | grep -vx busybox); do ln -s busybox root/bin/$name; done
        echo 'root:x:0:0::/root:/bin/sh\nweb:x:33:33::/var/www:/bin/sh' >root/etc/passwd
        echo 'root:x:0:\nweb:x:33:\nlogs:x:40:web' >root/etc/group""",
        shell=True,
        cwd=root,
        check=True,
    )
    return pack(root, "/bin")


def pack(root, path):
    """Returns an archive of the files in `root`/root, as the image IMAGE. `path` is its PATH."""
    subprocess.run(["tar", "-C", "root", "-cf", "layer.tar", "."], cwd=root, check=True)
    layer = hashlib.sha256((root / "layer.tar").read_bytes()).hexdigest()
    config = {
        "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine],
        "os": "linux",
        "config": {"Cmd": ["sleep", "9999"], "Env": [f"PATH={path}"]},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{layer}"]},
    }
    (root / "config.json").write_text(json.dumps(config))
    manifest = [{"Config": "config.json", "RepoTags": [IMAGE], "Layers": ["layer.tar"]}]
    (root / "manifest.json").write_text(json.dumps(manifest))
    subprocess.run(["tar", "-cf", "image.tar", "config.json", "manifest.json", "layer.tar"], cwd=root, check=True)
    return root / "image.tar"


def spawn(command):
    words = command.split()
    with Path(f"{Path(words[0]).name}.log").open("a") as log:
        return subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
