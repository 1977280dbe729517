//! Compares figures with those of a saved run.
//!
//! Unlike two live servers, the two runs cannot take turns, so a slow hour of the machine looks
//! like a slower program. A difference therefore has to exceed the noise of both, and a floor.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};

use super::figures::{Better, Figure, Figures};
use super::origin::Origin;
use super::{RESULTS_FILE, RUNS_FOR_NOISE};
use crate::compare::NOISE_MIN;
use crate::servers::{Description, Layout};
use crate::units;

/// The range of three runs is only a 75 % interval. Without this factor, a tenth of the figures of
/// an unchanged program would count as changed.
const NOISE_FACTOR: f64 = 2.0;
const FAR_FACTOR: f64 = 2.0;

#[derive(Deserialize)]
pub(super) struct Baseline {
    #[serde(flatten)]
    origin: Origin,
    figures: Vec<Figure>,
    #[serde(default)]
    servers: Vec<SavedServer>,
    #[serde(default)]
    warnings: Vec<String>,
}

#[derive(Deserialize)]
struct SavedServer {
    layout: Option<Layout>,
}

#[derive(Debug, Serialize)]
pub(super) struct Change {
    pub name: String,
    pub unit: String,
    pub before: f64,
    pub now: f64,
    pub verdict: Verdict,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Verdict {
    Better,
    Worse,
    /// The difference is small.
    WithinNoise,
    /// The difference is large, but so is the noise.
    TooNoisy,
    /// The figure is a percentile, and one of the runs had too few samples for it.
    TooFewSamples,
    /// Neither run has repeated the figure.
    NoiseUnknown,
}

impl Baseline {
    pub(super) fn read(path: &Path, benchmark: &str) -> Result<Self> {
        let file = if path.is_dir() {
            &path.join(RESULTS_FILE)
        } else {
            path
        };
        let text = std::fs::read(file).and_then(kontiki_encodings::text::decode);

        let parsed = text
            .map_err(anyhow::Error::new)
            .and_then(|text| Self::parse(&text, benchmark));
        parsed.with_context(|| format!("cannot use the baseline {}", file.display()))
    }

    fn parse(text: &str, benchmark: &str) -> Result<Self> {
        let document: serde_json::Value = serde_json::from_str(text)
            .context("it is not the JSON of --report or --output json")?;
        ensure!(
            document.get("figures").is_some(),
            "it has no figures, like the results of release 0.4.0 and older: save a new run"
        );

        let mut baseline = Self::deserialize(document)?;
        ensure!(
            baseline.origin.benchmark == benchmark,
            "it is of the benchmark {:?}, and this is {benchmark:?}",
            baseline.origin.benchmark
        );
        baseline.figures = Figures::from(baseline.figures).of_first_server();
        Ok(baseline)
    }

    pub(super) fn origin(&self) -> &Origin {
        &self.origin
    }

    pub(super) fn figures(&self) -> &[Figure] {
        &self.figures
    }

    /// Leaves out figures that only one run has, and those that are zero in both.
    pub(super) fn compare(&self, figures: &[Figure]) -> Vec<Change> {
        let change = |now: &Figure| {
            let is_same = |before: &&Figure| before.name == now.name && before.unit == now.unit;
            let before = self.figures.iter().find(is_same)?;
            (before.value != 0.0 || now.value != 0.0).then(|| Change::of(before, now))
        };
        figures.iter().filter_map(change).collect()
    }

    /// Says why the `changes` may mislead. They are those of a run on `server`.
    pub(super) fn notes(
        &self,
        own: &Origin,
        server: Option<&Description>,
        changes: &[Change],
    ) -> Vec<String> {
        let mut notes = Vec::new();
        if changes.is_empty() {
            notes.push("The baseline has none of these figures.".to_owned());
        }
        if !self.origin.machine.is_like(&own.machine) {
            let machine = &self.origin.machine;
            notes.push(format!("The baseline is of another machine: {machine}."));
        }
        if self.origin.optimised != own.optimised {
            notes.push("Only one of the two programs is optimised.".to_owned());
        }

        notes.extend(self.note_on_settings(own));
        let before = self.servers.first().and_then(|saved| saved.layout);
        if let Some((before, now)) = before.zip(server.and_then(|server| server.layout))
            && before != now
        {
            notes.push(format!(
                "The servers differ: the baseline had {before}, and this run has {now}."
            ));
        }

        for warning in &self.warnings {
            notes.push(format!("The baseline came with a warning: {warning}."));
        }
        if changes.iter().any(Change::has_unknown_noise) {
            notes.push(format!(
                "It takes {RUNS_FOR_NOISE} runs of a figure to know its noise."
            ));
        }
        notes
    }

    fn note_on_settings(&self, own: &Origin) -> Option<String> {
        let Some(before) = &self.origin.settings else {
            let command = &self.origin.command;
            return Some(format!(
                "The baseline does not record its settings. Its command was: {command}"
            ));
        };

        let changes = own.settings.as_ref()?.changes_since(before);
        (!changes.is_empty()).then(|| format!("The settings differ: {}.", changes.join("; ")))
    }
}

impl Change {
    fn of(before: &Figure, now: &Figure) -> Self {
        Self {
            name: now.name.clone(),
            unit: now.unit.clone(),
            before: before.value,
            now: now.value,
            verdict: verdict(before, now),
        }
    }

