//! `cargo xtask suite model-check` runs spin on the model of Raft in which followers commit.

use std::process::Command;

use crate::process::{Failure, create_dir, output, step, target_dir, workspace};
use crate::tally;

const MODEL: &str = "store/model/round_trip.pml";

/// The parameters that the model explains. Sets of members are bit masks.
#[derive(Clone, Copy, Debug)]
struct Bounds {
    terms: u8,
    entries: u8,
    /// The first voters, and those after up to two changes.
    voters: [u8; 3],
    /// Both changes start from the first voters.
    forks: bool,
    mixed: bool,
    older: u8,
    slow_disks: bool,
    commit_bounds: bool,
}

impl Bounds {
    const fn new(terms: u8, entries: u8, voters: [u8; 3]) -> Self {
        Self {
            terms,
            entries,
            voters,
            forks: false,
            mixed: false,
            older: 0,
            slow_disks: false,
            commit_bounds: false,
        }
    }

    const fn forked(mut self) -> Self {
        self.forks = true;
        self
    }

    const fn mixed(mut self) -> Self {
        self.mixed = true;
        self
    }

    const fn with_older(mut self, members: u8) -> Self {
        self.older = members;
        self
    }

    const fn with_slow_disks(mut self) -> Self {
        self.slow_disks = true;
        self
    }

    const fn with_commit_bounds(mut self) -> Self {
        self.commit_bounds = true;
        self
    }

    /// As definitions for spin's preprocessor.
    fn parameters(self) -> String {
        let Self {
            terms,
            entries,
            voters: [first, second, third],
            forks,
            mixed,
            older,
            slow_disks,
            commit_bounds,
        } = self;
        let members = (first | second | third).count_ones();
        let parent = if forks { first } else { second };

        format!(
            "-DMEMBERS={members} -DTERMS={terms} -DENTRIES={entries} -DFIRST={first} \
             -DSECOND={second} -DTHIRD={third} -DPARENT={parent} -DMIXED={mixed} -DOLDER={older} \
             -DSLOW_DISKS={slow_disks} -DCOMMIT_BOUNDS={commit_bounds}"
        )
    }
}

const ONE: u8 = 0b1;
const TWO: u8 = 0b11;
const THREE: u8 = 0b111;
const FOUR: u8 = 0b1111;
const FIVE: u8 = 0b11111;
const OTHER_THREE: u8 = 0b1110;

const fn three_voters(terms: u8, entries: u8) -> Bounds {
    Bounds::new(terms, entries, [THREE, 0, 0]).with_slow_disks()
}

const fn commit_bounds(terms: u8, entries: u8) -> Bounds {
    three_voters(terms, entries).with_commit_bounds()
}

/// Four entries are the leader's first, a write, and two configurations.
const fn change(before: u8, after: u8) -> Bounds {
    Bounds::new(2, 4, [before, after, 0])
}

const FIVE_VOTERS: Bounds = Bounds::new(2, 1, [FIVE, 0, 0]);
const REPLACEMENT: Bounds = Bounds::new(2, 4, [THREE, FOUR, OTHER_THREE]);
const DEMOTION_WITH_BOUNDS: Bounds = Bounds::new(2, 3, [THREE, TWO, 0]).with_commit_bounds();
/// One leader's change is truncated, and the next makes another. Their quorums need not intersect.
const RIVAL_CHANGES: Bounds = Bounds::new(3, 3, [FOUR, THREE, OTHER_THREE]).forked();

