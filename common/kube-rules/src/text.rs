//! Keeps text that users have written from becoming a line of its own or a command to a terminal.

use std::borrow::Cow;

/// Control characters, Unicode's line separators, and the marks that reorder the text after them.
fn is_active(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Whether the text is one line that only shows itself.
pub fn is_plain(text: &str) -> bool {
    !text.contains(is_active)
}

/// Makes text [plain](is_plain) with JSON's escapes, so that JSON stays valid.
pub fn escaped(text: &str) -> Cow<'_, str> {
    if is_plain(text) {
        return text.into();
    }

    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '\n' => out.push_str("\\n"),
            '\t' => out.push_str("\\t"),
            _ if is_active(character) => out.push_str(&format!("\\u{:04x}", u32::from(character))),
            _ => out.push(character),
        }
    }
    out.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_acts_is_escaped() {
        assert_eq!(escaped("größe \\ \"█\""), "größe \\ \"█\"");
        let text = "a\n\r\t\0\x1b[2J\x7f\u{9b}\u{2028}\u{202e}";
        assert_eq!(
            escaped(text),
            r"a\n\u000d\t\u0000\u001b[2J\u007f\u009b\u2028\u202e"
        );
        assert_eq!(
            serde_json::from_str::<String>(&format!("\"{}\"", escaped(text))).unwrap(),
            text
        );
    }
}
