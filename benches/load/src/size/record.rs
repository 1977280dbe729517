//! Prints each step as it ends, and keeps its figures for the report.

use std::cell::RefCell;
use std::time::Duration;

use super::traffic::Seen;
use crate::report::Report;
use crate::report::figures::{Figures, Measure};
use crate::units::{exact_or_quantity, quantity};

const TIME: Measure = Measure::cost("time", "s");
const PUT_P99: Measure = Measure::cost("put p99", "µs");
const GET_P99: Measure = Measure::cost("get p99", "µs");
const LONGEST_PUT: Measure = Measure::cost("longest put", "µs");
const ELECTIONS: Measure = Measure::cost("elections", "");
const MEMORY: Measure = Measure::cost("memory", "B");
const DISK: Measure = Measure::cost("disk", "B");

pub(super) struct Record<'a> {
    report: &'a Report<'a>,
    server: &'a str,
    figures: RefCell<Figures>,
}

impl<'a> Record<'a> {
    pub(super) fn new(report: &'a Report<'a>, server: &'a str) -> Self {
        Self {
            report,
            server,
            figures: RefCell::default(),
        }
    }

    pub(super) fn titles(&self) {
        let titles = [TIME, PUT_P99, GET_P99, LONGEST_PUT, ELECTIONS];
        self.print_row("step", titles.iter().map(|measure| measure.name.to_owned()));
    }

    /// Records a step that has run without load.
    pub(super) fn time(&self, step: &str, took: Duration) {
        self.row(step, &[(TIME, took.as_secs_f64())]);
    }

    pub(super) fn step(&self, step: &str, seen: &Seen) {
        let values = [
            (TIME, seen.took.as_secs_f64()),
            (PUT_P99, seen.puts.p99 as f64),
            (GET_P99, seen.gets.p99 as f64),
            (LONGEST_PUT, seen.puts.max as f64),
            (ELECTIONS, seen.elections as f64),
        ];
        self.row(step, &values);
    }

    pub(super) fn footprint(&self, step: &str, memory_bytes: u64, disk_bytes: u64) {
        let values = [(MEMORY, memory_bytes as f64), (DISK, disk_bytes as f64)];
        self.keep(step, &values);

        let [memory, disk] = values.map(|(_, bytes)| quantity(bytes, "B"));
        self.report.say(format_args!(
            "  largest member: {memory} of anonymous memory, {disk} of disk"
        ));
    }

    pub(super) fn peak(&self, disk_bytes: u64) {
        self.keep("peak", &[(DISK, disk_bytes as f64)]);
        let disk = quantity(disk_bytes as f64, "B");
        self.report.say(format_args!("peak: {disk} of disk"));
    }

    pub(super) fn into_figures(self) -> Figures {
        self.figures.into_inner()
    }

    fn row(&self, step: &str, values: &[(Measure, f64)]) {
        self.keep(step, values);
        let text = |(measure, value): &(Measure, f64)| exact_or_quantity(*value, measure.unit);
        self.print_row(step, values.iter().map(text));
    }

    fn print_row(&self, step: &str, cells: impl Iterator<Item = String>) {
        let cells: String = cells.map(|cell| format!(" {cell:>12}")).collect();
        self.report.say(format_args!("{step:<12}{cells}"));
    }

    fn keep(&self, step: &str, values: &[(Measure, f64)]) {
        for (measure, value) in values {
            self.figures
                .borrow_mut()
                .add(self.server, step, *measure, *value);
        }
    }
}
