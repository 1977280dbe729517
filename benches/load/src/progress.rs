//! A progress line on standard error, updated in place; only on a terminal.

use std::io::IsTerminal as _;

pub(crate) struct Progress {
    is_terminal: bool,
}

impl Progress {
    pub(crate) fn new() -> Self {
        Self {
            is_terminal: std::io::stderr().is_terminal(),
        }
    }

    pub(crate) fn is_shown(&self) -> bool {
        self.is_terminal
    }

    pub(crate) fn show(&self, text: &str) {
        if self.is_terminal {
            kontiki_output::show_progress(text);
        }
    }

    pub(crate) fn end(&self) {
        self.show("");
    }
}
