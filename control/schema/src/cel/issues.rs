//! Errors found before an expression runs, in the form of cel-go.

use std::fmt;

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
        Self { text: text.to_owned(), issues }
    }
}

impl fmt::Display for CompileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, Issue { at, message }) in self.issues.iter().enumerate() {
            let before: String = self.text.chars().take(*at).collect();
            let line = before.matches('\n').count();
            let column = before.rsplit('\n').next().unwrap_or_default().chars().count();
            let shown = self.text.split('\n').nth(line).unwrap_or_default();
            let separator = if index == 0 { "" } else { "\n" };
            let dots = ".".repeat(column);
            let (line, column) = (line + 1, column + 1);
            write!(f, "{separator}ERROR: <input>:{line}:{column}: {message}\n | {shown}\n | {dots}^")?;
        }
        Ok(())
    }
}
