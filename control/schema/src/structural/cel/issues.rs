//! Errors found before an expression runs, in the form of cel-go.

use std::fmt;

use crate::limits;

/// One error and its place, in characters.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Issue {
    at: usize,
    message: String,
}

impl Issue {
    pub(super) fn new(at: usize, message: String) -> Self {
        Self { at, message }
    }
}

/// Why an expression does not compile, with the places in its text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct CompileError {
    text: String,
    issues: Vec<Issue>,
}

impl CompileError {
    pub(super) fn new(text: &str, mut issues: Vec<Issue>) -> Self {
        issues.sort();
        issues.dedup();
        Self {
            text: text.to_owned(),
            issues,
        }
    }
}

impl fmt::Display for CompileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, Issue { at, message }) in
            self.issues.iter().take(limits::CEL_ISSUES_MAX).enumerate()
        {
            let before: String = self.text.chars().take(*at).collect();
            let line = before.matches('\n').count();
            let column = before
                .rsplit('\n')
                .next()
                .unwrap_or_default()
                .chars()
                .count();
            let shown = self.text.split('\n').nth(line).unwrap_or_default();

            let separator = if index == 0 { "" } else { "\n" };
            write!(
                f,
                "{separator}ERROR: <input>:{}:{}: {message}",
                line + 1,
                column + 1
            )?;
            if shown.len() <= limits::CEL_SHOWN_LINE_SIZE_MAX {
                write!(f, "\n | {shown}\n | {}^", ".".repeat(column))?;
            }
        }

        match self.issues.len().saturating_sub(limits::CEL_ISSUES_MAX) {
            0 => Ok(()),
            more => write!(f, "\n{more} more errors were truncated"),
        }
    }
}
