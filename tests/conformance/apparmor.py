"""The AppArmor specs load profiles into the kernel, where they outlive the cluster's namespaces."""

from contextlib import contextmanager
from pathlib import Path

INTERFACE = Path("/sys/kernel/security/apparmor")
PROFILE_PREFIX = "e2e-apparmor-test-"


def is_enabled() -> bool:
    return (INTERFACE / "profiles").exists()


@contextmanager
def unloading_profiles():
    """Unloads what specs have loaded meanwhile. Kontiki's default profile stays: other pods may be using it."""
    before = spec_profiles()
    try:
        yield
    finally:
        for name in spec_profiles() - before:
            (INTERFACE / ".remove").write_text(name)


def spec_profiles() -> set[str]:
    # Each line is `NAME (MODE)`.
    lines = (INTERFACE / "profiles").read_text().splitlines() if is_enabled() else []
    return {line.split()[0] for line in lines if line.startswith(PROFILE_PREFIX)}
