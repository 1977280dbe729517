//! Porcupine and the checker of `kontiki bench verify` judge the same histories of real clusters.
//!
//! xtask: slow, needs go, uses porcupine

use std::process::Command;

use crate::support::{KONTIKI, text, variable};

#[test]
fn porcupine_agrees_on_a_good_history_and_on_a_bad_one() {
    // A kill leaves writes of unknown outcome, and the general workload has leases.
    let good = verdicts(&["--faults=kill,partition", "--duration=6s"]);
    assert!(good.ours.contains("\npassed"), "{}", good.ours);
    assert!(
        good.porcupine.ends_with(": linearizable\n"),
        "{}",
        good.porcupine
    );
    assert_eq!(good.exit_codes, [Some(0); 2]);

    let bad = verdicts(&["--faults=partition", "--duration=1ms", "--serializable"]);
    assert!(bad.ours.contains("anomaly stale-read"), "{}", bad.ours);
    assert!(
        bad.porcupine.contains("NOT linearizable"),
        "{}",
        bad.porcupine
    );
    assert_eq!(bad.exit_codes, [Some(1); 2]);
}

struct Verdicts {
    ours: String,
    porcupine: String,
    exit_codes: [Option<i32>; 2],
}

fn verdicts(flags: &[&str]) -> Verdicts {
    let dir = tempfile::tempdir().unwrap();
    let ours = Command::new(KONTIKI)
        .args(["bench", "verify", "--seed=0", "--workloads=general"])
        .args(flags)
        .arg("--porcupine")
        .arg(dir.path())
        .output()
        .unwrap();

    let porcupine = Command::new(variable("KONTIKI_PORCUPINE"))
        .arg(dir.path().join("porcupine-000001.json"))
        .output()
        .unwrap();
    Verdicts {
        ours: text(&ours.stdout) + &text(&ours.stderr),
        porcupine: text(&porcupine.stdout) + &text(&porcupine.stderr),
        exit_codes: [ours.status.code(), porcupine.status.code()],
    }
}
