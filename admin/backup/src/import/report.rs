//! What an import says before it changes anything.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::Path;

use kontiki_rules::text::escaped;

#[derive(Debug, Default)]
pub(super) struct Report {
    accepted: BTreeSet<String>,
    /// The objects that carry over, by resource.
    pub objects: BTreeMap<String, usize>,
    /// The keys that carry over.
    pub keys: Vec<String>,
    /// Each built-in part that starts disabled, and why.
    pub disabled: Vec<String>,
    differences: Vec<String>,
    warnings: Vec<String>,
    /// What stops the import until it is accepted, by its name.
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

    /// Something that will work otherwise, but neither loses data nor weakens security.
    pub(super) fn differs(&mut self, text: impl Into<String>) {
        self.differences.push(text.into());
    }

    pub(super) fn warn(&mut self, text: String) {
        self.warnings.push(text);
    }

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

    /// `settings` is the text of the file `config`.
    pub(super) fn text(&self, settings: &str, config: &Path) -> String {
        let objects = self.objects.iter();
        let objects = objects.map(|(resource, count)| format!("{count:7}  {resource}"));
        let all: usize = self.objects.values().sum();

        let losses = |is_accepted: bool| {
            let losses = self.losses.iter();
            let losses = losses.filter(|(name, _)| self.is_accepted(name) == is_accepted);
            losses
                .map(|(name, text)| format!("{name}: {text}"))
                .collect()
        };
        let needless = self.accepted.iter();
        let needless = needless.filter(|name| !self.losses.contains_key(*name));
        let needless =
            needless.map(|name| format!("--accept {name} names nothing in this report."));

        let sections: [(&str, Vec<String>); 8] = [
            (&format!("{all} objects carry over"), objects.collect()),
            ("These keys carry over", self.keys.clone()),
            (
                &format!("Settings for {}", config.display()),
                settings.lines().map(str::to_owned).collect(),
            ),
            ("Built-in parts that start disabled", self.disabled.clone()),
            ("What changes", self.differences.clone()),
            ("Lost, as you have accepted", losses(true)),
            (
                "WARNING",
                self.warnings.iter().cloned().chain(needless).collect(),
            ),
            ("WOULD BE LOST", losses(false)),
        ];

        let mut text = String::new();
        for (title, lines) in sections.iter().filter(|(_, lines)| !lines.is_empty()) {
            let _ = writeln!(text, "{title}:");
            for line in lines {
                let _ = writeln!(text, "  {}", escaped(line));
            }
            text.push('\n');
        }
        text
    }
}
