//! Turns a crate's `fuzz::Target` into a program for cargo-fuzz.

#![allow(clippy::disallowed_methods, reason = "writes the corpus")]

use std::path::Path;

/// Adds valid inputs to the corpus of the target `name`, before libFuzzer reads it.
pub fn write(name: &str, seeds: Vec<Vec<u8>>) {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("corpus")
        .join(name);
    std::fs::create_dir_all(&corpus).expect("the corpus is writable");
    for (number, seed) in seeds.into_iter().enumerate() {
        std::fs::write(corpus.join(format!("seed-{number}")), seed)
            .expect("the corpus is writable");
    }
}

#[macro_export]
macro_rules! fuzz {
    ($target:expr) => {
        libfuzzer_sys::fuzz_target!(init: $crate::write(env!("CARGO_BIN_NAME"), ($target.1)()), |data: &[u8]| {
            ($target.0)(data);
        });
    };
}
