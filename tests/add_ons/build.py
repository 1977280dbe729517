"""Builds the add-ons from their Go modules, and packs them into images with Debian's programs.

Each image has a common layer and one of its own. Layers are kept until their contents change.
"""

import hashlib
import json
import os
import shutil
import subprocess
import tarfile
import tempfile
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path

import debian
from sources import GO, source

ARCHITECTURE = {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine]
# CloudNativePG reads PostgreSQL's version from the tag.
TAG = "15"
# Debian's wrappers for PostgreSQL in /usr/bin need Perl, so its own directory comes first.
PATH = "/opt/bin:/opt/postgresql:/usr/sbin:/usr/bin"


@dataclass(frozen=True)
class Go:
    """A main package. `module` is a directory with a go.mod, or NAME@VERSION."""

    package: str
    module: Path | str = GO


@dataclass(frozen=True)
class Image:
    """The image localhost/NAME:15. Its entrypoint is the program NAME, unless it names another."""

    name: str
    # By their names in /opt/bin. `None` is a program on this machine's PATH.
    programs: Mapping[str, Go | None] = field(default_factory=dict)
    packages: tuple[str, ...] = ()
    # Beginnings of the names of packages that are not needed, although others depend on them.
    left_out: tuple[str, ...] = ()
    # Files and directories of this machine, by their paths in the image.
    files: Mapping[str, Path] = field(default_factory=dict)
    # Symbolic links, and their targets.
    links: Mapping[str, str] = field(default_factory=dict)
    # A script that finishes the layer, in its root.
    script: str = ""
    entrypoint: tuple[str, ...] = ()
    user: str = ""


COMMON = Image(
    "common",
    packages=("base-files", "bash", "coreutils", "dash"),
    files={"usr/bin/busybox": Path("/bin/busybox")},
    script="""
    printf '%s\\n' root:x:0:0::/root:/bin/sh postgres:x:26:26::/tmp:/bin/sh nobody:x:65534:65534::/:/bin/sh >etc/passwd
    printf '%s\\n' root:x:0: postgres:x:26: nogroup:x:65534: >etc/group""",
)
# For the pods that the add-ons work on.
ENV = Image("env", packages=("bind9-dnsutils", "git", "nginx"))


def of_program(name: str, program: Go | None, user: str = "") -> Image:
    return Image(name, {name: program}, user=user)


def programs(directory: Path, wanted: Mapping[str, Go | None]) -> dict[str, Path]:
    """Brings the programs in `directory` up to date, and returns their paths."""
    directory.mkdir(parents=True, exist_ok=True)
    for name, program in wanted.items():
        if program:
            compile_go(program, directory / name)
        else:
            found = shutil.which(name)
            assert found, f"{name} is not on the PATH"
            shutil.copy2(found, directory / name)
    return {name: directory / name for name in wanted}


def compile_go(program: Go, output: Path) -> None:
    module = program.module if isinstance(program.module, Path) else source(program.module)
    # Skipping optimisation shortens the build.
    flags = ["-mod=readonly", "-trimpath", "-buildvcs=false", "-gcflags=all=-N -l -dwarf=false", "-ldflags=-s -w"]
    # NVIDIA's programs need cgo. With one setting for all, Go compiles the libraries once.
    environment = {**os.environ, "CGO_ENABLED": "1"}
    command = ["go", "build", *flags, "-o", str(output), program.package]
    # NVIDIA's headers cause pages of warnings.
    done = subprocess.run(command, cwd=module, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"cannot build {output.name}:\n{done.stderr}"


def archive(directory: Path, images: Iterable[Image], output: Path) -> None:
    """Writes a Docker archive. `directory` keeps the programs and layers."""
    common = layer(directory, COMMON)
    files: dict[str, Path] = {}
    manifest = []

    with tempfile.TemporaryDirectory() as scratch:
        for image in images:
            layers = [common, layer(directory, image)]
            digests = [file.with_suffix(".sha256").read_text() for file in layers]
            config = {
                "architecture": ARCHITECTURE,
                "os": "linux",
                "config": {"Entrypoint": image.entrypoint or [image.name], "Env": [f"PATH={PATH}"], "User": image.user},
                "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}" for digest in digests]},
            }
            config_file = Path(scratch, f"{image.name}.json")
            config_file.write_text(json.dumps(config))

            files |= {file.name: file for file in [config_file, *layers]}
            tags = [f"localhost/{image.name}:{TAG}"]
            manifest.append({"Config": config_file.name, "RepoTags": tags, "Layers": [file.name for file in layers]})

        files["manifest.json"] = Path(scratch, "manifest.json")
        files["manifest.json"].write_text(json.dumps(manifest))
        with tarfile.open(output, "w") as tar:
            for name, file in files.items():
                tar.add(file, name)


def layer(directory: Path, image: Image) -> Path:
    built = programs(directory / "bin", image.programs)
    output = directory / "layers" / f"{image.name}.tar"
    stamp = output.with_suffix(".recipe")
    recipe = repr([image, COMMON.packages, [build_id(file) for file in built.values()]])
    if stamp.exists() and stamp.read_text() == recipe:
        return output

    print(f"==> packing the image {image.name}", flush=True)
    output.parent.mkdir(exist_ok=True)
    stamp.unlink(missing_ok=True)
    with tempfile.TemporaryDirectory(dir=directory) as scratch:
        root = Path(scratch, "root")
        fill(root, image, built)
        subprocess.run(["tar", "-C", root, "-cf", output, "."], check=True)

    with output.open("rb") as file:
        output.with_suffix(".sha256").write_text(hashlib.file_digest(file, "sha256").hexdigest())
    stamp.write_text(recipe)
    return output


def fill(root: Path, image: Image, built: Mapping[str, Path]) -> None:
    if image.packages:
        present = set() if image is COMMON else common_packages()
        missing = debian.closure(*image.packages) - present
        debian.unpack({name for name in missing if not name.startswith(image.left_out)}, root)

    for path, original in {**{f"opt/bin/{name}": file for name, file in built.items()}, **image.files}.items():
        (root / path).parent.mkdir(parents=True, exist_ok=True)
        if original.is_dir():
            shutil.copytree(original, root / path)
        else:
            shutil.copy(original, root / path)
            # Go's modules keep no modes.
            (root / path).chmod(0o755)

    for path, target in image.links.items():
        (root / path).parent.mkdir(parents=True, exist_ok=True)
        (root / path).symlink_to(target)

    root.mkdir(exist_ok=True)
    subprocess.run(["sh", "-ec", image.script], cwd=root, check=True)


@cache
def common_packages() -> set[str]:
    return debian.closure(*COMMON.packages)


def build_id(program: Path) -> str:
    """It changes with a Go program's contents, and is quicker to get than a digest."""
    found = subprocess.check_output(["go", "tool", "buildid", program], text=True)
    return f"{found.strip()} {program.stat().st_size}"
