"""Builds the add-ons from their Go modules, and packs them into images with Debian's programs."""

import hashlib
import json
import os
import shutil
import subprocess
from pathlib import Path

import debian

MODULE = Path(__file__).resolve().parent / "go"
# go/go.mod has the versions.
PROGRAMS = {
    "cert-manager": "./cert-manager",
    "coredns": "./coredns",
    "metallb-controller": "go.universe.tf/metallb/controller",
    "metallb-speaker": "go.universe.tf/metallb/speaker",
    "cloudnative-pg": "github.com/cloudnative-pg/cloudnative-pg/cmd/manager",
    "prometheus-operator": "github.com/prometheus-operator/prometheus-operator/cmd/operator",
    "prometheus-config-reloader": "github.com/prometheus-operator/prometheus-operator/cmd/prometheus-config-reloader",
}
# These need older libraries, so each is built in its own module. The second is the engine of Argo CD 3.2.
STATE_METRICS = "k8s.io/kube-state-metrics/v2@v2.20.0"
ARGO = "github.com/argoproj/gitops-engine@v0.7.1-0.20251217140045-5baed5604d2d"
PACKAGES = ["base-files", "bash", "bind9-dnsutils", "coreutils", "dash", "git", "nginx", "postgresql"]
LEFT_OUT = ("libllvm", "libz3", "locales")
# Where the manifests and the programs themselves expect them.
LINKS = {
    "manager": "cloudnative-pg",
    "operator/manager_amd64": "cloudnative-pg",
    "operator/manager_arm64": "cloudnative-pg",
    "bin/prometheus-config-reloader": "prometheus-config-reloader",
}
ARCHITECTURE = {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine]


def source(module):
    """The directory of a module. Inside ours, Go would add one with a version of its own to go.sum."""
    about = subprocess.check_output(["go", "mod", "download", "-json", module], cwd="/" if "@" in module else MODULE)
    return Path(json.loads(about)["Dir"])


def programs(directory):
    print("==> building the add-ons (15 minutes on two cores the first time)", flush=True)
    # Skipping optimisation shortens the build.
    build = [
        "go",
        "build",
        "-mod=readonly",
        "-trimpath",
        "-buildvcs=false",
        "-gcflags=all=-N -l -dwarf=false",
        "-ldflags=-s -w",
    ]
    packages = [(name, MODULE, package) for name, package in PROGRAMS.items()]
    packages += [("kube-state-metrics", source(STATE_METRICS), "."), ("argo", source(ARGO), "./agent")]

    for name, module, package in packages:
        subprocess.run(
            [*build, "-o", directory / name, package], cwd=module, env={**os.environ, "CGO_ENABLED": "0"}, check=True
        )


def images(cache):
    """Returns an archive with the image localhost/NAME:15 for each program. They share their one layer.

    CloudNativePG reads PostgreSQL's version from the tag.
    """
    built, root, archive = cache / "bin", cache / "root", cache / "images.tar"
    programs(built)
    # From conda-forge. Debian's Prometheus has no discovery for Kubernetes.
    for name in ["traefik", "prometheus"]:
        shutil.copy(shutil.which(name), built)

    recipe, stamp = (
        repr([PACKAGES, LEFT_OUT, LINKS, {file.name: digest(file) for file in sorted(built.iterdir())}]),
        cache / "recipe",
    )
    if stamp.exists() and stamp.read_text() == recipe:
        return archive

    print("==> packing the images", flush=True)
    for leftover in [root, root.with_suffix(".debs")]:
        shutil.rmtree(leftover, ignore_errors=True)
    debian.unpack({name for name in debian.closure(*PACKAGES) if not name.startswith(LEFT_OUT)}, root)
    shutil.copytree(built, root / "opt/bin")
    shutil.copy("/bin/busybox", root / "usr/bin")
    for path, name in LINKS.items():
        (root / path).parent.mkdir(exist_ok=True)
        os.link(root / "opt/bin" / name, root / path)
    (root / "etc/passwd").write_text(
        "root:x:0:0::/root:/bin/sh\npostgres:x:26:26::/tmp:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\n"
    )
    (root / "etc/group").write_text("root:x:0:\npostgres:x:26:\nnogroup:x:65534:\n")

    (postgres,) = root.glob("usr/lib/postgresql/*/bin")
    # It needs LLVM, which is left out. Without it, PostgreSQL interprets its queries.
    (postgres.parent / "lib/llvmjit.so").unlink()
    # Debian's wrappers in /usr/bin need Perl.
    path = f"PATH=/opt/bin:/{postgres.relative_to(root)}:/usr/sbin:/usr/bin"
    subprocess.run(["tar", "-C", root, "-cf", "layer.tar", "."], cwd=cache, check=True)
    shutil.rmtree(root)

    rootfs, manifest = {"type": "layers", "diff_ids": [f"sha256:{digest(cache / 'layer.tar')}"]}, []
    for name in [*(file.name for file in built.iterdir()), "env"]:
        config = {
            "architecture": ARCHITECTURE,
            "os": "linux",
            "config": {"Entrypoint": [name], "Env": [path]},
            "rootfs": rootfs,
        }
        (cache / f"{name}.json").write_text(json.dumps(config))
        manifest.append({"Config": f"{name}.json", "RepoTags": [f"localhost/{name}:15"], "Layers": ["layer.tar"]})
    (cache / "manifest.json").write_text(json.dumps(manifest))

    files = ["manifest.json", *(entry["Config"] for entry in manifest), "layer.tar"]
    subprocess.run(["tar", "--remove-files", "-cf", archive, *files], cwd=cache, check=True)
    stamp.write_text(recipe)
    return archive


def digest(path):
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()
