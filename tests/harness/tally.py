"""Reports a suite's counts to `cargo xtask release-check`, which shows them in the manual."""

import os


def add(number: int, what: str) -> None:
    """`what` follows the number, as in "stories agree". The check adds up the numbers that have the same words."""
    if path := os.environ.get("KONTIKI_TALLY"):
        with open(path, "a") as file:
            file.write(f"{number} {what}\n")
