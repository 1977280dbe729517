//! What an import says before it changes anything.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::Path;

use kontiki_rules::text::escaped;

#[derive(Debug, Default)]
pub(super) struct Report {
    /// The names that the operator has passed to `--accept`.
    accepted: BTreeSet<String>,
    /// The number of objects that carry over, by resource.
    pub objects: BTreeMap<String, usize>,
    /// The keys that carry over.
    pub keys: Vec<String>,
    /// Each built-in part that starts disabled, and why.
    pub disabled: Vec<String>,
    differences: Vec<String>,
    warnings: Vec<String>,
    /// The text of each loss, by the name with which the operator accepts it.
    losses: BTreeMap<String, String>,
}

impl Report {
    pub(super) fn accepting(names: &[String]) -> Self {
        let name = |name: &String| name.trim().trim_start_matches("--").to_owned();
        Self {
            accepted: names.iter().map(name).collect(),
            ..Self::default()
        }
    }

    /// Notes something that will work differently, but neither loses data nor weakens security.
    pub(super) fn differs(&mut self, text: impl Into<String>) {
        self.differences.push(text.into());
    }

    pub(super) fn warn(&mut self, text: String) {
        self.warnings.push(text);
    }

    /// Notes a loss of data or security, which stops the import until `name` is accepted.
    pub(super) fn loses(&mut self, name: &str, text: impl Into<String>) {
        self.losses.insert(name.to_owned(), text.into());
    }

    pub(super) fn is_accepted(&self, name: &str) -> bool {
        self.accepted.contains(name)
    }

    pub(super) fn unaccepted(&self) -> Vec<&str> {
        let names = self.losses.keys().map(String::as_str);
        names.filter(|name| !self.is_accepted(name)).collect()
    }

    /// Returns the whole report. `settings` is the text for the file `config`.
    pub(super) fn text(&self, settings: &str, config: &Path) -> String {
        let total: usize = self.objects.values().sum();
        let counts = self
            .objects
            .iter()
            .map(|(resource, count)| format!("{count:7}  {resource}"));
        let needless = self
            .accepted
            .iter()
            .filter(|name| !self.losses.contains_key(*name))
            .map(|name| format!("--accept {name} names nothing in this report."));

        [
            section(&format!("{total} objects carry over"), counts),
            section("These keys carry over", &self.keys),
            section(
                &format!("Settings for {}", config.display()),
                settings.lines(),
            ),
            section("Built-in parts that start disabled", &self.disabled),
            section("What changes", &self.differences),
            section(
                "Lost, as you have accepted",
                self.loss_lines(|name| self.is_accepted(name)),
            ),
            section("WARNING", self.warnings.iter().cloned().chain(needless)),
            section(
                "WOULD BE LOST",
                self.loss_lines(|name| !self.is_accepted(name)),
            ),
        ]
        .concat()
    }

    fn loss_lines(&self, is_shown: impl Fn(&str) -> bool) -> Vec<String> {
        self.losses
            .iter()
            .filter(|(name, _)| is_shown(name))
            .map(|(name, text)| format!("{name}: {text}"))
            .collect()
    }
}

/// Returns the indented lines under their title, or nothing if there are no lines.
fn section(title: &str, lines: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let mut body = String::new();
    for line in lines {
        let _ = writeln!(body, "  {}", escaped(line.as_ref()));
    }

    if body.is_empty() {
        return String::new();
    }
    format!("{title}:\n{body}\n")
}
