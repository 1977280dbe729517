//! `cargo xtask model-check` runs spin on the model of Raft in which followers commit.

use std::process::Command;

use crate::process::{Failure, create_dir, output, step, target_dir, workspace};
use crate::setup;

const MODEL: &str = "store/model/round_trip.pml";

/// The parameters that the model explains. Sets of members are bit masks.
#[derive(Clone, Copy, Debug)]
struct Bounds {
    terms: u8,
    entries: u8,
    before: u8,
    after: u8,
    older: u8,
}

const fn three_voters(terms: u8, entries: u8) -> Bounds {
    Bounds {
        terms,
        entries,
        before: 0b111,
        after: 0b111,
        older: 0,
    }
}

/// Four entries are a blank one of each leader, the joint configuration, and the new one.
const fn change(before: u8, after: u8) -> Bounds {
    Bounds {
        before,
        after,
        ..three_voters(2, 4)
    }
}

const SAFE: &[Bounds] = &[
    three_voters(3, 2),
    three_voters(3, 3),
    three_voters(4, 2),
    Bounds {
        older: 0b001,
        ..three_voters(3, 2)
    },
    Bounds {
        older: 0b011,
        ..three_voters(3, 2)
    },
    change(0b011, 0b111),
    change(0b111, 0b011),
    change(0b0111, 0b1111),
    change(0b1111, 0b0111),
];
const PLANTED: &[(&str, Bounds)] = &[
    ("READ_AT_COMMIT_INDEX", three_voters(2, 2)),
    ("ANY_TERM_VOUCHES", three_voters(2, 2)),
    ("ANNOUNCED_BEFORE_SYNC", three_voters(2, 2)),
    ("COMMIT_BEFORE_SYNC", three_voters(2, 2)),
    ("COMMIT_EARLIER_TERM", three_voters(4, 2)),
    ("COMMIT_AFTER_VOTE", three_voters(4, 2)),
    (
        "LEARNER_COMMITS",
        Bounds {
            entries: 1,
            ..change(0b0111, 0b1111)
        },
    ),
    (
        "ANY_CONFIGURATION",
        Bounds {
            entries: 1,
            ..change(0b11111, 0b11111)
        },
    ),
];

pub fn command(rest: &[String]) -> Result<(), Failure> {
    if !rest.is_empty() {
        return Err(Failure::new("usage: cargo xtask model-check"));
    }
    setup::ensure(setup::MODEL)?;

    for (bug, bounds) in PLANTED {
        let report = search(*bounds, bug)?;
        // spin reports an index out of bounds as an assertion too.
        if !report.contains("assertion violated") || report.contains("invalid array index") {
            return Err(Failure::new(format!("spin does not find {bug}:\n{report}")));
        }
        step(&format!("spin finds {bug}"));
    }

    for bounds in SAFE {
        let report = search(*bounds, "0")?;
        let is_complete = !report.contains("not completed") && !report.contains("too small");
        if !is_complete || !report.contains("errors: 0") {
            return Err(Failure::new(format!("{bounds:?} fails:\n{report}")));
        }

        let states = report
            .lines()
            .find_map(|line| line.strip_suffix(", stored"));
        step(&format!(
            "{bounds:?} is safe: {}",
            states.unwrap_or_default().trim()
        ));
    }
    Ok(())
}

/// Returns the verifier's report. A counterexample stays in `model/` of the target directory.
fn search(bounds: Bounds, bug: &str) -> Result<String, Failure> {
    let dir = target_dir()?.join("model");
    create_dir(&dir)?;

    let Bounds {
        terms,
        entries,
        before,
        after,
        older,
    } = bounds;
    let members = (before | after).count_ones();
    let parameters = format!(
        "-DMEMBERS={members} -DTERMS={terms} -DENTRIES={entries} -DBEFORE={before} -DAFTER={after} \
         -DOLDER={older} -DBUG={bug}"
    );

    // Hash compaction keeps the largest search within a gigabyte.
    let script = format!(
        r#"set -e; cp "$1" model.pml; spin {parameters} -a model.pml
        cc -O1 -w -DSAFETY -DNOREDUCE -DHC4 -o pan pan.c; ./pan -n -w24"#
    );
    output(
        Command::new("sh")
            .current_dir(dir)
            .args(["-c", &script, "sh"])
            .arg(workspace().join(MODEL)),
    )
}
