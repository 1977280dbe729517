//! Runs the files in `examples/`. The demonstration runs `pod.yaml`.

mod lock;
mod restic;
mod visits;
