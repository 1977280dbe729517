//! Keeps the first build from growing unnoticed.

use std::collections::BTreeSet;

use crate::process::{cargo, output};
use crate::programs::TESTED;

/// Crates that `cargo xtask demo` compiles. Each one costs every newcomer about two seconds on two
/// cores.
const CRATES_MAX: usize = 385;

#[test]
fn the_first_build_does_not_grow() {
    let crates = crates(&[
        "--package=kontiki",
        "--edges=normal,build,dev",
        "--format={p}",
    ]);
    assert!(
        crates.len() <= CRATES_MAX,
        "cargo xtask demo compiles {} crates, {CRATES_MAX} are allowed: avoid the new dependency, or raise the limit and \
         justify it in the commit",
        crates.len(),
    );
    assert!(
        crates.len() + 20 > CRATES_MAX,
        "only {} crates are left: lower the limit",
        crates.len()
    );
}

#[test]
fn the_tests_reuse_the_build_of_the_program() {
    let program = crates(&[
        "--package=kontiki",
        "--edges=normal,build",
        "--format={p} {f}",
    ]);
    let tests = crates(
        &[
            &TESTED[..],
            &["--edges=normal,build,dev", "--format={p} {f}"],
        ]
        .concat(),
    );
    let compiled_twice: Vec<&String> = program.difference(&tests).collect();

    assert!(
        compiled_twice.is_empty(),
        "a dev-dependency changes the features of {compiled_twice:?}"
    );
}

fn crates(options: &[&str]) -> BTreeSet<String> {
    let tree = output(
        cargo("tree")
            .args(["--locked", "--prefix=none"])
            .args(options),
    );
    let tree = tree.unwrap_or_else(|failure| panic!("{failure}"));
    tree.lines()
        .map(|line| line.trim_end_matches(" (*)").to_owned())
        .collect()
}
