//! Histories of a store that are saved, and checked again.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use super::verify;

const SHORT: [&str; 4] = [
    "--faults=partition",
    "--duration=1ms",
    "--clients=3",
    "--seed=0",
];

/// The timelines of a page, and the verdicts and figures beside it.
fn report(dir: &Path) -> (String, Vec<Value>) {
    let page = fs::read_to_string(dir.join("index.html")).unwrap();
    let charts = page.find("<svg").unwrap()..page.rfind("</svg>").unwrap();

    let results: Value =
        serde_json::from_slice(&fs::read(dir.join("results.json")).unwrap()).unwrap();
    let fields = [
        "passed",
        "failures",
        "seed",
        "verdicts",
        "anomalies",
        "figures",
    ];
    (
        page[charts].to_owned(),
        fields.map(|field| results[field].clone()).into(),
    )
}

#[test]
fn a_saved_history_gets_the_same_verdict_and_page() {
    for (flag, exit_code, verdict) in [
        ("--start", 0, "\npassed\n"),
        ("--serializable", 1, "anomaly stale-read,"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let flags = [&SHORT[..], &[flag, "--save=first", "--report=first"]].concat();
        verify(dir, &flags).assert(exit_code, verdict);

        verify(dir, &["--check", "first", "--report=second"]).assert(exit_code, verdict);
        assert!(report(&dir.join("first")) == report(&dir.join("second")));

        verify(dir, &flags).assert(1, "from an earlier run");
    }
}

#[test]
fn a_bad_file_is_named_with_its_flaw() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let flags = [
        "--members=1",
        "--faults=kill",
        "--duration=1ms",
        "--clients=2",
        "--seed=0",
        "--save=.",
    ];
    verify(dir, &flags).assert(0, "passed");

    let text = fs::read_to_string(dir.join("round-000001.json")).unwrap();
    let file: Value = serde_json::from_str(&text).unwrap();
    let check = |content: &str| {
        fs::write(dir.join("other.json"), content).unwrap();
        verify(dir, &["--check=other.json"])
    };
    let with = |pointer: &str, value: Value| {
        let mut file = file.clone();
        *file.pointer_mut(pointer).unwrap() = value;
        check(&file.to_string())
    };

    check(&format!("\u{feff}{file:#}").replace('\n', "\r\n")).assert(0, "\npassed\n");
    check("").assert(1, "cannot check other.json: the file is empty");
    check(&text[..text.len() / 2]).assert(1, "damaged");
    check("{}").assert(1, "no history that --save has written");
    with("/version", json!(2)).assert(1, "use a newer Kontiki");

    let operations = "/history/store/operations";
    let mut all = file.pointer(operations).unwrap().as_array().unwrap().iter();
    let put = all.find(|it| it["request"]["put"].is_object()).unwrap();
    with(operations, json!([put, put])).assert(1, "#0 and #1 write the same value");
    with(operations, json!([])).assert(1, "no operations");
    with(&format!("{operations}/0/invoked/secs"), json!(99)).assert(1, "nothing lasts from");
    with("/history/store/revision", json!(i64::MAX)).assert(1, "no store has the revision");

    fs::create_dir(dir.join("empty")).unwrap();
    verify(dir, &["--check=empty"]).assert(1, "empty has no history");
}

/// A program that wrote version 1 has recorded them. The store's is cut short after its violation.
// xtask: guard
#[test]
fn histories_of_version_1_keep_their_verdicts() {
    let dir = std::path::absolute("tests/program/verify/version-1").unwrap();

    verify(&dir, &["--check=round-1-store.json"]).assert(1, "#64 was answered at r24");
    verify(&dir, &["--check=round-2-api.json"]).assert(0, "\npassed\n");
}
