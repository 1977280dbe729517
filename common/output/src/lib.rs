//! The last step of all that commands print: [`guarded`] takes out credentials and control
//! characters, whoever has written the text.
//!
//! A crate that prints starts with `#[macro_use] extern crate kontiki_output`, which replaces
//! `println!` and its siblings, and denies clippy's `print_stdout` and `print_stderr`, which find
//! the originals. So colours come only from [`print_styled`], and credentials only from [`reveal`].
//!
//! A line break passes, because the guard cannot tell whose it is. Text that has to stay on its line
//! goes through [`escaped`] before.

mod credentials;

use std::fmt::Display;
use std::io::{IsTerminal as _, Write as _};

use kontiki_rules::text::escaped;

pub use self::credentials::{REDACTED, redacted};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    Plain,
    Bold,
    Red,
    Green,
}

/// Returns the text without credentials, and without control characters other than line breaks.
/// JSON stays valid.
#[must_use]
pub fn guarded(text: impl Display) -> String {
    inert(&redacted(&text.to_string()))
}

/// Returns the text without control characters other than line breaks.
fn inert(text: &str) -> String {
    let lines: Vec<_> = text.split('\n').map(escaped).collect();
    lines.join("\n")
}

/// Prints text whose purpose is the credential in it.
pub fn reveal(text: impl Display) {
    std::print!("{}", inert(&text.to_string()));
}

/// Prints in styles on a terminal, unless `NO_COLOR` is set. Goes on if the reader has left, as
/// `head` does.
pub fn print_styled(text: impl Display, style_of_line: impl Fn(&str) -> Style) {
    let has_colour = std::io::stdout().is_terminal()
        && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    let mut text = guarded(text);
    if has_colour {
        text = styled(&text, style_of_line);
    }
    let _ = std::io::stdout().write_all(text.as_bytes());
}

fn styled(text: &str, style_of_line: impl Fn(&str) -> Style) -> String {
    let style = |line: &str| match style_of_line(line) {
        Style::Plain => line.to_owned(),
        Style::Bold => format!("\x1b[1m{line}\x1b[0m"),
        Style::Red => format!("\x1b[31m{line}\x1b[0m"),
        Style::Green => format!("\x1b[32m{line}\x1b[0m"),
    };
    let lines: Vec<String> = text.split('\n').map(style).collect();
    lines.join("\n")
}

/// Replaces the current line of standard error, which has to be a terminal.
pub fn show_progress(text: impl Display) {
    let _ = write!(std::io::stderr(), "\r\x1b[K{}", guarded(text));
}

/// The macros print through this function.
#[doc(hidden)]
pub fn to_stdout(text: impl Display, end: &str) {
    std::print!("{}{end}", guarded(text));
}

/// The macros print through this function. It ignores a failure, because standard error is the only
/// place to report one.
#[doc(hidden)]
pub fn to_stderr(text: impl Display, end: &str) {
    let _ = write!(std::io::stderr(), "{}{end}", guarded(text));
}

/// Works like the standard macro, but its output is [`guarded`].
#[macro_export]
macro_rules! print {
    ($($text:tt)+) => { $crate::to_stdout(format_args!($($text)+), "") };
}

/// Works like the standard macro, but its output is [`guarded`].
#[macro_export]
macro_rules! println {
    () => { $crate::to_stdout("", "\n") };
    ($($text:tt)+) => { $crate::to_stdout(format_args!($($text)+), "\n") };
}

/// Works like the standard macro, but its output is [`guarded`].
#[macro_export]
macro_rules! eprint {
    ($($text:tt)+) => { $crate::to_stderr(format_args!($($text)+), "") };
}

/// Works like the standard macro, but its output is [`guarded`].
#[macro_export]
macro_rules! eprintln {
    () => { $crate::to_stderr("", "\n") };
    ($($text:tt)+) => { $crate::to_stderr(format_args!($($text)+), "\n") };
}

#[cfg(test)]
mod tests {
    use kontiki_rules::text::is_plain;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn only_our_own_styles_reach_the_terminal() {
        let text = guarded("- a\x1b[31m\r\nb\u{9b}\n");
        let style = |line: &str| {
            if line.starts_with('-') {
                Style::Red
            } else {
                Style::Plain
            }
        };
        assert_eq!(
            styled(&text, style),
            "\x1b[31m- a\\u001b[31m\\u000d\x1b[0m\nb\\u009b\n"
        );
    }

    fn awkward() -> impl Strategy<Value = String> {
        let pieces = vec![
            "\\",
            "\"",
            "\n",
            "\x1b",
            "\x1e",
            "\x7f",
            "\u{9b}",
            "\u{202e}",
            "n",
            "x",
            "abcde",
            ".0123456789abcdef",
            "e",
            "yJa.eyJb.c",
            "://a",
            ":b",
            "@",
            "-----BEGIN PRIVATE KEY-----",
            "-----END PRIVATE KEY-----",
        ];
        prop::collection::vec(prop::sample::select(pieces), 0..6).prop_map(|pieces| pieces.concat())
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 4000, ..ProptestConfig::default() })]

        #[test]
        fn json_becomes_plain_and_keeps_its_shape(texts in [awkward(), awkward()]) {
            let shown = guarded(serde_json::json!(texts));
            prop_assert!(is_plain(&shown));
            prop_assert!(serde_json::from_str::<[String; 2]>(&shown).is_ok(), "{}", shown);
        }
    }
}
