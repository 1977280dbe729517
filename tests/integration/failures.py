"""Reads from a test's log how it has failed, and compares that with what the list of exceptions pins."""

import re
from collections.abc import Callable
from dataclasses import dataclass

# Go prints errors and plain log lines alike, each behind the place of its call.
REPORT = re.compile(r"^ {4}(\w+\.go):(\d+): (.*(?:\n {8}.*)*)", re.MULTILINE)
# A server that does not start says why, and so does a test that panics or times out.
CRASH = re.compile(r"^(?:error: |panic: |fatal error: |F\d{4} ).*", re.MULTILINE)
# A shim or a library logs like this. Their sources are not at hand.
LOG_LINE = re.compile(r"SHIM: |[IWE]\d{4} \d\d:")
LOG_CALL = re.compile(r"\.(Logf?|Info)\(")


@dataclass
class Pin:
    """How a test may fail. Both are regular expressions."""

    # The subtests that fail. Without them, none does.
    subtests: str = ""
    # Each error has one of these.
    messages: tuple[str, ...] = ()


def unpinned(log: str, pin: Pin, source_line: Callable[[str, int], str]) -> list[str]:
    r"""Returns what has failed besides what is pinned. `source_line` looks up a line of upstream's test.

    >>> pin = Pin("v6", ("no IPv6",))
    >>> source = lambda file, line: "t.Logf(" if line == 1 else "t.Errorf("
    >>> known = "    a_test.go:1: started\n    a_test.go:2: no IPv6\n--- FAIL: T (1s)\n    --- FAIL: T/v6 (1s)\n"
    >>> unpinned(known, pin, source)
    []
    >>> unpinned(known + "    --- FAIL: T/v4 (1s)\n", pin, source)
    ['the subtest v4']
    >>> unpinned(known + "    a_test.go:3: lost a write\n", pin, source)
    ['a_test.go:3: lost a write']
    >>> unpinned(known + "    util.go:9: lost a write\n    flags.go:7: SHIM: left out --a\n", pin, source)
    ['util.go:9: lost a write']
    >>> unpinned(known + "panic: test timed out after 5m0s\n", pin, source)
    ['panic: test timed out after 5m0s']
    >>> unpinned("--- FAIL: T (1s)\n", pin, source)
    ['no pinned error']
    """
    failed = re.findall(r"^\s*--- FAIL: \w+/(\S+)", log, re.MULTILINE)
    found = [f"the subtest {name}" for name in failed if not re.fullmatch(pin.subtests, name)]

    errors = CRASH.findall(log) + [
        f"{file}:{line}: {' '.join(text.split())}"
        for file, line, text in REPORT.findall(log)
        if not LOG_LINE.match(text) and not LOG_CALL.search(source_line(file, int(line)))
    ]
    found += [error for error in errors if not any(re.search(message, error) for message in pin.messages)]
    return found if errors else [*found, "no pinned error"]
