//! The figures of any benchmark in one form, by the names that thresholds and baselines use.

use serde::{Deserialize, Serialize};

use crate::compare::{interval, median};
use crate::report::RUNS_FOR_NOISE;
use crate::units;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Figure {
    /// The name is `SUBJECT/MEASURE`, such as `put:1/p99`.
    pub name: String,
    pub server: String,
    /// The median of the values.
    pub value: f64,
    /// The unit of a count is empty.
    pub unit: String,
    pub better: Better,
    /// There is a value for each run or trial.
    pub values: Vec<f64>,
    /// Whether this is a percentile for which a run had too few samples.
    #[serde(default)]
    pub too_few_samples: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Better {
    Lower,
    Higher,
}

/// What a figure says about its subject.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Measure {
    pub name: &'static str,
    pub unit: &'static str,
    pub better: Better,
}

/// A figure that a run can have. Thresholds are checked against these before the run.
pub(crate) struct PossibleFigure {
    pub name: String,
    pub unit: &'static str,
}

impl Measure {
    pub(crate) const fn cost(name: &'static str, unit: &'static str) -> Self {
        Self {
            name,
            unit,
            better: Better::Lower,
        }
    }

    pub(crate) const fn gain(name: &'static str, unit: &'static str) -> Self {
        Self {
            name,
            unit,
            better: Better::Higher,
        }
    }

    pub(crate) fn possible_for(self, subject: &str) -> PossibleFigure {
        PossibleFigure {
            name: self.name_for(subject),
            unit: self.unit,
        }
    }

    /// Returns a figure's name, in lower case and with hyphens, so that it is easy to type.
    pub(crate) fn name_for(self, subject: &str) -> String {
        format!("{}/{}", slug(subject), slug(self.name))
    }
}

fn slug(text: &str) -> String {
    let is_separator = |letter: char| !letter.is_alphanumeric() && !":.".contains(letter);
    let words: Vec<&str> = text
        .split(is_separator)
        .filter(|word| !word.is_empty())
        .collect();
    words.join("-").to_lowercase()
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Figures(Vec<Figure>);

impl Figures {
    /// Adds a figure, or a further value to it.
    pub(crate) fn add(&mut self, server: &str, subject: &str, measure: Measure, value: f64) {
        // JSON has no place for the result of a division by zero.
        if !value.is_finite() {
            return;
        }

        let name = measure.name_for(subject);
        let mut all = self.0.iter_mut();
        match all.find(|figure| figure.name == name && figure.server == server) {
            Some(figure) => {
                figure.values.push(value);
                figure.value = median(&figure.values);
            }
            None => self.0.push(Figure {
                name,
                server: server.to_owned(),
                value,
                unit: measure.unit.to_owned(),
                better: measure.better,
                values: vec![value],
                too_few_samples: false,
            }),
        }
    }

    /// Notes that a value of this percentile comes from too few samples.
    pub(crate) fn mark_few_samples(&mut self, server: &str, subject: &str, measure: Measure) {
        let name = measure.name_for(subject);
        for figure in &mut self.0 {
            figure.too_few_samples |= figure.name == name && figure.server == server;
        }
    }

    pub(crate) fn all(&self) -> &[Figure] {
        &self.0
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Figure> {
        self.0.iter().find(|figure| figure.name == name)
    }

    /// Returns the figures that are judged. A second server is only there to be compared with.
    pub(super) fn of_first_server(&self) -> Vec<Figure> {
        let is_first = |figure: &&Figure| figure.server == self.0[0].server;
        self.0.iter().filter(is_first).cloned().collect()
    }
}

impl From<Vec<Figure>> for Figures {
    fn from(figures: Vec<Figure>) -> Self {
        Self(figures)
    }
}

impl Figure {
    /// Returns the part of the name before the slash.
    pub(super) fn subject(&self) -> &str {
        self.name.split_once('/').map_or("", |(subject, _)| subject)
    }

    /// Returns the part of the name after the slash.
    pub(super) fn measure(&self) -> &str {
        self.name.split_once('/').map_or("", |(_, measure)| measure)
    }

    pub(crate) fn text(&self) -> String {
        units::exact_or_quantity(self.value, &self.unit)
    }

    /// Returns the text with the mark that [`units::FEW_SAMPLES_NOTE`] explains, if it applies.
    pub(crate) fn marked_text(&self) -> String {
        units::marked(self.text(), self.too_few_samples)
    }

    /// Returns half the width of the median's confidence interval, as a share of the median, or
    /// `None` if there are too few values.
    pub(crate) fn noise(&self) -> Option<f64> {
        if self.values.len() < RUNS_FOR_NOISE as usize {
            return None;
        }

        let (low, high, _) = interval(&self.values);
        let noise = (high - low) / 2.0 / self.value;
        Some(if low == high { 0.0 } else { noise }).filter(|noise| noise.is_finite())
    }

    pub(crate) fn noise_text(&self) -> String {
        let text = |noise: f64| format!("±{:.0} %", noise * 100.0);
        self.noise().map(text).unwrap_or_default()
    }
}

#[cfg(test)]
pub(super) fn example(subject: &str, measure: Measure, values: &[f64]) -> Figure {
    let mut figures = Figures::default();
    for value in values {
        figures.add("a", subject, measure, *value);
    }
    figures.0.remove(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_figure_is_the_median_of_its_runs_and_has_a_name_that_can_be_typed() {
        let measure = Measure::cost("CPU each", "µs");
        let figure = example("create pods, 32 clients", measure, &[90.0, 120.0, 100.0]);

        assert_eq!(figure.name, "create-pods-32-clients/cpu-each");
        assert_eq!(figure.text(), "100 µs");
        assert_eq!(figure.noise_text(), "±15 %");
    }

    #[test]
    fn only_the_first_of_two_servers_is_judged() {
        let mut figures = Figures::default();
        for server in ["kontiki", "etcd"] {
            figures.add(server, "put:1", Measure::gain("rate", "/s"), 1.0);
        }

        let judged = figures.of_first_server();

        assert_eq!(judged.len(), 1);
        assert_eq!(judged[0].server, "kontiki");
    }
}
