//! The drill: a seeded sequence of accidents, gray faults and operations on three machines that run
//! `kontiki up`.
//!
//! A step (`plan.rs`) causes trouble, and then mends it with no command but those that Kontiki has
//! printed (`advice.rs`). Meanwhile `clients.rs` measures what users see, and `status.rs` tests what
//! `kontiki status` claims. After each, `lab.rs` checks that the cluster is healthy and has lost
//! nothing. The seed decides steps, machines and variants; timing is real, so a replay may differ.
//! `cargo xtask drill` sets the variables, and without them this is a short run.
//!
//! xtask: needs e2fsprogs

mod accidents;
mod advice;
mod clients;
pub(super) mod clock;
mod disk;
mod fault;
mod gray;
mod lab;
mod operations;
mod overlaps;
mod plan;
mod runs;
mod status;
mod upgrading;
mod volumes;

use std::io::Write as _;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};
use std::time::Instant;

use rand::SeedableRng as _;
use rand::rngs::StdRng;

use crate::support::KONTIKI;
use lab::{Lab, NAMES, others};
use plan::Plan;

const SHORT_RUN: &str = "lost-store,large-packets-lost";
/// One seed in so many starts on the previous release, and with the upgrade from it.
const UPGRADE_INTERVAL: u64 = 5;

#[test]
fn the_printed_remedies_lead_back_to_health_and_nothing_is_lost() {
    let given = std::env::var("KONTIKI_DRILL_SEED").ok();
    let seed: u64 = given.as_ref().map_or(0, |seed| seed.parse().unwrap());
    let named = std::env::var("KONTIKI_DRILL_STEPS").ok();
    let named = named.or_else(|| given.is_none().then(|| SHORT_RUN.to_owned()));

    let program = std::env::var_os("KONTIKI_DRILL_PROGRAM").map_or(KONTIKI.into(), PathBuf::from);
    let previous = std::env::var_os("KONTIKI_PREVIOUS").map(PathBuf::from);
    let previous = previous.filter(|_| seed % UPGRADE_INTERVAL == UPGRADE_INTERVAL - 1);

    let mut random = StdRng::seed_from_u64(seed);
    let plan = match &named {
        Some(names) => Plan::named(names),
        None => Plan::seeded(seed, &mut random),
    };

    let dir = tempfile::tempdir().unwrap();
    let started = Instant::now();
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        let first_program = previous.as_ref().unwrap_or(&program);
        let mut lab = Lab::start(dir.path(), first_program, plan.file_system(), random);
        if previous.is_some() {
            println!("{:4} s: upgrade", started.elapsed().as_secs());
            operations::upgrade(&mut lab, &program);
            lab.check();
        }

        for (step, target) in &plan.0 {
            let at = target.find(&mut lab);
            let title = format!("{} on {}", step.name, NAMES[at]);
            println!("{:4} s: {title}", started.elapsed().as_secs());

            lab.runs.start_pod(&lab.machines[at], NAMES[at]);
            lab.start_clients(&others(at), step.promise);
            (step.run)(&mut lab, at);
            lab.check();
            lab.stop_clients();

            for gaps in lab.gaps.drain(..) {
                record(&format!("seed {seed}, {title}: {gaps}\n"));
            }
        }
        assert!(lab.violations.is_empty(), "{}", lab.violations.join("\n"));
    }));

    if let Err(panic) = outcome {
        let steps = named.map_or(String::new(), |names| format!(" --steps {names}"));
        println!("seed {seed} has failed: {plan}");
        println!("its logs are in {}", keep_logs(dir.path()).display());
        println!("replay it with `cargo xtask drill --seed {seed}{steps}`");
        resume_unwind(panic);
    }
}

/// Records a line for xtask, which shows no output of a test that passes.
fn record(line: &str) {
    if let Some(path) = std::env::var_os("KONTIKI_DRILL_GAPS") {
        let file = std::fs::File::options()
            .create(true)
            .append(true)
            .open(path);
        file.unwrap().write_all(line.as_bytes()).unwrap();
    }
}

fn keep_logs(dir: &Path) -> PathBuf {
    let kept = tempfile::TempDir::with_prefix("kontiki-drill-")
        .unwrap()
        .keep();
    for name in NAMES {
        // A machine that has never started has no log.
        let _ = std::fs::copy(dir.join(name).join("up.err"), kept.join(name));
    }
    kept
}
