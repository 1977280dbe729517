//! A property test: no object that the API accepts makes its readers panic, or exceed a cap on
//! memory or time.
//!
//! [`check`] starts from an example of each kind, and replaces fields by extremes of their types in
//! the schema table: the largest numbers, long lists, deep nesting, odd times and strings. It keeps
//! what the API's verbs and admission accept, and passes the stored object to the test. First each
//! field near the top gets its largest value, then a seed chooses several fields at any depth. Only
//! tests depend on this crate.
//!
//! The defaults take seconds. `KONTIKI_EXTREMES` changes them, for example to
//! `seed=7,rounds=200,depth=9,items=20000`:
//!
//! | Setting | Default | Meaning |
//! |---|---|---|
//! | `seed` | 0 | of the random objects |
//! | `rounds` | 2 | random objects per kind |
//! | `depth` | 2 | fields down to this depth get their largest value one by one |
//! | `items` | 30 | length of long lists and maps; long strings have ten times as many bytes |
//! | `kind` | all | only this kind |
//!
//! With settings and `--nocapture`, the test prints each object's changes and CPU time.

#![allow(clippy::disallowed_methods, reason = "tests do I/O")]

mod api;
mod cap;
mod values;

use std::panic::{AssertUnwindSafe, catch_unwind};

use kontiki_kinds::admission::Plugin;
use kontiki_kinds::catalog::{Kind, kinds};
use kontiki_schema::table::Element;
use kontiki_schema::typed::meta_v1::ObjectMeta;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::Value;

pub use api::{NAMESPACE, NOW, create};
use values::Site;

/// Changes that are tried on one random object.
const CHANGES_PER_ROUND: usize = 12;

/// An ordinary object of each stored kind, as a client would send it. All are named `web` unless
/// their kind forbids it, and refer to each other.
///
/// # Panics
/// If a kind has no example.
pub fn examples() -> Vec<(&'static Kind, Value)> {
    let text = include_bytes!("../examples.yaml");
    let all = kontiki_schema::strict::plain_yaml(text).expect("the examples are YAML");

    let example = |kind: &Kind| {
        let found = all
            .get(format!("{} {}", kind.api_version(), kind.kind))
            .or_else(|| all.get(&kind.kind));
        let mut object = found
            .unwrap_or_else(|| panic!("examples.yaml has no {}", kind.kind))
            .clone();
        let mut metadata = ObjectMeta::edit(&mut object["metadata"]).create();
        metadata.name().set_default("web");
        object
    };

    kinds()
        .iter()
        .filter(|kind| kind.is_stored())
        .map(|kind| (&**kind, example(kind)))
        .collect()
}

/// Passes extreme objects of the kinds that are `wanted` to `read`, in a child process with limited
/// memory and time. `test` is the full name of the calling test, without that of its crate.
///
/// # Panics
/// If the API or `read` panics or exceeds a cap. The message has the changes that made the object.
pub fn check(
    test: &str,
    plugins: &[&dyn Plugin],
    wanted: impl Fn(&Kind) -> bool,
    mut read: impl FnMut(&'static Kind, &Value),
) {
    cap::run(test, || {
        let mut search = Search {
            settings: Settings::from_environment(),
            plugins,
            read: &mut read,
            failures: Vec::new(),
        };

        for (kind, example) in examples() {
            if wanted(kind)
                && search
                    .settings
                    .kind
                    .as_ref()
                    .is_none_or(|only| *only == kind.kind)
            {
                search.kind(kind, &example);
            }
        }

        assert!(
            search.failures.is_empty(),
            "failed on:\n{}",
            search.failures.join("\n")
        );
    });
}

struct Settings {
    seed: u64,
    rounds: u64,
    depth: usize,
    items: usize,
    kind: Option<String>,
}

impl Settings {
    fn from_environment() -> Self {
        let mut settings = Self {
            seed: 0,
            rounds: 2,
            depth: 2,
            items: 30,
            kind: None,
        };

        for setting in std::env::var("KONTIKI_EXTREMES")
            .unwrap_or_default()
            .split_terminator(',')
        {
            match setting.split_once('=') {
                Some(("seed", seed)) => settings.seed = seed.parse().expect("seed is a number"),
                Some(("rounds", rounds)) => {
                    settings.rounds = rounds.parse().expect("rounds is a number")
                }
                Some(("depth", depth)) => {
                    settings.depth = depth.parse().expect("depth is a number")
                }
                Some(("items", items)) => {
                    settings.items = items.parse().expect("items is a number")
                }
                Some(("kind", kind)) => settings.kind = Some(kind.to_owned()),
                _ => panic!("KONTIKI_EXTREMES has no setting {setting}"),
            }
        }
        settings
    }
}

struct Search<'a> {
    settings: Settings,
    plugins: &'a [&'a dyn Plugin],
    read: &'a mut dyn FnMut(&'static Kind, &Value),
    failures: Vec<String>,
}

