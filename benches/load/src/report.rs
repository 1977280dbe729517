//! What every kind of benchmark ends with: one JSON document, one page, and a verdict.
//!
//! A benchmark hands over its [`figures`] and its own details. The report adds their [`origin`],
//! compares them with a [`baseline`], and checks each [`threshold`].

mod baseline;
pub(crate) mod figures;
mod origin;
mod other_work;
pub(crate) mod page;
mod settings;
mod threshold;

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::{fmt, fs, io};

use anyhow::{Context as _, Result, bail};
use kontiki_output::{guarded, redacted};
use parking_lot::Mutex;
use serde::Serialize;

use self::baseline::{Baseline, Change, Verdict};
use self::figures::{Figure, Figures};
use self::origin::Origin;
use self::other_work::OtherWork;
use self::threshold::{Check, Threshold};
use crate::servers::Description;
use crate::table;

const RESULTS_FILE: &str = "results.json";
const PAGE_FILE: &str = "index.html";
/// Only the debug profile has debug assertions, and it optimises neither Kontiki nor RocksDB.
const IS_OPTIMISED: bool = !cfg!(debug_assertions);
const NOT_OPTIMISED: &str =
    "this is an unoptimised build, several times slower than a release: build with --release";
const CHANGES_PRINTED_MAX: usize = 12;
/// With fewer runs, the noise of a figure is unknown.
pub(crate) const RUNS_FOR_NOISE: u32 = 3;

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub(crate) struct Flags {
    /// Write an HTML page and results.json to this directory.
    #[arg(long, value_name = "DIR")]
    report: Option<PathBuf>,
    /// Compare with an earlier run: its JSON, or the directory of its --report.
    #[arg(long, value_name = "PATH")]
    baseline: Option<PathBuf>,
    /// Exit with 3 unless a figure keeps this limit, such as 'put:1/p99<10ms', '*/rate>500' or
    /// 'put:1/p50<1.2*baseline'. May be repeated.
    #[arg(long = "threshold", value_name = "LIMIT")]
    thresholds: Vec<Threshold>,
    /// Output format.
    #[arg(short = 'o', long, default_value = "table")]
    output: Output,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
enum Output {
    Table,
    Json,
}

/// The report of a benchmark that is under way.
pub(crate) struct Report<'a> {
    flags: &'a Flags,
    origin: Origin,
    baseline: Option<Baseline>,
    /// Why the figures may mislead. A warning fails no run.
    warnings: Mutex<Vec<String>>,
    /// HTML that precedes the page's tables.
    findings: Mutex<String>,
}

/// What a benchmark has measured, also if it has failed halfway.
pub(crate) struct Outcome<'a, Details> {
    pub servers: &'a [Description],
    pub figures: Figures,
    pub failures: Vec<String>,
    /// Its fields join those of the JSON document.
    pub details: Details,
    /// HTML for the end of the page.
    pub sections: String,
}

/// The error of a benchmark that has run well, but has missed thresholds.
#[derive(Debug)]
pub(crate) struct Missed(String);

/// The part of the JSON document that all benchmarks share.
#[derive(Serialize)]
struct Summary<'a> {
    #[serde(flatten)]
    origin: &'a Origin,
    passed: bool,
    failures: &'a [String],
    warnings: Vec<String>,
    #[serde(skip)]
    findings: String,
    servers: &'a [Description],
    figures: &'a [Figure],
    thresholds: Vec<Check>,
    baseline: Option<Comparison<'a>>,
}

#[derive(Serialize)]
struct Comparison<'a> {
    #[serde(flatten)]
    origin: &'a Origin,
    changes: Vec<Change>,
    /// Why the comparison may mislead.
    notes: Vec<String>,
}

#[derive(Serialize)]
struct Document<'a, Details> {
    #[serde(flatten)]
    summary: &'a Summary<'a>,
    #[serde(flatten)]
    details: &'a Details,
}

impl<'a> Report<'a> {
    /// Fails now for what would otherwise fail after the measurement.
    pub(crate) fn begin(flags: &'a Flags, benchmark: &str, version: &str) -> Result<Self> {
        let read = |path| Baseline::read(path, benchmark);
        let baseline = flags.baseline.as_deref().map(read).transpose()?;
        if baseline.is_none()
            && let Some(relative) = flags.thresholds.iter().find(|limit| limit.is_relative())
        {
            bail!("--threshold '{relative}' needs --baseline");
        }

        if let Some(dir) = &flags.report {
            fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
        }

        // The benchmark has started nothing yet, so all work on this machine is somebody else's.
        let other_work = OtherWork::sample();
        let warnings = other_work.and_then(OtherWork::warning).into_iter();
        Ok(Self {
            flags,
            origin: Origin {
                other_work,
                ..Origin::here(benchmark, version)
            },
            baseline,
            warnings: Mutex::new(warnings.collect()),
            findings: Mutex::default(),
        })
    }

    /// Fails for a threshold that can match none of these names, with their units.
    pub(crate) fn expect_figures(&self, possible: &[figures::PossibleFigure]) -> Result<()> {
        let mut thresholds = self.flags.thresholds.iter();
        thresholds.try_for_each(|threshold| threshold.ensure_fits(possible))
    }

    /// How often to repeat a load on a single server.
    pub(crate) fn runs(&self, given: Option<u32>) -> u32 {
        let default = self.baseline.as_ref().map_or(1, |_| RUNS_FOR_NOISE);
        given.unwrap_or(default)
    }

    pub(crate) fn is_text(&self) -> bool {
        self.flags.output == Output::Table
    }

