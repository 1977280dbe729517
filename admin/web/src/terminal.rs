//! The terminal of the web view's shell. Pure: bytes and keys go in, bytes and a screen come out.
//!
//! It is emulated here rather than in the browser, so a container's output reaches the page only as
//! text and classes.

use std::num::NonZeroU16;

use serde::Deserialize;
use vt100::{Callbacks, Parser, Screen};

use super::colours::{self, Run};

const SCROLLBACK_LINES: usize = 2000;
const SIDE_MIN: u16 = 4;
const SIDE_MAX: u16 = 400;

/// What the page sends.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Input {
    Text(String),
    Paste(String),
    /// A key is described as in the DOM's `KeyboardEvent`.
    Key {
        key: String,
        ctrl: bool,
        alt: bool,
    },
    Size {
        rows: u16,
        columns: u16,
    },
    /// Lines back; negative goes forward.
    Scroll(isize),
}

pub(super) struct Terminal(Parser<Replies>);

/// Answers to a program's questions.
#[derive(Default)]
struct Replies(String);

impl Callbacks for Replies {
    fn unhandled_csi(
        &mut self,
        screen: &mut Screen,
        prefix: Option<u8>,
        _: Option<u8>,
        parameters: &[&[u16]],
        action: char,
    ) {
        // Shells ask where the cursor is.
        if let (None, [[6]], 'n') = (prefix, parameters, action) {
            let (row, column) = screen.cursor_position();
            self.0 += &format!("\x1b[{};{}R", row + 1, column + 1);
        }
    }
}

impl Terminal {
    pub(super) fn new() -> Self {
        Self(Parser::new_with_callbacks(
            Parser::DEFAULT_ROWS,
            Parser::DEFAULT_COLS,
            SCROLLBACK_LINES,
            Replies::default(),
        ))
    }

    /// Returns what the terminal answers.
    pub(super) fn print(&mut self, output: &[u8]) -> String {
        self.0.process(output);
        std::mem::take(&mut self.0.callbacks_mut().0)
    }

    /// Rows and columns.
    pub(super) fn size(&self) -> (u16, u16) {
        let (rows, columns) = self.0.screen().size();
        (rows.get(), columns.get())
    }

    /// Returns what the program reads.
    pub(super) fn take(&mut self, input: Input) -> String {
        let screen = self.0.screen_mut();
        let typed = match input {
            Input::Size { rows, columns } => {
                let side = |length: u16| {
                    NonZeroU16::new(length.clamp(SIDE_MIN, SIDE_MAX)).unwrap_or(NonZeroU16::MIN)
                };
                screen.set_size(side(rows), side(columns));
                return String::new();
            }
            Input::Scroll(lines) => {
                screen.set_scrollback(screen.scrollback().saturating_add_signed(lines));
                return String::new();
            }
            Input::Text(text) => text.replace('\n', "\r"),
            Input::Key { key, ctrl, alt } => sequence(&key, ctrl, alt, screen.application_cursor()),
            Input::Paste(text) => {
                // With an escape, pasted text could end its own bracket.
                let text = text
                    .replace("\r\n", "\r")
                    .replace('\n', "\r")
                    .replace('\x1b', "");
                if screen.bracketed_paste() {
                    format!("\x1b[200~{text}\x1b[201~")
                } else {
                    text
                }
            }
        };

        // Typing jumps back to the bottom, as in other terminals.
        screen.set_scrollback(0);
        typed
    }

