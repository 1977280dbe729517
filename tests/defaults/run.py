"""Compares inventory.txt with the names in Kubernetes' source, and with the manual.

`cargo xtask suite defaults` starts it.
"""

import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

sys.path.append(str(Path(__file__).resolve().parent.parent / "harness"))
import names
import tally

INVENTORY = Path(__file__).resolve().with_name("inventory.txt")
ROOT = INVENTORY.parents[2]
VERDICTS = ["same", "listed", "off by default", "not observable"]


class Entry(NamedTuple):
    section: str
    name: str
    verdict: str
    page: str


def main() -> None:
    entries = list(parse(INVENTORY.read_text()))
    with tempfile.TemporaryDirectory() as home:
        upstream = names.by_section(names.Source(Path(home)))

    problems = [*mismatches(entries, upstream), *unmentioned(entries)]
    if problems:
        sys.exit("\n".join([*problems, f"Update {INVENTORY.relative_to(ROOT)}, or the manual."]))

    counts = Counter(entry.verdict for entry in entries)
    print(f"{len(entries)} names:", ", ".join(f"{counts[verdict]} {verdict}" for verdict in VERDICTS))
    tally.add(len(entries), "names")


def parse(text: str) -> Iterator[Entry]:
    section = verdict = page = ""
    for number, commented in enumerate(text.splitlines(), start=1):
        line = commented.partition("#")[0].rstrip()
        if line.startswith("["):
            section = line.strip("[]")
            verdict = ""
        elif line.endswith(":"):
            verdict, _, page = line.removesuffix(":").partition(" in ")
        elif line:
            if verdict not in VERDICTS or (verdict == "listed" and not (ROOT / page).is_file()):
                sys.exit(f"{INVENTORY}:{number}: these names follow no known verdict, or its page does not exist")
            yield from (Entry(section, name, verdict, page) for name in line.split())


def mismatches(entries: list[Entry], upstream: dict[str, set[str]]) -> Iterator[str]:
    expected = {(section, name) for section, its_names in upstream.items() for name in its_names}
    judged = Counter((entry.section, entry.name) for entry in entries)

    for section, name in sorted(expected - judged.keys()):
        yield f"[{section}] {name} has no verdict"

    for (section, name), count in judged.items():
        if (section, name) not in expected:
            yield f"[{section}] {name} has a verdict, but upstream has no such name"
        if count > 1:
            yield f"[{section}] {name} has {count} verdicts"


def unmentioned(entries: list[Entry]) -> Iterator[str]:
    for entry in entries:
        if entry.verdict == "listed" and f"`{entry.name}`" not in (ROOT / entry.page).read_text():
            yield f"[{entry.section}] {entry.page} does not mention `{entry.name}`"


if __name__ == "__main__":
    main()
