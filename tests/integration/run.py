"""Runs Kubernetes' integration tests against Kontiki. `cargo xtask suite integration` starts it."""

import argparse
import re
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

sys.path += [str(Path(__file__).resolve().parent.parent / name) for name in ["harness", "conformance"]]
import exceptions
import failures
import outcome
import packages
import tally
import upstream
from outcome import Outcome, Verdict

RUN_MIN = 520
PASSED_SHARE_MIN = 0.95
# How long a test is repeated that is listed as depending on timing.
REPEAT_S = 60


@dataclass
class Test:
    package: packages.Package
    name: str
    exception: exceptions.Entry | None
    depends_on_timing: bool
    result: Outcome | None = None
    attempts: int = 0

    def is_difference(self) -> bool:
        return self.exception is not None and self.exception.kind == exceptions.Kind.DIFFERENCE

    def expected(self) -> Verdict:
        return self.exception.expected() if self.exception else Verdict.PASSED

    def __str__(self) -> str:
        notes = [self.result.detail]
        if self.exception:
            notes.append(f"{self.exception.kind.value}: {self.exception.reason}")
        return f"{self.result.verdict.value} {self.package.name} {self.name} ({'; '.join(notes)})"


def main() -> None:
    parser = argparse.ArgumentParser(prog="cargo xtask suite integration", description=__doc__.split(".")[0])
    parser.add_argument("packages", nargs="*", help="below upstream's test/integration, or apiextensions[/…]")
    parser.add_argument("--tests", type=re.compile, default="", help="a regular expression that selects tests by name")
    parser.add_argument("--jobs", type=int, default=4, help="how many tests run at once")
    parser.add_argument("--program", type=Path, required=True, help="test this build of kontiki")
    parser.add_argument("--out", type=Path, required=True, help="the directory for results and logs")
    parser.add_argument("--cache", type=Path, required=True, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not options.program.is_file():
        parser.error(f"{options.program} is no program")

    module = options.cache.resolve() / upstream.VERSION
    tests = select(packages.find(module), options)
    to_run = [test for test in tests if test.result is None]
    packages.build(module, list({test.package.name: test.package for test in to_run}.values()))

    with ThreadPoolExecutor(options.jobs) as pool:
        list(pool.map(lambda test: run(test, options), to_run))

    for test in (test for test in to_run if test.depends_on_timing):
        deadline = time.monotonic() + REPEAT_S
        while test.result.verdict == Verdict.FAILED and time.monotonic() < deadline:
            run(test, options)

    options.out.mkdir(parents=True, exist_ok=True)
    (options.out / "results.txt").write_text("".join(f"{test}\n" for test in tests))
    print(f"\nResults and logs: {options.out}")
    sys.exit(not judge(tests, is_whole=not options.packages and not options.tests.pattern))


def select(found: list[packages.Package], options: argparse.Namespace) -> list[Test]:
    """Those that are listed as not running have their result already."""
    if unknown := set(options.packages) - {package.name for package in found}:
        sys.exit(f"upstream has no package {min(unknown)}")

    listed = exceptions.read()
    timing = [entry for entry in listed if entry.kind == exceptions.Kind.TIMING]
    entries = [entry for entry in listed if entry not in timing]
    tests = []
    for package in found:
        for name in package.tests:
            exception = next((entry for entry in entries if entry.matches(package.name, name)), None)
            test = Test(package, name, exception, any(entry.matches(package.name, name) for entry in timing))
            if test.expected() == Verdict.NOT_RUN:
                test.result = Outcome(Verdict.NOT_RUN, "listed")
            tests.append(test)

    for unused in set(entries) - {test.exception for test in tests}:
        sys.exit(f"exceptions.txt: no test is left for {unused.package} {unused.test}")

    if options.packages:
        tests = [test for test in tests if test.package.name in options.packages]
    return [test for test in tests if options.tests.search(test.name)] or sys.exit("no test matches")


def run(test: Test, options: argparse.Namespace) -> None:
    start = time.monotonic()
    test.attempts += 1
    suffix = f".{test.attempts}" if test.attempts > 1 else ""
    log = options.out / test.package.name / f"{test.name}{suffix}.log"

    skipped_subtests = test.exception.subtests if test.exception else ""
    test.result = outcome.run(test.package, test.name, skipped_subtests, options.program.resolve(), log)
    if test.result.verdict == test.expected() == Verdict.FAILED:
        text = log.read_text(errors="replace")
        if unpinned := failures.unpinned(text, test.exception.pin, test.package.source_line):
            test.result = Outcome(Verdict.UNPINNED, unpinned[0])

    print(f"{test} {time.monotonic() - start:.0f}s\n", end="", flush=True)


def judge(tests: list[Test], is_whole: bool) -> bool:
    """A listed test that passes is unexpected too, so that the list stays true."""
    unexpected = [test for test in tests if test.result.verdict != test.expected()]
    for test in unexpected:
        print(f"unexpected: {test}")

    for kind, count in Counter(test.exception.kind for test in tests if test.exception).items():
        print(f"listed as {kind.value}: {count}")
    for test in (test for test in tests if test.attempts > 1):
        print(f"{test.attempts} attempts: {test}")

    counts = Counter(test.result.verdict for test in tests)
    ran = len(tests) - counts[Verdict.PARTIAL] - counts[Verdict.NOT_RUN]
    passed = sum(test.result.verdict == Verdict.PASSED and not test.is_difference() for test in tests)
    print(f"{passed} of {ran} pass. Not counted: {counts[Verdict.PARTIAL]} partial, {counts[Verdict.NOT_RUN]} not run.")
    tally.add(passed, "tests pass")
    tally.add(ran - passed, "fail")
    tally.add(counts[Verdict.PARTIAL], "pass in part")
    tally.add(counts[Verdict.NOT_RUN], "do not run")

    if is_whole and (ran < RUN_MIN or passed < PASSED_SHARE_MIN * ran):
        print(f"At least {RUN_MIN} must run, and {PASSED_SHARE_MIN:.0%} of those must pass.")
        return False
    return not unexpected


if __name__ == "__main__":
    main()
