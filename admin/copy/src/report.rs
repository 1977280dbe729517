//! The report: what is copied, what changes, and what is left out and why.
//!
//! What a user may have to act on is listed by name. The rest is only counted.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};

use kontiki_rules::text::escaped;

use crate::difference::Reason;
use crate::object::Key;
use crate::plan::{Action, Decisions, Objection};

impl Display for Decisions {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        self.write_steps(out)?;

        let changes = self.changes.iter();
        let changes = changes.map(|(key, change)| format!("{key} {change}"));
        section(out, "What changes", changes)?;

        self.write_left_out(out)?;
        let title = "Not read, because an aggregated API keeps their objects";
        section(out, title, &self.aggregated)?;

        let unread = self.unread.iter();
        let unread = unread.map(|(name, error)| format!("{name}: {error}"));
        section(
            out,
            "Not copied, because the source did not list them",
            unread,
        )?;

        let mut refused = Vec::new();
        let mut unchecked = Vec::new();
        for (key, objection) in &self.objections {
            match objection {
                Objection::Refused(reason) => refused.push(format!("{key}: {reason}")),
                Objection::Unchecked(reason) => unchecked.push(format!("{key}: {reason}")),
            }
        }
        section(
            out,
            "NOT CHECKED, because the target could not answer",
            unchecked,
        )?;
        section(out, "WOULD BE REFUSED by the target", refused)?;

        for (loss, keys) in &self.losses {
            let verdict = if self.accepted.contains(loss.name()) {
                "Lost, as you have accepted"
            } else {
                "WOULD BE LOST"
            };
            let title = format!("{verdict}: {} ({})", loss.name(), loss.text());
            section(out, &title, keys)?;
        }
        Ok(())
    }
}

impl Decisions {
    fn write_steps(&self, out: &mut Formatter<'_>) -> fmt::Result {
        let steps = self.steps.iter();
        let (created, updated): (Vec<_>, Vec<_>) =
            steps.partition(|it| it.action == Action::Create);
        writeln!(
            out,
            "Objects: {} to create, {} to update, {} up to date, {} left out.",
            created.len(),
            updated.len(),
            self.up_to_date,
            self.left_out.len()
        )?;

        let created: Vec<Key> = created.iter().map(|it| it.copy.key()).collect();
        section(out, "To create", counted(&created))?;
        section(out, "To update", updated.iter().map(|it| it.copy.key()))
    }

    fn write_left_out(&self, out: &mut Formatter<'_>) -> fmt::Result {
        let mut by_reason: BTreeMap<Reason, Vec<&Key>> = BTreeMap::new();
        for (key, reason) in &self.left_out {
            by_reason.entry(*reason).or_default().push(key);
        }

        for (reason, keys) in by_reason {
            let title = format!("Left out ({})", reason.text());
            if reason.is_listed() {
                section(out, &title, keys)?;
            } else {
                section(out, &title, [counted(keys).join(", ")])?;
            }
        }
        Ok(())
    }
}

/// Such as `3 Secret`, for each kind.
fn counted<'a>(keys: impl IntoIterator<Item = &'a Key>) -> Vec<String> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for key in keys {
        *counts.entry(&key.kind).or_default() += 1;
    }

    let counts = counts.into_iter();
    counts
        .map(|(kind, count)| format!("{count} {kind}"))
        .collect()
}

/// Writes nothing if there are no lines.
fn section(
    out: &mut Formatter<'_>,
    title: &str,
    lines: impl IntoIterator<Item = impl Display>,
) -> fmt::Result {
    for (index, line) in lines.into_iter().enumerate() {
        if index == 0 {
            writeln!(out, "\n{title}:")?;
        }
        // Names and errors are the source's, and must not pass for lines of ours.
        writeln!(out, "  {}", escaped(&line.to_string()))?;
    }
    Ok(())
}