    fn has_unknown_noise(&self) -> bool {
        self.verdict == Verdict::NoiseUnknown
    }

    /// Returns the cells of a row: the name, both values, the change and the verdict.
    pub(super) fn cells(&self) -> [String; 5] {
        let percent = (self.now / self.before - 1.0) * 100.0;
        let verdict = match self.verdict {
            Verdict::Better => "better",
            Verdict::Worse => "worse",
            Verdict::WithinNoise => "within the noise",
            Verdict::TooNoisy => "too noisy to tell",
            Verdict::TooFewSamples => "too few samples to tell",
            Verdict::NoiseUnknown => "noise unknown",
        };

        [
            self.name.clone(),
            units::exact_or_quantity(self.before, &self.unit),
            units::exact_or_quantity(self.now, &self.unit),
            if percent.is_finite() {
                format!("{percent:+.0} %")
            } else {
                String::new()
            },
            verdict.to_owned(),
        ]
    }
}

fn verdict(before: &Figure, now: &Figure) -> Verdict {
    if before.too_few_samples || now.too_few_samples {
        return Verdict::TooFewSamples;
    }

    let difference = (now.value - before.value).abs();
    if difference <= NOISE_MIN * before.value {
        return Verdict::WithinNoise;
    }

    // A change from or to zero, such as the first error, counts even without a measured noise.
    let involves_zero = before.value == 0.0 || now.value == 0.0;
    match joint_noise(before, now) {
        Some(noise) if difference <= NOISE_FACTOR * noise && !are_far_apart(before, now) => {
            return Verdict::TooNoisy;
        }
        None if !involves_zero => return Verdict::NoiseUnknown,
        Some(_) | None => {}
    }

    let is_better = match now.better {
        Better::Higher => now.value > before.value,
        Better::Lower => now.value < before.value,
    };
    if is_better {
        Verdict::Better
    } else {
        Verdict::Worse
    }
}

/// Whether each run of one figure is a multiple of each run of the other. A noisy rate could not
/// get worse otherwise, because it cannot fall by more than its value.
fn are_far_apart(one: &Figure, other: &Figure) -> bool {
    let is_below = |low: &Figure, high: &Figure| {
        let is_below_all = |value: &f64| high.values.iter().all(|it| FAR_FACTOR * value < *it);
        low.noise().is_some() && high.noise().is_some() && low.values.iter().all(is_below_all)
    };
    is_below(one, other) || is_below(other, one)
}

/// Returns the sum of both figures' noise, in their unit. A figure that was measured once is taken
/// to be as noisy as the other figure.
fn joint_noise(before: &Figure, now: &Figure) -> Option<f64> {
    let share_before = before.noise().or(now.noise())?;
    let share_now = now.noise().unwrap_or(share_before);
    Some(share_before * before.value + share_now * now.value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::figures::{Measure, example};

    #[test]
    fn a_difference_counts_only_beyond_the_noise_of_both_runs() {
        let latency = |values: &[f64]| example("put:1", Measure::cost("p50", "µs"), values);
        let steady: &[f64] = &[99.0, 100.0, 101.0];

        for (before, now, expected) in [
            (steady, &[149.0, 150.0, 151.0][..], Verdict::Worse),
            (steady, &[49.0, 50.0, 51.0], Verdict::Better),
            (steady, &[105.0, 106.0, 107.0], Verdict::WithinNoise),
            (steady, &[90.0, 150.0, 220.0], Verdict::TooNoisy),
            (&[100.0], &[149.0, 150.0, 151.0], Verdict::Worse),
            (&[100.0], &[110.0, 150.0, 190.0], Verdict::TooNoisy),
            (&[100.0], &[150.0], Verdict::NoiseUnknown),
            (&[0.0], &[1.0], Verdict::Worse),
        ] {
            let found = verdict(&latency(before), &latency(now));
            assert_eq!(found, expected, "{before:?} to {now:?}");
        }
    }

    #[test]
    fn a_higher_rate_is_better() {
        let rate = |values: &[f64]| example("put:1", Measure::gain("rate", "/s"), values);

        assert_eq!(
            verdict(&rate(&[100.0; 3]), &rate(&[200.0; 3])),
            Verdict::Better
        );
    }

    #[test]
    fn a_file_that_cannot_be_a_baseline_is_refused_with_the_reason() {
        let mut saved = serde_json::to_value(Origin::here("api", "1.0.0")).unwrap();
        saved["figures"] = serde_json::json!([]);
        assert!(Baseline::parse(&saved.to_string(), "api").is_ok());

        for (text, expected) in [
            ("put:1", "not the JSON"),
            (r#"{"runs": []}"#, "save a new run"),
            (&saved.to_string(), r#"of the benchmark "api""#),
        ] {
            let error = Baseline::parse(text, "store").err().unwrap().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn a_noisy_rate_that_falls_to_a_fifth_is_worse() {
        let rate = |values: &[f64]| {
            let measure = crate::report::figures::Measure::gain("rate", "/s");
            crate::report::figures::example("put:1", measure, values)
        };
        let before = rate(&[15.0, 29.0, 40.0]);

        assert_eq!(verdict(&before, &rate(&[5.0, 6.0, 7.0])), Verdict::Worse);
        assert_eq!(
            verdict(&before, &rate(&[5.0, 6.0, 12.0])),
            Verdict::TooNoisy
        );
    }
}
