"""Finds upstream's packages of integration tests, and builds them against the shims."""

import hashlib
import json
import os
import re
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

import upstream

HERE = Path(__file__).resolve().parent
# The modules that have such tests, and what the names of their packages start with here.
MODULES = {"k8s.io/kubernetes": "", "k8s.io/apiextensions-apiserver": "apiextensions"}
TEST = re.compile(r"^func (Test(?:[^a-z(]\w*)?)\(\w+ \*testing\.T\)", re.MULTILINE)


@dataclass
class Package:
    name: str
    import_path: str
    sources: Path
    tests: list[str]
    program: Path

    def dropped(self) -> dict[str, str]:
        """The tests that do not compile against the shims, with the compiler's complaints."""
        return json.loads(self.program.with_suffix(".json").read_text())

    def source_line(self, file: str, number: int) -> str:
        """Empty for a file of another package."""
        source = self.sources / file
        return source.read_text().splitlines()[number - 1] if source.exists() else ""


def find(module: Path) -> list[Package]:
    """Downloads upstream's modules if need be."""
    if not (module / "go.sum").exists():
        module.parent.mkdir(parents=True, exist_ok=True)
        upstream.create_module(module, "k8s.io/on-kontiki")
    programs = module / "bin" / fingerprint()

    packages = []
    for name, prefix in MODULES.items():
        root = Path(json.loads(upstream.go(module, "mod", "download", "-json", name))["Dir"], "test/integration")
        for directory in sorted({file.parent for file in root.rglob("*_test.go")}):
            tests = [test for file in sorted(directory.glob("*_test.go")) for test in TEST.findall(file.read_text())]
            within = directory.relative_to(root)
            short_name = str(prefix / within)
            import_path = str(Path(name, "test/integration", within))
            # The name of the program is that of its field manager, which some tests expect.
            program = programs / short_name / f"{directory.name}.test"
            if tests:
                packages.append(Package(short_name, import_path, directory, tests, program))
    return packages


def fingerprint() -> str:
    """Programs are built again when this changes."""
    sources = b"".join(file.read_bytes() for file in sorted(HERE.rglob("*.go")))
    return hashlib.sha256(sources).hexdigest()[:16]


def build(module: Path, packages: list[Package]) -> None:
    missing = [package for package in packages if not package.program.exists()]
    if not missing:
        return
    print(f"==> building {len(missing)} of upstream's packages", flush=True)

    for stale in set(module.glob("bin/*")) - {module / "bin" / fingerprint()}:
        shutil.rmtree(stale)
    dropped = adapt(module, missing)

    for package in missing:
        package.program.parent.mkdir(parents=True, exist_ok=True)
        package.program.with_suffix(".json").write_text(json.dumps(dropped[package.import_path]))

        adapted = package.import_path.replace("k8s.io", "./adapted", 1)
        flags = [*upstream.COMPILER_FLAGS, upstream.linker_flags()]
        upstream.go(module, "test", "-c", "-vet=off", *flags, "-o", package.program, adapted)


def adapt(module: Path, packages: list[Package]) -> dict[str, dict[str, str]]:
    """Writes `module/adapted`, and returns the dropped tests by import path."""
    shutil.rmtree(module / "harness", ignore_errors=True)
    shutil.copytree(HERE / "harness", module / "harness")
    upstream.go(HERE, "build", "-buildvcs=false", "-o", module / "adapt", "./adapt")

    command = [module / "adapt", HERE / "shims", *(package.import_path for package in packages)]
    environment = os.environ | upstream.ENVIRONMENT | {"BUILD_FLAGS": "\n".join(upstream.COMPILER_FLAGS)}
    return json.loads(subprocess.check_output(command, cwd=module, env=environment))
