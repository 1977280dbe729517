"""Finds manifests: the suite's own, and those in the add-ons' Go modules."""

import json
import subprocess
from functools import cache
from pathlib import Path

HERE = Path(__file__).resolve().parent
# The Go modules whose go.mod have the add-ons' versions.
GO = HERE / "go"
GO_1_36 = HERE / "go-1.36"
GO_KYVERNO = HERE / "go-kyverno"


@cache
def source(module: str, within: Path = GO) -> Path:
    """The directory of a module. Inside ours, Go would add one with a version of its own to go.sum."""
    about = subprocess.check_output(["go", "mod", "download", "-json", module], cwd="/" if "@" in module else within)
    return Path(json.loads(about)["Dir"])


def ours(name: str) -> str:
    return (HERE / "manifests" / f"{name}.yaml").read_text()


def read(module: str, *patterns: str, within: Path = GO) -> str:
    files = [file for pattern in patterns for file in sorted(source(module, within).glob(pattern))]
    assert files, f"{module} has no {patterns}"
    return "\n---\n".join(file.read_text() for file in files)


def render(release: str, chart: Path, namespace: str, *values: str) -> str:
    """The manifests of a Helm chart. Each value is NAME=VALUE."""
    flags = [f"--namespace={namespace}", "--no-hooks", *(f"--set={value}" for value in values)]
    return subprocess.check_output(["helm", "template", release, chart, *flags], text=True)
