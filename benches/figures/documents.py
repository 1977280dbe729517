"""Writes generated text into the documentation, between `<!-- figures: NAME -->` and `<!-- end -->`."""

import re
import sys
from pathlib import Path

WORKSPACE = Path(__file__).resolve().parents[2]


def replace(document: str, sections: dict[str, str]) -> None:
    text = (WORKSPACE / document).read_text(encoding="utf-8")

    for name, content in sections.items():
        found = re.search(f"<!-- figures: {name} -->\n(.*?)<!-- end -->", text, re.DOTALL)
        if found is None:
            sys.exit(f"{document} has no place for the figures {name!r}")
        text = f"{text[: found.start(1)]}\n{content}\n\n{text[found.end(1) :]}"

    write(document, text)


def write(document: str, text: str) -> None:
    (WORKSPACE / document).write_text(text, encoding="utf-8")
    print(f"==> wrote {document}")
