//! What an operator does after the first day, on simulated machines: `docs/operations.md`.

