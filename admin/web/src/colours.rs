//! A terminal's colours as classes of the style sheet, because pages may have no inline styles.

use std::num::NonZeroU16;

use kontiki_rules::text::escaped;
use vt100::{Cell, Color, Parser};

/// Classes, and the text that has them.
pub(super) type Run = (String, String);

const GREY: u8 = 8;

/// Adds to the last run if it looks the same.
pub(super) fn append(runs: &mut Vec<Run>, classes: String, text: &str) {
    match runs.last_mut() {
        _ if text.is_empty() => {}
        Some((last, joined)) if *last == classes => joined.push_str(text),
        _ => runs.push((classes, text.to_owned())),
    }
}

pub(super) fn classes(cell: &Cell) -> String {
    let styles = [
        (cell.bold(), "bold"),
        (cell.dim(), "dim"),
        (cell.italic(), "italic"),
        (cell.underline(), "underline"),
        (cell.inverse(), "inverse"),
    ];
    let styles = styles
        .into_iter()
        .filter(|(is_set, _)| *is_set)
        .map(|(_, name)| name.to_owned());

    let colours = [("fg", cell.fgcolor()), ("bg", cell.bgcolor())].into_iter();
    let colours =
        colours.filter_map(|(layer, colour)| Some(format!("{layer}{}", nearest(colour)?)));
    colours.chain(styles).collect::<Vec<_>>().join(" ")
}

/// One of the eight basic colours, or grey. The style sheet has them for light and for dark.
fn nearest(colour: Color) -> Option<u8> {
    let levels = match colour {
        Color::Default => return None,
        Color::Idx(index @ ..=GREY) => return Some(index),
        Color::Idx(bright @ ..16) => return Some(bright - 8),
        // The 6×6×6 colour cube of xterm's 256 colours.
        Color::Idx(cube @ ..232) => [36, 6, 1].map(|step| (cube - 16) / step % 6),
        Color::Idx(_) => return Some(GREY),
        Color::Rgb(red, green, blue) => [red, green, blue],
    };

    let brightest = levels.into_iter().max().unwrap_or(0);
    let [red, green, blue] = levels.map(|level| u8::from(level > brightest / 2));
    Some(red | green << 1 | blue << 2)
        .filter(|hue| !matches!(hue, 0 | 7))
        .or(Some(GREY))
}

/// Splits a log's line at its colour codes. Every other control character but the tab is spelt out.
pub(super) fn of_line(line: &str) -> Vec<Run> {
    let plain = |text: &str| text.split('\t').map(escaped).collect::<Vec<_>>().join("\t");
    let mut parts = line.split("\x1b[");
    let mut runs = Vec::new();
    append(
        &mut runs,
        String::new(),
        &plain(parts.next().unwrap_or_default()),
    );

    // The emulator reads the codes, and a cell of it shows what they mean.
    let mut terminal = None;
    let mut style = String::new();
    for part in parts {
        let is_code = |(code, _): &(&str, &str)| {
            code.bytes()
                .all(|byte| byte.is_ascii_digit() || b";:".contains(&byte))
        };
        let Some((code, text)) = part.split_once('m').filter(is_code) else {
            append(&mut runs, style.clone(), &plain(&format!("\x1b[{part}")));
            continue;
        };

        let terminal =
            terminal.get_or_insert_with(|| Parser::new(NonZeroU16::MIN, Parser::DEFAULT_COLS, 0));
        terminal.process(format!("\r\x1b[{code}mx").as_bytes());
        style = terminal
            .screen()
            .cell(0, 0)
            .map(classes)
            .unwrap_or_default();
        append(&mut runs, style.clone(), &plain(text));
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colour_codes_become_classes_and_other_codes_stay_visible() {
        let runs = of_line("\x1b[1;32mINFO\x1b[0m\ta \x1b[38;5;196mb\x1b[38;2;0;0;200mc\x1b[2J");
        let expected = [
            ("fg2 bold", "INFO"),
            ("", "\ta "),
            ("fg1", "b"),
            ("fg4", "c\\u001b[2J"),
        ];
        assert_eq!(
            runs,
            expected.map(|(classes, text)| (classes.to_owned(), text.to_owned()))
        );
    }
}
