"""Stand-ins for the suite's images, which cannot be pulled where only package registries are in reach.

They hold upstream's own test programs, and Debian's packages in place of Alpine's. Suspect them when a spec fails.
"""

import gzip
import hashlib
import json
import re
import shutil
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path

import debian
from upstream import PROXY, build_plugins

MEDIA_TYPE = "application/vnd.oci.image."
PATH = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
TOOLS = [
    "bash",
    "bind9-dnsutils",
    "curl",
    "iperf",
    "iproute2",
    "libc-bin",
    "mount",
    "netcat-openbsd",
    "socat",
    "util-linux",
]
USERS = """root:x:0:0:root:/root:/bin/sh
www-data:x:33:33::/var/www:/bin/false
nobody:x:65534:65534:nobody:/:/bin/false
"""
GROUPS = "root:x:0:\nwww-data:x:33:\nnogroup:x:65534:\n"
# Debian's busybox has no printenv.
PRINTENV = """#!/bin/sh
if [ $# = 0 ]; then exec env; fi
env | awk -v prefix="$1=" 'index($0, prefix) == 1 { print substr($0, length(prefix) + 1) }'
"""
# Debian's ash hides variables whose names are no identifiers from `env`, which specs print them with. Bash does not.
SHELL = """#!/bin/bash
if [ $# = 2 ] && [ "$2" = env ]; then exec env; fi
exec -a "$0" /bin/busybox "$@"
"""
NGINX_CONFIG = """pid /run/nginx.pid;
user www-data;
error_log stderr;
events {}
http {
    access_log off;
    server {
        listen 80;
        root /usr/share/nginx/html;
    }
}
"""


@dataclass
class Layer:
    descriptor: dict
    diff_id: str


class Tree:
    """The files of a layer."""

    def __init__(self, root: Path, packages: set[str] | None = None):
        self.root = root
        if packages:
            debian.unpack(packages, root)

    def place(self, name: str) -> Path:
        path = self.root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.unlink(missing_ok=True)
        return path

    def write(self, name: str, text: str) -> "Tree":
        path = self.place(name)
        path.write_text(text)
        path.chmod(0o755 if text.startswith("#!") else 0o644)
        return self

    def copy(self, name: str, source: Path, mode: int = 0o755) -> "Tree":
        shutil.copyfile(source, self.place(name)).chmod(mode)
        return self

    def link(self, name: str, target: str) -> "Tree":
        self.place(name).symlink_to(target)
        return self

    def directory(self, name: str, mode: int = 0o755) -> "Tree":
        (self.root / name).mkdir(parents=True, exist_ok=True)
        (self.root / name).chmod(mode)
        return self


class Registry:
    """The files that `services.py` serves: `blobs/DIGEST`, and `tags/NAME/TAG`."""

    def __init__(self, root: Path, upstream: Path):
        self.root = root
        (root / "blobs").mkdir(parents=True)
        self.known = re.findall(
            r'Config\{[\w.]+, "([^"]+)", "([^"]+)"\}', (upstream / "test/utils/image/manifest.go").read_text()
        )
        for manifest in (upstream / "test/e2e/testing-manifests").rglob("*.yaml"):
            self.known += re.findall(r"/(hostpathplugin|sample-device-plugin):(v?[\d.]+)", manifest.read_text())

    def blob(self, kind: str, content: bytes) -> dict:
        (self.root / "blobs" / digest(content)).write_bytes(content)
        return {"mediaType": MEDIA_TYPE + kind, "digest": digest(content), "size": len(content)}

    def layer(self, tree: Tree) -> Layer:
        names = sorted(entry.name for entry in tree.root.iterdir())
        archive = subprocess.check_output(["tar", "--create", "--numeric-owner", *names], cwd=tree.root)
        return Layer(self.blob("layer.v1.tar+gzip", gzip.compress(archive, compresslevel=1)), digest(archive))

    def image(self, name: str, layers: list[Layer], **settings) -> None:
        """Adds the image under each tag that the suite uses. The label makes their digests differ."""
        tags = {tag for known, tag in self.known if known == name}
        assert tags, f"the suite has no image {name}"
        (self.root / "tags" / name).mkdir(parents=True)
        for tag in tags:
            config = {
                "os": "linux",
                "architecture": subprocess.check_output(["go", "env", "GOARCH"], text=True).strip(),
                "config": {"Env": [PATH], "Labels": {"tag": tag}, **settings},
                "rootfs": {"type": "layers", "diff_ids": [layer.diff_id for layer in layers]},
            }
            manifest = {
                "schemaVersion": 2,
                "mediaType": MEDIA_TYPE + "manifest.v1+json",
                "config": self.blob("config.v1+json", json.dumps(config).encode()),
                "layers": [layer.descriptor for layer in layers],
            }
            stored = self.blob("manifest.v1+json", json.dumps(manifest).encode())
            (self.root / "tags" / name / tag).write_text(stored["digest"])


def digest(content: bytes) -> str:
    return "sha256:" + hashlib.sha256(content).hexdigest()


