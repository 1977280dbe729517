//! Runs the files in `examples/`. The demonstration runs `pod.yaml`.

mod lock;
mod porcupine;
mod restic;
mod visits;