    pub(super) fn runs(&self) -> Vec<Run> {
        let screen = self.0.screen();
        let (rows, columns) = self.size();
        let cursor =
            (!screen.hide_cursor() && screen.scrollback() == 0).then(|| screen.cursor_position());

        let mut runs = Vec::new();
        for row in 0..rows {
            let cells = (0..columns).filter_map(|column| Some((column, screen.cell(row, column)?)));
            for (column, cell) in cells.filter(|(_, cell)| !cell.is_wide_continuation()) {
                let classes = if cursor == Some((row, column)) {
                    "cursor".to_owned()
                } else {
                    colours::classes(cell)
                };
                colours::append(
                    &mut runs,
                    classes,
                    if cell.has_contents() {
                        cell.contents()
                    } else {
                        " "
                    },
                );
            }

            // Blanks at the end would be copied with the line.
            if let Some((_, text)) = runs.last_mut().filter(|(classes, _)| classes.is_empty()) {
                text.truncate(text.trim_end_matches(' ').len());
            }
            colours::append(&mut runs, String::new(), "\n");
        }
        runs
    }
}

/// Encodes a key as xterm does. The result is empty for a key that xterm does not send.
fn sequence(key: &str, ctrl: bool, alt: bool, is_application_cursor: bool) -> String {
    let cursor = |letter: char| match (ctrl, is_application_cursor) {
        (true, _) => format!("\x1b[1;5{letter}"),
        (false, true) => format!("\x1bO{letter}"),
        (false, false) => format!("\x1b[{letter}"),
    };
    let numbered = |number: u8| format!("\x1b[{number}~");

    let plain = match (key, key.as_bytes()) {
        ("Enter", _) => "\r".to_owned(),
        ("Tab", _) => "\t".to_owned(),
        ("Backspace", _) => "\x7f".to_owned(),
        ("Escape", _) => "\x1b".to_owned(),
        ("ArrowUp", _) => cursor('A'),
        ("ArrowDown", _) => cursor('B'),
        ("ArrowRight", _) => cursor('C'),
        ("ArrowLeft", _) => cursor('D'),
        ("Home", _) => cursor('H'),
        ("End", _) => cursor('F'),
        ("Insert", _) => numbered(2),
        ("Delete", _) => numbered(3),
        ("PageUp", _) => numbered(5),
        ("PageDown", _) => numbered(6),
        (_, [b'F', digit @ b'1'..=b'4']) => format!("\x1bO{}", char::from(b'P' + (digit - b'1'))),
        ("F5", _) => numbered(15),
        (_, [b'F', digit @ b'6'..=b'9']) => numbered(17 + (digit - b'6')),
        ("F10", _) => numbered(21),
        (_, [letter]) if ctrl => char::from(letter & 0x1f).to_string(),
        (_, [_]) => key.to_owned(),
        _ => return String::new(),
    };
    if alt { format!("\x1b{plain}") } else { plain }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(key: &str, ctrl: bool) -> Input {
        Input::Key {
            key: key.to_owned(),
            ctrl,
            alt: false,
        }
    }

    #[test]
    fn keys_and_pastes_follow_the_modes_that_the_program_has_set() {
        let mut terminal = Terminal::new();
        assert_eq!(terminal.take(key("c", true)), "\x03");
        assert_eq!(terminal.take(key("ArrowUp", false)), "\x1b[A");

        assert_eq!(terminal.print(b"\x1b[?1h\x1b[?2004hab\x1b[6n"), "\x1b[1;3R");
        assert_eq!(terminal.take(key("ArrowUp", false)), "\x1bOA");
        assert_eq!(
            terminal.take(Input::Paste("a\x1b[201~\n".to_owned())),
            "\x1b[200~a[201~\r\x1b[201~"
        );
    }

    #[test]
    fn earlier_lines_can_be_scrolled_to() {
        let mut terminal = Terminal::new();
        let text = |terminal: &Terminal| {
            String::from_iter(terminal.runs().into_iter().map(|(_, text)| text))
        };
        terminal.take(Input::Size {
            rows: 4,
            columns: 10,
        });
        terminal.print(b"1\r\n2\r\n3\r\n4\r\n5\r\n");
        assert_eq!(text(&terminal), "3\n4\n5\n \n");

        terminal.take(Input::Scroll(100));
        assert_eq!(text(&terminal), "1\n2\n3\n4\n");
    }
}
