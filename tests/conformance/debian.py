"""Unpacks the machine's distribution packages into directories, as layers for images."""

import subprocess
from pathlib import Path

# They only serve to install and configure other packages.
INSTALLERS = (
    "adduser",
    "debconf",
    "dpkg",
    "init-system-helpers",
    "libperl",
    "passwd",
    "perl",
    "systemd",
    "tar",
    "usrmerge",
)
DOCUMENTS = [f"--exclude=./usr/share/{name}" for name in ["doc", "info", "locale", "man"]]


def closure(*packages: str) -> set[str]:
    """The packages with all that they depend on, as apt would install them on an empty system."""
    simulate = ["apt-get", "install", "--simulate", "--no-install-recommends", "-o", "Dir::State::status=/dev/null"]
    steps = [line.split() for line in subprocess.check_output([*simulate, *packages], text=True).splitlines()]
    return {step[1] for step in steps if step[:1] == ["Inst"] and not step[1].startswith(INSTALLERS)}


def unpack(packages: set[str], root: Path) -> None:
    """Creates `root` with a merged /usr."""
    downloads = root.with_suffix(".debs")
    downloads.mkdir(parents=True)
    for name in ["bin", "sbin", "lib", "lib64"]:
        (root / "usr" / name).mkdir(parents=True)
        (root / name).symlink_to(f"usr/{name}")
    subprocess.run(
        ["apt-get", "download", "-qq", "-o", "APT::Sandbox::User=root", *packages], cwd=downloads, check=True
    )
    for package in sorted(downloads.iterdir()):
        files = subprocess.check_output(["dpkg-deb", "--fsys-tarfile", package])
        subprocess.run(["tar", "--extract", "--keep-directory-symlink", *DOCUMENTS], input=files, cwd=root, check=True)
