"""The images of the suite, built from this machine's programs under the names that kubeadm asks for."""

import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

from machines import PREVIOUS, find

KUBERNETES = "v1.34.3"
PREVIOUS_KUBERNETES = "v1.33.4"
ETCD = "3.5.16-0"
COREDNS = "v1.8.4"
REPOSITORY = "images.example"
PAUSE = f"{REPOSITORY}/pause:3.10.1"

CONTROL_PLANE = ["kube-apiserver", "kube-controller-manager", "kube-scheduler"]
EVERY_NODE = ["pause", "coredns", "busybox", "webhook"]


def of_release(is_server):
    """Returns the names of the images that a node needs again for each release of Kubernetes."""
    return ["kube-proxy", *CONTROL_PLANE] if is_server else ["kube-proxy"]


def build(directory):
    """Writes NAME.tar for each image, and previous/NAME.tar for those of the previous Kubernetes."""
    for folder, tag, programs in [(directory, KUBERNETES, ""), (directory / "previous", PREVIOUS_KUBERNETES, PREVIOUS)]:
        for name in CONTROL_PLANE:
            Image(folder, name, tag).add_program(name, os.path.join(programs, name)).pack()
        proxy = os.path.join(programs, "kube-proxy")
        Image(folder, "kube-proxy", tag).add_program("kube-proxy", proxy).add_iptables().pack()

    Image(directory, "etcd", ETCD).add_program("etcd", "etcd.3.5").pack()
    Image(directory, "coredns", COREDNS).add_program("coredns").pack("coredns")
    Image(directory, "pause", "3.10.1").add_busybox().pack("sleep", "2147483647")
    Image(directory, "busybox", "1").add_busybox().pack()

    webhook = Image(directory, "webhook", "1").add_python()
    shutil.copy(Path(__file__).with_name("webhook.py"), webhook.root)
    webhook.pack(os.path.realpath(sys.executable), "/webhook.py")


class Image:
    def __init__(self, directory, name, tag):
        self.reference = f"{REPOSITORY}/{name}:{tag}"
        self.directory = directory / name
        self.root = self.directory / "root"
        self.bin = self.root / "usr/local/bin"
        self.bin.mkdir(parents=True)

    def add_program(self, name, source=None):
        program = find(source or name)
        shutil.copy(program, self.bin / name)
        # The Go programs of conda-forge need the dynamic loader, but ldd lists it only beside a library.
        self.add_libraries(program, "/bin/sh")
        return self

    def add_busybox(self):
        self.add_program("busybox")
        for applet in ["sh", "sleep", "httpd", "wget", "cat", "mkdir", "chmod"]:
            (self.bin / applet).symlink_to("busybox")
        (self.root / "bin").symlink_to("usr/local/bin")
        return self

    def add_iptables(self):
        self.add_program("xtables-nft-multi")
        for name in [family + suffix for family in ["iptables", "ip6tables"] for suffix in ["", "-save", "-restore"]]:
            (self.bin / name).symlink_to("xtables-nft-multi")

        extensions = [*Path("/usr").glob("lib*/xtables/*.so"), *Path("/usr/lib").glob("*/xtables/*.so")]
        self.add_files(*extensions)
        self.add_libraries(*extensions)
        return self

    def add_python(self):
        # The interpreter looks for its library beside its real path, which under pyenv may be behind a link.
        library = Path(sysconfig.get_path("stdlib")).resolve()
        unused = shutil.ignore_patterns("site-packages", "test", "__pycache__", "config-*", "idlelib", "ensurepip")
        shutil.copytree(library, self.root / library.relative_to("/"), ignore=unused)

        python = os.path.realpath(sys.executable)
        self.add_files(python)
        self.add_libraries(python, *library.glob("lib-dynload/*.so"))
        return self

    def add_libraries(self, *programs):
        # ldd fails for a static program.
        listing = subprocess.run(["ldd", *programs], capture_output=True, text=True, check=False).stdout
        self.add_files(*{os.path.normpath(path) for path in re.findall(r"(/\S+) \(0x", listing)})
        # Without its cache, the dynamic loader finds no library outside its default directories.
        self.add_files(*Path("/etc").glob("ld.so.cache"))

    def add_files(self, *paths):
        for path in paths:
            target = self.root / Path(path).relative_to("/")
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(path, target)

    def pack(self, *entrypoint):
        subprocess.run(["tar", "-C", "root", "-cf", "layer.tar", "."], cwd=self.directory, check=True)
        layer = hashlib.sha256((self.directory / "layer.tar").read_bytes()).hexdigest()

        config = {
            "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine],
            "os": "linux",
            "config": {"Entrypoint": entrypoint, "Env": ["PATH=/usr/local/bin"]},
            "rootfs": {"type": "layers", "diff_ids": [f"sha256:{layer}"]},
        }
        manifest = [{"Config": "config.json", "RepoTags": [self.reference], "Layers": ["layer.tar"]}]
        (self.directory / "config.json").write_text(json.dumps(config))
        (self.directory / "manifest.json").write_text(json.dumps(manifest))

        files = ["config.json", "manifest.json", "layer.tar"]
        subprocess.run(["tar", "-cf", self.directory.with_suffix(".tar"), *files], cwd=self.directory, check=True)
        shutil.rmtree(self.directory)
