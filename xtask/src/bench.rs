//! Compares a release with etcd, runs the criterion benchmarks, and shows the changes since the
//! last run on this machine.
//!
//! The history is a file of JSON lines in the target directory, because results of different
//! machines are not comparable.

mod figures;

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use crate::process::{Failure, cargo, output, read, run, step, target_dir, workspace};
use crate::{etcd, setup};
use figures::{Figure, from_criterion, from_kontiki_bench};

const HISTORY: &str = "bench-history.jsonl";
const REPORT: &str = "bench-report";
/// Writes, reads, watches and failovers: about ten minutes.
const LOADS: &[&str] = &[
    "put:1",
    "put:64",
    "txn:64",
    "get:64",
    "range-1k:1",
    "watch-latency:1",
    "watch-latency:100",
    "leader-kill",
    "leader-term",
];
const DEFAULTS: [(&str, &str); 3] = [
    ("--warm-up", "500ms"),
    ("--duration", "3s"),
    ("--trials", "10"),
];

/// The comparison with etcd.
#[derive(Debug, Default, PartialEq)]
struct Comparison {
    /// Instead of those that would be built.
    program: Option<PathBuf>,
    etcd: Option<PathBuf>,
    /// The arguments for `kontiki bench`.
    rest: Vec<String>,
}

/// Runs everything. With arguments, runs only the comparison or only `cargo bench`.
pub fn run_all(rest: &[String]) -> Result<(), Failure> {
    let only_comparison = Comparison::parse(rest)?;
    let target = target_dir()?;
    let mut measured = Vec::new();
    if rest.is_empty() || only_comparison.is_some() {
        measured = only_comparison
            .as_ref()
            .unwrap_or(&Comparison::default())
            .run(&target)?;
    }

    if only_comparison.is_none() {
        setup::ensure(setup::BUILD)?;
        let begin = SystemTime::now();
        run(cargo("bench")
            .arg("--package=kontiki-microbench")
            .args(rest))?;
        measured.extend(criterion_since(&target.join("criterion"), begin));
    }

    let history = target.join(HISTORY);
    let before = fs::read_to_string(&history).unwrap_or_default();
    print!("{}", table(&measured, &before));
    append(&history, &measured)
        .map_err(|error| Failure::new(format!("cannot write {}: {error}", history.display())))?;
    step(&format!("noted in {}", history.display()));
    Ok(())
}

impl Comparison {
    /// `None` if the arguments are for `cargo bench`.
    fn parse(arguments: &[String]) -> Result<Option<Self>, Failure> {
        let mut comparison = Self::default();
        let mut is_asked = false;
        let mut words = arguments.iter().map(String::as_str);
        while let Some(word) = words.next() {
            let (flag, value) = word
                .split_once('=')
                .map_or((word, None), |(flag, value)| (flag, Some(value)));
            let mut file = || {
                let file = value.or_else(|| words.next());
                file.map(PathBuf::from)
                    .ok_or_else(|| Failure::new(format!("{flag} needs a file")))
            };
            match flag {
                "--compare" => {}
                "--program" => comparison.program = Some(file()?),
                "--etcd-bin" => comparison.etcd = Some(file()?),
                _ => {
                    comparison.rest.push(word.to_owned());
                    continue;
                }
            }
            is_asked = true;
        }
        Ok(is_asked.then_some(comparison))
    }

    /// Prints the tables, writes the report, and returns Kontiki's figures.
    fn run(&self, target: &Path) -> Result<Vec<Figure>, Failure> {
        let etcd = self.etcd.clone().map_or_else(etcd::ensure, Ok)?;
        if self.program.is_none() {
            setup::ensure(setup::BUILD)?;
            run(cargo("build").args(["--release", "--bin", "kontiki"]))?;
        }

        step("comparing Kontiki with etcd");
        let program = self
            .program
            .clone()
            .unwrap_or(target.join("release/kontiki"));
        let report = target.join(REPORT);
        let mut command = Command::new(program);
        run(command
            .arg("bench")
            .arg("--etcd-bin")
            .arg(etcd)
            .arg("--report")
            .arg(&report)
            .args(self.arguments()))?;
        Ok(from_kontiki_bench(&read(&report.join("results.json"))?))
    }