def build(home: Path, upstream: Path) -> None:
    """Fills `home/registry`, unless this version of the file has done so."""
    done, recipe = home / "registry/done", digest(Path(__file__).read_bytes() + PROXY.read_bytes())
    if done.exists() and done.read_text() == recipe:
        return
    print("==> building stand-ins for the suite's images", flush=True)
    build_plugins(home)
    shutil.rmtree(done.parent, ignore_errors=True)
    with tempfile.TemporaryDirectory() as scratch:
        add_all(Registry(done.parent, upstream), Path(scratch), home / "bin", upstream / "test/images")
    done.write_text(recipe)


def add_all(registry: Registry, scratch: Path, programs: Path, sources: Path) -> None:
    in_base = debian.closure("busybox")

    def packages(name: str, *wanted: str) -> Tree:
        return Tree(scratch / name, debian.closure(*wanted) - in_base)

    def program(name: str, path: str, mode: int = 0o755) -> Layer:
        return registry.layer(Tree(scratch / name).copy(path, programs / name, mode))

    base = registry.layer(base_files(Tree(scratch / "base", in_base)))
    registry.image("pause", [program("pause", "pause")], Entrypoint=["/pause"], User="65535:65535")
    registry.image("nonroot", [base], Cmd=["sh"], User="1234")
    registry.image("nonewprivs", [base, program("nonewprivs", "usr/local/bin/nnp", 0o6755)], Cmd=["nnp"])
    for name in ["hostpathplugin", "sample-apiserver", "sample-device-plugin"]:
        registry.image(name, [base, program(name, name)], Entrypoint=[f"/{name}"])
    registry.image("busybox", [base, registry.layer(packages("bash", "bash").write("usr/bin/sh", SHELL))], Cmd=["sh"])
    etcd = packages("etcd", "etcd-server").link("usr/local/bin/etcd", "/usr/bin/etcd")
    registry.image("etcd", [base, registry.layer(etcd)], Cmd=["etcd"])
    nginx = packages("nginx", "nginx").write("etc/nginx/nginx.conf", NGINX_CONFIG)
    nginx.write("usr/share/nginx/html/index.html", "<title>Welcome to nginx!</title>\n")
    registry.image("nginx", [base, registry.layer(nginx)], Cmd=["nginx", "-g", "daemon off;"], StopSignal="SIGQUIT")
    loader = packages("apparmor", "apparmor").copy("loader", programs / "apparmor-loader")
    registry.image("apparmor-loader", [base, registry.layer(loader)], Entrypoint=["/loader", "-v=2"])

    tools = packages("tools", *TOOLS).link("usr/bin/nc", "nc.openbsd").link("usr/local/bin/iperf", "/usr/bin/iperf")
    with_tools = [base, registry.layer(tools)]
    registry.image("glibc-dns-testing", with_tools, Cmd=["bash"])
    own_files = agnhost_files(Tree(scratch / "agnhost"), programs, sources)
    agnhost = [*with_tools, registry.layer(with_private_image(own_files, registry))]
    registry.image("agnhost", agnhost, Entrypoint=["/agnhost"], Cmd=["pause"])
    for name in ["kitten", "nautilus"]:
        pages = Tree(scratch / name).write("etc/os-release", 'NAME="Stand-in for Alpine Linux"\n')
        for page in (sources / name / "html").iterdir():
            pages.copy(page.name, page, 0o644)
        registry.image(name, [*agnhost, registry.layer(pages)], Entrypoint=["/agnhost"], Cmd=["test-webserver"])


def base_files(tree: Tree) -> Tree:
    for applet in subprocess.check_output([tree.root / "bin/busybox", "--list"], text=True).split():
        if applet != "busybox":
            tree.link(f"usr/bin/{applet}", "busybox")
    for name in ["home", "run", "usr/local/bin", "var/log"]:
        tree.directory(name)
    tree.directory("tmp", 0o1777).directory("root", 0o700).link("var/run", "../run")
    tree.write("etc/passwd", USERS).write("etc/group", GROUPS).write("etc/nsswitch.conf", "hosts: files dns\n")
    return tree.write("usr/bin/printenv", PRINTENV)


def agnhost_files(tree: Tree, programs: Path, sources: Path) -> Tree:
    user = "user-defined-in-image"
    tree.copy("agnhost", programs / "agnhost").link("agnhost-2", "agnhost").directory("uploads")
    for name in ["localhost.crt", "localhost.key"]:
        tree.copy(name, sources / "agnhost/porter" / name, 0o644)
    tree.write("etc/passwd", f"{USERS}{user}:x:1000:1000::/home/{user}:/bin/sh\n")
    return tree.write("etc/group", f"{GROUPS}{user}:x:1000:\ngroup-defined-in-image:x:50000:{user}\n")


def with_private_image(tree: Tree, registry: Registry) -> Tree:
    """Adds `pause:testing` in the layout of `agnhost fake-registry-server`."""

    def add(kind: str, blob: str) -> None:
        algorithm, value = blob.split(":")
        tree.copy(
            f"var/registry/pause/{kind}/{algorithm}/{value[:2]}/{value}/data", registry.root / "blobs" / blob, 0o644
        )

    pause = next((registry.root / "tags/pause").iterdir()).read_text()
    manifest = json.loads((registry.root / "blobs" / pause).read_text())
    add("manifests", pause)
    for part in [manifest["config"], *manifest["layers"]]:
        add("blobs", part["digest"])
    return tree.write("var/registry/pause/manifests/testing", pause)
