"""Runs Kubernetes' own e2e suite against a new cluster. `cargo xtask suite conformance` starts it."""

import argparse
import os
import re
import subprocess
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent.parent / "harness"))
import apparmor
import cluster
import images
import isolation
import score
import services
import upstream

CONFORMANCE = "Conformance"
# Upstream labels what needs an optional feature with `Feature`. What needs a cloud or SSH has a provider in its name.
BEYOND = (
    "(sig-api-machinery || sig-apps || sig-auth || sig-cli || sig-node) && !Conformance && !DRA && Feature: isEmpty"
)
DRA = "DRA && Feature: isSubsetOf DynamicResourceAllocation"
# Upstream does not serve these versions by default either.
NEEDS_BETA_API = "with v1beta[12] API"
NEEDS_PROVIDER = r"\[Provider:"
NEEDS_APPARMOR = "AppArmor load AppArmor profiles"
# These restart a Guaranteed pod's container, and then expect a negative OOM score, which only CAP_SYS_RESOURCE can set.
NEEDS_SYS_RESOURCE = (
    r"PLR guaranteed qos.*\] (cpu restart resizing (only pod-level )?cpu|mem restart resizing ((only pod-level )?mem|cpu &)"
    r"|cpu & mem restart.* resizing (only|cpu|mem)) "
)
CAP_SYS_RESOURCE = 24
# The keys of the suite's list of registries.
REGISTRIES = ["buildImage", "cloudProviderGcp", "dockerLibrary", "gc", "gcEtcd", "private", "promoterE2e", "sigStorage"]
# Most specs wait rather than compute.
PARALLEL_SPECS = 14


def main() -> None:
    parser = argparse.ArgumentParser(prog="cargo xtask suite conformance", description=__doc__.split(".")[0])
    parser.add_argument("focus", nargs="?", default="", help="a regular expression that selects specs by name")
    other = parser.add_mutually_exclusive_group()
    other.add_argument("--beyond", action="store_true", help="run the further specs of five groups instead")
    other.add_argument("--dra", action="store_true", help="run the specs of dynamic resource allocation instead")
    parser.add_argument("--program", type=Path, required=True, help="test this build of kontiki")
    parser.add_argument("--out", type=Path, required=True, help="the directory for reports and logs")
    parser.add_argument("--cache", type=Path, required=True, help=argparse.SUPPRESS)
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    options.tools, options.out = options.cache.resolve() / upstream.VERSION, options.out.resolve()
    if options.inside:
        run_suite(options)
    else:
        sys.exit(not prepare_and_run(options))


def prepare_and_run(options: argparse.Namespace) -> bool:
    os.umask(0o022)
    options.tools.mkdir(parents=True, exist_ok=True)
    options.out.mkdir(parents=True, exist_ok=True)
    upstream.build(options.tools)
    images.build(options.tools, upstream.sources(options.tools))
    report = options.out / "report.json"
    report.unlink(missing_ok=True)
    print(f"==> running the suite; its progress is in {options.out}/suite.log", flush=True)
    with apparmor.unloading_profiles(), isolation.isolated(*sys.argv, "--inside"):
        if not report.exists():
            sys.exit(f"the suite wrote no report; see the logs in {options.out}")

    exceptions = score.listed(Path(__file__).with_name("exceptions.txt")) if options.beyond else set()
    is_good = score.judge(report, exceptions, is_whole=not options.focus)
    print(f"JUnit report: {options.out}/junit.xml")
    return is_good


def run_suite(options: argparse.Namespace) -> None:
    isolation.enter()
    cluster.start(options.program, options.tools, options.inside, options.out, cgroup=options.inside.name)
    registries = cluster.SHARED / "registries.yaml"
    registries.write_text("".join(f"{name}Registry: localhost:{services.REGISTRY_PORT}\n" for name in REGISTRIES))
    programs = cluster.SHARED / "tools/bin"
    labels = BEYOND if options.beyond else DRA if options.dra else CONFORMANCE
    selection = [f"--label-filter={labels}", f"--focus={options.focus or '.'}"]
    if options.dra:
        selection.append(f"--skip={NEEDS_BETA_API}")
    if options.beyond:
        selection.append(f"--skip={NEEDS_PROVIDER}")
        if not has_capability(CAP_SYS_RESOURCE):
            print("==> leaving out the specs that need CAP_SYS_RESOURCE, which root lacks on this machine", flush=True)
            selection.append(f"--skip={NEEDS_SYS_RESOURCE}")
        if not apparmor.is_enabled():
            print("==> leaving out the specs that need AppArmor, which this machine's kernel lacks", flush=True)
            selection.append(f"--skip={NEEDS_APPARMOR}")
    reports = [f"--output-dir={options.out}", "--json-report=report.json", "--junit-report=junit.xml"]
    ginkgo = [
        "ginkgo",
        f"--procs={PARALLEL_SPECS}",
        "--timeout=4h",
        "--no-color",
        "--silence-skips",
        *selection,
        *reports,
    ]
    suite = ["--provider=skeleton", f"--kubeconfig={cluster.KUBECONFIG}", f"--kubectl-path={programs}/kubectl"]
    # Drivers register in the kubelet's directory, which is the default. Other specs look for the files of pods.
    if not options.dra:
        suite.append("--kubelet-root-dir=/var/lib/kontiki/node-agent")
    # The AppArmor specs skip themselves on the default, Debian. No other selected spec tells the two apart.
    if options.beyond:
        suite.append("--node-os-distro=ubuntu")
    with (options.out / "suite.log").open("w") as log:
        subprocess.run(
            [*ginkgo, programs / "e2e.test", "--", *suite, "--disable-log-dump"],
            env=os.environ | {"KUBE_TEST_REPO_LIST": str(registries)},
            stdout=log,
            stderr=log,
            check=False,
        )


def has_capability(number: int) -> bool:
    effective = re.search(r"CapEff:\s*(\w+)", Path("/proc/self/status").read_text())[1]
    return bool(int(effective, 16) >> number & 1)


if __name__ == "__main__":
    main()