/// An object that the API accepts.
#[derive(Clone)]
struct Case {
    kind: &'static Kind,
    /// How it was made.
    changes: String,
    sent: Value,
    stored: Value,
}

impl Search<'_> {
    fn kind(&mut self, kind: &'static Kind, example: &Value) {
        let stored = match create(kind, example, self.plugins) {
            Ok(stored) => stored,
            Err(error) => {
                return self
                    .failures
                    .push(format!("the example of {}: {}", kind.kind, error.message));
            }
        };
        let ordinary = Case {
            kind,
            changes: kind.kind.clone(),
            sent: example.clone(),
            stored,
        };

        let items = self.settings.items;
        for site in values::sites(kind, example) {
            // Metadata is the same for all kinds.
            let is_near = site.depth() <= self.settings.depth
                && (!site.is_metadata() || kind.kind == "Service");
            let is_nested = matches!(site.field.element, Element::Raw | Element::Fields);
            if (is_near || is_nested)
                && let Some(case) = site
                    .extremes(example, items)
                    .into_iter()
                    .find_map(|value| self.change(&ordinary, &site, value))
            {
                self.read(&case);
            }
        }

        for round in 0..self.settings.rounds {
            // Independent of other kinds, so that `kind` reproduces a failure.
            let seed = kind
                .kind
                .bytes()
                .fold(self.settings.seed << 32 | round, |seed, byte| {
                    seed.rotate_left(5) ^ u64::from(byte)
                });
            let case = self.random(ordinary.clone(), &mut StdRng::seed_from_u64(seed));
            self.read(&case);
        }
    }

    fn random(&mut self, mut case: Case, random: &mut StdRng) -> Case {
        for _ in 0..CHANGES_PER_ROUND {
            let mut sites = values::sites(case.kind, &case.sent);
            // Most fields are absent, and invalid without others.
            if random.random() {
                sites.retain(|site| site.get(&case.sent).is_some());
            }

            let site = sites.choose(random).expect("every object has a name");
            let extremes = site.extremes(&case.sent, self.settings.items);
            if let Some(changed) = extremes
                .choose(random)
                .and_then(|value| self.change(&case, site, value.clone()))
            {
                case = changed;
            }
        }
        case
    }

    /// `None` if the API refuses the result.
    fn change(&mut self, case: &Case, site: &Site, value: Value) -> Option<Case> {
        let changes = format!("{} {site}={}", case.changes, values::shown(&value));
        let mut sent = case.sent.clone();
        site.set(&mut sent, value);

        let stored = guard(&format!("create {changes}"), &mut self.failures, || {
            create(case.kind, &sent, self.plugins)
        });
        Some(Case {
            kind: case.kind,
            changes,
            stored: stored?.ok()?,
            sent,
        })
    }

    fn read(
        &mut self,
        Case {
            kind,
            changes,
            sent,
            stored,
        }: &Case,
    ) {
        guard(&format!("update {changes}"), &mut self.failures, || {
            api::use_stored(kind, sent, stored)
        });
        guard(&format!("read {changes}"), &mut self.failures, || {
            (self.read)(kind, stored)
        });
    }
}

fn guard<T>(what: &str, failures: &mut Vec<String>, work: impl FnOnce() -> T) -> Option<T> {
    let result = cap::step(what, || catch_unwind(AssertUnwindSafe(work)));
    result.map_err(|_| failures.push(what.to_owned())).ok()
}