    /// Prints a line for people. With JSON, it goes to standard error.
    pub(crate) fn say(&self, line: impl fmt::Display) {
        if self.is_text() {
            println!("{line}");
        } else {
            eprintln!("{line}");
        }
    }

    /// Says why the figures may mislead: now, and later in the JSON and on the page. Call it after
    /// [`Report::introduce`]. The same warning is given only once.
    pub(crate) fn warn(&self, warning: String) {
        let mut warnings = self.warnings.lock();
        if !warnings.contains(&warning) {
            self.say(format_args!("warning: {warning}"));
            warnings.push(warning);
        }
    }

    /// Puts sections of HTML above the page's tables, for what a reader looks for first.
    pub(crate) fn highlight(&self, sections: &str) {
        self.findings.lock().push_str(sections);
    }

    /// Warnings go where the table goes, so that they stay with figures that are saved to a file.
    pub(crate) fn introduce(&self) {
        if !IS_OPTIMISED {
            self.say(format_args!("warning: {NOT_OPTIMISED}\n"));
        }
        if self.is_text() {
            println!("{}", self.origin.headline());
        }
        for warning in self.warnings.lock().iter() {
            self.say(format_args!("warning: {warning}"));
        }
    }

    pub(crate) fn describe(&self, servers: &[Description]) {
        if self.is_text() {
            table::print_servers(servers);
        }
    }

    /// Prints and writes the results.
    ///
    /// # Errors
    /// With the outcome's failures, or else with [`Missed`].
    pub(crate) fn finish(&self, outcome: Outcome<'_, impl Serialize>) -> Result<()> {
        let judged = outcome.figures.of_first_server();
        let earlier = self.baseline.as_ref().map_or(&[][..], Baseline::figures);
        let thresholds = self.flags.thresholds.iter();
        let checks: Vec<Check> = thresholds
            .flat_map(|threshold| threshold.check(&judged, earlier))
            .collect();
        let missed: Vec<String> = checks
            .iter()
            .filter(|check| !check.passed)
            .map(Check::to_string)
            .collect();

        let failures = [&outcome.failures[..], &missed].concat();
        let summary = Summary {
            origin: &self.origin,
            passed: failures.is_empty(),
            failures: &failures,
            warnings: self.warnings.lock().clone(),
            findings: self.findings.lock().clone(),
            servers: outcome.servers,
            figures: outcome.figures.all(),
            thresholds: checks,
            baseline: self.baseline.as_ref().map(|baseline| {
                let changes = baseline.compare(&judged);
                Comparison {
                    origin: baseline.origin(),
                    notes: baseline.notes(&self.origin, outcome.servers.first(), &changes),
                    changes,
                }
            }),
        };
        let published = self.publish(&summary, &outcome);

        if !outcome.failures.is_empty() {
            bail!("{}", failures.join("; "));
        }
        published?;
        if !missed.is_empty() {
            bail!(Missed(missed.join("; ")));
        }
        Ok(())
    }

    fn publish(&self, summary: &Summary, outcome: &Outcome<'_, impl Serialize>) -> Result<()> {
        let document = Document {
            summary,
            details: &outcome.details,
        };
        let json = serde_json::to_string_pretty(&document)? + "\n";

        // Not `print`, which would hide that the results are lost, as on a full disk.
        let text = if self.is_text() {
            &summary.text()
        } else {
            &json
        };
        let printed = io::stdout().write_all(guarded(text).as_bytes());

        if let Some(dir) = &self.flags.report {
            let page = page::html(summary, &outcome.sections);
            write_files(dir, &json, &page)
                .with_context(|| format!("cannot write to {}", dir.display()))?;
            eprintln!("{}", dir.join(PAGE_FILE).display());
        }

        match printed {
            // The reader has seen enough, and the exit code is still the verdict's.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            printed => printed.context("cannot print the results"),
        }
    }
}

fn write_files(dir: &Path, json: &str, page: &str) -> io::Result<()> {
    fs::write(dir.join(RESULTS_FILE), redacted(json))?;
    fs::write(dir.join(PAGE_FILE), redacted(page))
}

impl Summary<'_> {
    /// What follows the benchmark's own lines.
    fn text(&self) -> String {
        let mut text = String::new();
        if let Some(baseline) = &self.baseline {
            text += &format!("\n{}\n", baseline.title());
            text += &baseline.table();
            for note in &baseline.notes {
                text += &format!("  {note}\n");
            }
        }

        if !self.thresholds.is_empty() {
            text += "\nThresholds\n";
            for check in &self.thresholds {
                let verdict = if check.passed { "kept  " } else { "MISSED" };
                text += &format!("  {verdict}  {check}\n");
            }
        }
        text
    }
}

impl Comparison<'_> {
    fn title(&self) -> String {
        let Origin {
            program, started, ..
        } = self.origin;
        format!("Against the baseline (kontiki {program}, {started}): before, now")
    }

    /// A long table leaves out what has not changed. The page and the JSON have it all.
    fn table(&self) -> String {
        let is_long = self.changes.len() > CHANGES_PRINTED_MAX;
        let is_shown = |change: &&Change| !is_long || change.verdict != Verdict::WithinNoise;
        let shown: Vec<&Change> = self.changes.iter().filter(is_shown).collect();

        let mut text = table::columns(shown.iter().map(|change| change.cells()), 1..4);
        let all = self.changes.len();
        let hidden = all - shown.len();
        if hidden > 0 {
            text += &format!("  {hidden} of {all} figures are within the noise.\n");
        }
        text
    }
}

impl fmt::Display for Missed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "missed a threshold: {}", self.0)
    }
}