    /// Returns the arguments that were given, with defaults for the others. Loads have to come
    /// first.
    fn arguments(&self) -> Vec<String> {
        let has_loads = self.rest.first().is_some_and(|word| !word.starts_with('-'));
        let loads = if has_loads { &[] } else { LOADS };
        let loads = loads.iter().map(|load| (*load).to_owned());
        let missing = DEFAULTS
            .iter()
            .filter(|(flag, _)| !self.rest.iter().any(|word| word.starts_with(flag)));
        loads
            .chain(self.rest.iter().cloned())
            .chain(missing.map(|(flag, value)| format!("{flag}={value}")))
            .collect()
    }
}

/// Criterion's results since `begin`.
fn criterion_since(dir: &Path, begin: SystemTime) -> Vec<Figure> {
    let mut figures = Vec::new();
    let mut open = vec![dir.to_owned()];
    while let Some(dir) = open.pop() {
        let entries = fs::read_dir(&dir).into_iter().flatten().flatten();
        open.extend(
            entries
                .map(|entry| entry.path())
                .filter(|path| path.is_dir()),
        );

        let estimates = dir.join("new/estimates.json");
        let is_new = fs::metadata(&estimates)
            .and_then(|file| file.modified())
            .is_ok_and(|at| at >= begin);
        let read = |file| fs::read_to_string(dir.join(file)).unwrap_or_default();
        if is_new {
            figures.extend(from_criterion(
                &read("new/benchmark.json"),
                &read("new/estimates.json"),
            ));
        }
    }

    figures.sort_by(|one, other| one.name.cmp(&other.name));
    figures
}

fn append(history: &Path, measured: &[Figure]) -> std::io::Result<()> {
    let time = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_secs());
    let commit = commit();

    let mut file = fs::File::options()
        .create(true)
        .append(true)
        .open(history)?;
    measured
        .iter()
        .try_for_each(|figure| writeln!(file, "{}", figure.line(time, &commit)))
}

/// The current commit, with a plus if the tree has changes.
fn commit() -> String {
    let git = |words: &[&str]| output(Command::new("git").current_dir(workspace()).args(words));
    let Ok(commit) = git(&["rev-parse", "--short", "HEAD"]) else {
        return "unknown".to_owned();
    };
    let changed = git(&["status", "--porcelain", "--untracked-files=no"])
        .is_ok_and(|files| !files.is_empty());
    format!("{}{}", commit.trim(), if changed { "+" } else { "" })
}

/// Each figure next to its last value in the history.
fn table(measured: &[Figure], history: &str) -> String {
    let width = measured
        .iter()
        .map(|figure| figure.name.len())
        .max()
        .unwrap_or(0);
    let mut text = format!(
        "{:<width$} {:>14} {:>14} {:>9}\n",
        "", "before", "now", "change"
    );

    for figure in measured {
        let (before, change) = match figure.before(history) {
            Some(before) => (
                format!("{before:.1}"),
                format!("{:+.1} %", (figure.median / before - 1.0) * 100.0),
            ),
            None => ("-".to_owned(), "-".to_owned()),
        };
        let Figure { name, median, unit } = figure;
        text += &format!("{name:<width$} {before:>14} {median:>14.1} {change:>9}  {unit}\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_choose_between_the_comparison_and_cargo_bench() {
        let parse = |line: &str| {
            Comparison::parse(&Vec::from_iter(line.split(' ').map(str::to_owned))).ok()
        };
        assert_eq!(parse("--bench scheduling"), Some(None));
        assert_eq!(parse("--program"), None);

        let comparison = parse("--program k put:1 --etcd-bin=e --trials 1")
            .flatten()
            .unwrap();
        assert_eq!(
            comparison.arguments().join(" "),
            "put:1 --trials 1 --warm-up=500ms --duration=3s"
        );
        assert_eq!(
            (comparison.program, comparison.etcd),
            (Some("k".into()), Some("e".into()))
        );
        assert_eq!(
            parse("--compare").flatten().unwrap().arguments()[..LOADS.len()],
            *LOADS
        );
    }

    #[test]
    fn a_figure_is_compared_with_the_last_of_its_name() {
        let figure = |name: &str, median| Figure {
            name: name.to_owned(),
            median,
            unit: "ns",
        };
        let history = [figure("a", 50.0), figure("b", 1.0), figure("a", 100.0)]
            .map(|figure| figure.line(7, "abc"));
        let table = table(
            &[figure("a", 110.0), figure("new", 2.0)],
            &history.join("\n"),
        );
        let lines: Vec<Vec<&str>> = table
            .lines()
            .map(|line| line.split_whitespace().collect())
            .collect();

        assert_eq!(lines[1], ["a", "100.0", "110.0", "+10.0", "%", "ns"]);
        assert_eq!(lines[2], ["new", "-", "2.0", "-", "ns"]);
    }
}