const SAFE: &[Bounds] = &[
    three_voters(3, 3),
    three_voters(4, 2),
    three_voters(3, 2).with_older(0b001),
    three_voters(3, 2).with_older(0b011),
    commit_bounds(2, 3),
    commit_bounds(3, 2),
    DEMOTION_WITH_BOUNDS,
    // Direct or joint, as each leader's release has it.
    change(TWO, THREE).mixed().with_slow_disks(),
    change(THREE, TWO).mixed().with_slow_disks(),
    change(THREE, FOUR).mixed(),
    change(FOUR, THREE).mixed(),
    // With a third term, a second leader finds a joint configuration, or makes another change.
    Bounds::new(3, 4, [TWO, THREE, 0]).mixed(),
    Bounds::new(3, 3, [THREE, TWO, 0b101]).forked().mixed(),
    RIVAL_CHANGES,
    // Two voters at once: the first change is direct, and the second joint.
    change(FOUR, TWO),
    change(THREE, ONE),
    // One voter takes the place of another, in a joint change.
    change(THREE, OTHER_THREE),
    Bounds::new(3, 4, [THREE, TWO, ONE]),
    Bounds::new(2, 4, [THREE, FOUR, FIVE]),
    REPLACEMENT,
];
const PLANTED: &[(&str, Bounds)] = &[
    ("ANNOUNCED_BEFORE_SYNC", three_voters(2, 2)),
    ("COMMIT_BEFORE_SYNC", three_voters(2, 2)),
    ("COMMIT_EARLIER_TERM", three_voters(4, 2)),
    ("COMMIT_AFTER_VOTE", three_voters(4, 2)),
    ("LEARNER_COMMITS", Bounds::new(2, 1, [THREE, FOUR, 0])),
    ("LEARNER_ANNOUNCES", Bounds::new(3, 3, [FOUR, THREE, 0])),
    ("ANY_CONFIGURATION", FIVE_VOTERS),
    ("EARLIER_CONFIGURATION", REPLACEMENT),
    ("ANY_CHANGE_IS_DIRECT", change(THREE, ONE)),
    ("CHANGE_DURING_CHANGE", Bounds::new(2, 3, [THREE, TWO, ONE])),
    ("CHANGE_BEFORE_OWN_COMMIT", RIVAL_CHANGES),
    ("READ_AT_COMMIT_INDEX", three_voters(2, 2)),
    ("READ_FORGETS_DEMOTED", DEMOTION_WITH_BOUNDS),
    ("ANY_TERM_VOUCHES", three_voters(2, 2)),
    ("ANY_PAIR_VOUCHES", FIVE_VOTERS),
    ("BOUND_BELOW_COMMIT", commit_bounds(2, 2)),
    ("BOUND_BELOW_ANNOUNCEMENT", commit_bounds(2, 2)),
    ("BOUND_BEFORE_ANNOUNCEMENT", commit_bounds(2, 2)),
    ("BOUND_OF_OTHER_TERM", commit_bounds(3, 2)),
    ("BOUND_OF_OTHER_FOLLOWER", commit_bounds(2, 2)),
    ("BOUND_FROM_BEFORE_READ", commit_bounds(2, 2)),
];

pub fn check() -> Result<(), Failure> {
    for (bug, bounds) in PLANTED {
        let report = search(*bounds, bug)?;
        // spin reports an index out of bounds as an assertion too.
        if !report.contains("assertion violated") || report.contains("invalid array index") {
            return Err(Failure::new(format!("spin does not find {bug}:\n{report}")));
        }
        step(&format!("spin finds {bug}"));
        tally::add(1, "planted faults are found")?;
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
        tally::add(1, "configurations are safe")?;
    }
    Ok(())
}

/// Returns the verifier's report. A counterexample stays in `model/` of the target directory.
fn search(bounds: Bounds, bug: &str) -> Result<String, Failure> {
    let dir = target_dir()?.join("model");
    create_dir(&dir)?;

    // Optimising would take longer than most searches. States are stored whole, because hash
    // compaction overlooks some; the largest search needs about 400 MB.
    let parameters = bounds.parameters();
    let script = format!(
        r#"set -e; cp "$1" model.pml; spin {parameters} -DBUG={bug} -a model.pml
        cc -O0 -w -DSAFETY -DNOREDUCE -DNOCOMP -o pan pan.c; ./pan -n -w22"#
    );
    output(
        Command::new("sh")
            .current_dir(dir)
            .args(["-c", &script, "sh"])
            .arg(workspace().join(MODEL)),
    )
}
