//! The flags that shape a run, so that a comparison with a baseline can say how the two differ.
//!
//! They come from the parser of the command line, with their defaults. So a new flag of any
//! benchmark counts as a setting unless it is listed here.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args as _, Command};
use kontiki_encodings::duration;
use serde::{Deserialize, Serialize};

/// These flags say where the servers are, how to log in, how often to repeat a run, and what to do
/// with its results. None of them changes what a figure means.
const NO_SETTINGS: &[&str] = &[
    "baseline",
    "cacert",
    "cert",
    "cluster",
    "context",
    "data-dir",
    "endpoints",
    "keep-keys",
    "key",
    "kubeconfig",
    "output",
    "pairs",
    "password",
    "pids",
    "report",
    "runs",
    "threshold",
    "user",
    "vs",
    "vs-pids",
    "yes",
];

/// The value of each flag that has one, by its long name. That of a switch is `true`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Settings(BTreeMap<String, String>);

impl Settings {
    /// Reads the words of a command line, from `bench` on. `None` if they are not such a line.
    pub(super) fn of(words: impl Iterator<Item = OsString>) -> Option<Self> {
        let command = crate::Arguments::augment_args(Command::new("bench"));
        let matches = command.clone().try_get_matches_from(words).ok()?;

        let mut settings = Self::default();
        settings.add(&command, &matches);
        Some(settings)
    }

    fn add(&mut self, command: &Command, matches: &ArgMatches) {
        if let Some((name, inner)) = matches.subcommand()
            && let Some(subcommand) = command.find_subcommand(name)
        {
            return self.add(subcommand, inner);
        }

        for flag in command.get_arguments() {
            let Some(name) = flag.get_long().filter(|name| !NO_SETTINGS.contains(name)) else {
                continue;
            };
            let id = flag.get_id().as_str();
            // Reports are passed on, and variables hold credentials.
            if matches.value_source(id) == Some(ValueSource::EnvVariable) {
                continue;
            }

            let values = matches.get_raw(id).into_iter().flatten();
            let values: Vec<_> = values.map(|value| value.to_string_lossy()).collect();
            if !values.is_empty() && values != ["false"] {
                self.0.insert(name.to_owned(), values.join(","));
            }
        }
    }

    /// Describes each flag whose value was another `before`.
    pub(super) fn changes_since(&self, before: &Self) -> Vec<String> {
        let names: BTreeSet<&String> = self.0.keys().chain(before.0.keys()).collect();
        let change = |name: &String| {
            let old = before.shown(name);
            let new = self.shown(name);
            (!is_same(old, new)).then(|| format!("--{name} was {old}, and is {new}"))
        };
        names.into_iter().filter_map(change).collect()
    }

    fn shown(&self, name: &str) -> &str {
        match self.0.get(name).map(String::as_str) {
            None => "not set",
            Some("true") => "set",
            Some(value) => value,
        }
    }
}

/// A duration can be written in several ways.
fn is_same(one: &str, other: &str) -> bool {
    one == other || duration::parse(one).is_ok_and(|one| duration::parse(other).ok() == Some(one))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changes(before: &str, now: &str) -> String {
        let of = |line: &str| Settings::of(line.split(' ').map(OsString::from)).unwrap();
        of(now).changes_since(&of(before)).join("; ")
    }

    #[test]
    fn only_flags_that_shape_a_run_count_as_changes() {
        for (before, now, expected) in [
            ("bench put", "bench get --value-size 256 --report x", ""),
            ("bench --duration 1s", "bench --duration=1000ms", ""),
            ("bench", "bench --user ann:horse --runs 3", ""),
            (
                "bench --follower",
                "bench --value-size 9",
                "--follower was set, and is not set; --value-size was 256, and is 9",
            ),
            (
                "bench size --keys 5000",
                "bench size --keys 6000",
                "--keys was 5000, and is 6000",
            ),
        ] {
            assert_eq!(changes(before, now), expected, "{now}");
        }
    }
}
