"""Builds Kubernetes' e2e suite, the programs of its images, and its control plane from upstream's Go module.

As a script, it builds the control plane in the cache that its argument names, and prints the programs' directory.
"""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

VERSION = "1.37.2"
MODULE = "k8s.io/kubernetes"
PROGRAMS = [
    "github.com/onsi/ginkgo/v2/ginkgo",
    "k8s.io/sample-apiserver",
    f"{MODULE}/cmd/kubectl",
    f"{MODULE}/test/images/agnhost",
    f"{MODULE}/test/images/nonewprivs",
]
CONTROL_PLANE = ["kube-apiserver", "kube-controller-manager", "kube-scheduler"]
PROXY = Path(__file__).resolve().with_name("hostpathplugin.go")
OPTIMISED_FLAGS = ["-mod=mod", "-buildvcs=false", "-gcflags=all=-l -dwarf=false"]
# Skipping optimisation halves the build. The programs run in images without a C library of their own.
COMPILER_FLAGS = [*OPTIMISED_FLAGS, "-gcflags=k8s.io/...=-N -l -dwarf=false"]
ENVIRONMENT = {"CGO_ENABLED": "0", "GOGC": "400"}


def sources(home: Path) -> Path:
    """The directory of upstream's module."""
    return Path(json.loads(go(home, "mod", "download", "-json", f"{MODULE}@v{VERSION}"))["Dir"])


def build(home: Path) -> None:
    """Fills `home/bin`, unless that is done."""
    done, programs, module = home / "bin/done", home / "bin", home / "module"
    if done.exists():
        return
    print("==> building upstream's suite (about 13 minutes of CPU the first time)", flush=True)
    programs.mkdir(exist_ok=True)
    upstream = sources(home)
    create_module(module, "conformance")
    flags = [*COMPILER_FLAGS, linker_flags()]
    go(module, "build", *flags, "-o", programs, *PROGRAMS)
    go(module, "test", "-c", "-vet=off", *flags, "-o", programs / "e2e.test", f"{MODULE}/test/e2e")
    subprocess.run(["gcc", "-static", "-o", programs / "pause", upstream / "build/pause/linux/pause.c"], check=True)
    done.touch()


def build_plugins(home: Path) -> None:
    """Adds the programs that the specs of AppArmor and dynamic resource allocation run. Call `build` first."""
    images = f"{MODULE}/test/images"
    for source in [f"{images}/apparmor-loader", f"{images}/sample-device-plugin", str(PROXY)]:
        go(home / "module", "build", *COMPILER_FLAGS, linker_flags(), "-o", home / "bin", source)


def build_control_plane(home: Path) -> Path:
    """Returns the directory of the programs. They are optimised, since a comparison keeps them busy for minutes."""
    done, programs, module = home / "bin/done", home / "bin", home / "module"
    if done.exists():
        return programs
    print("==> building upstream's control plane (about 10 minutes of CPU the first time)", file=sys.stderr)

    programs.mkdir(parents=True, exist_ok=True)
    create_module(module, "control-plane")
    commands = [f"{MODULE}/cmd/{name}" for name in CONTROL_PLANE]
    go(module, "build", *OPTIMISED_FLAGS, linker_flags(), "-o", programs, *commands)
    done.touch()
    return programs


def create_module(directory: Path, name: str) -> None:
    """Makes a directory a Go module that can import upstream's packages."""
    directory.mkdir(exist_ok=True)
    upstream = sources(directory.parent)
    manifest = json.loads(go(directory, "mod", "edit", "-json", upstream / "go.mod"))
    (directory / "go.mod").write_text(dependent_module(name, manifest))
    shutil.copyfile(upstream / "go.sum", directory / "go.sum")


def dependent_module(name: str, upstream: dict) -> str:
    """A go.mod that requires upstream. Its own replaces its libraries with directories that are not published."""
    published = {entry["Old"]["Path"]: "v0." + VERSION.partition(".")[2] for entry in upstream["Replace"]}
    lines = [f"module {name}", f"go {upstream['Go']}", f"require {MODULE} v{VERSION}"]
    lines += [
        f"require {entry['Path']} {published.get(entry['Path'], entry['Version'])}" for entry in upstream["Require"]
    ]
    lines += [f"replace {path} => {path} {version}" for path, version in published.items()]
    return "\n".join(lines) + "\n"


def linker_flags() -> str:
    major, minor, _ = VERSION.split(".")
    values = {"gitVersion": f"v{VERSION}", "gitMajor": major, "gitMinor": minor}
    packages = ["k8s.io/component-base/version", "k8s.io/client-go/pkg/version"]
    settings = [f"-X {package}.{name}={value}" for package in packages for name, value in values.items()]
    return " ".join(["-ldflags=-s -w -X main.Version=stand-in", *settings])


def go(directory: Path, *arguments) -> str:
    return subprocess.check_output(["go", *arguments], cwd=directory, env=os.environ | ENVIRONMENT, text=True)


if __name__ == "__main__":
    print(build_control_plane(Path(sys.argv[1]).resolve() / VERSION))
