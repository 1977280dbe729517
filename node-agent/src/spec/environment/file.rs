//! Parses the files of `fileKeyRef`: lines of `NAME='value'`, and comments.

use std::str::Lines;

/// The error does not quote the file, which may hold secrets.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("couldn't parse env file: expected lines of NAME='value'")]
pub(crate) struct Malformed;

const BLANKS: [char; 2] = [' ', '\t'];

/// The first value of `key`. Values are literal, and may span lines.
pub(crate) fn lookup(text: &str, key: &str) -> Result<Option<String>, Malformed> {
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        let line = line.trim_start_matches(BLANKS);
        if line.is_empty() || line.starts_with('#') {
            continue;
        }

        let (name, rest) = line.split_once('=').ok_or(Malformed)?;
        if name.is_empty() || name.ends_with(BLANKS) {
            return Err(Malformed);
        }
        let (value, trailer) = match rest.strip_prefix('\'') {
            Some(start) => quoted(start, &mut lines)?,
            // As in a shell, a blank ends the assignment.
            None if rest.starts_with(BLANKS) => (String::new(), rest),
            None => return Err(Malformed),
        };

        // Only a comment may follow the value. A shell would take a `#` without a blank before it
        // for a part of the value.
        let extra = trailer.trim_start_matches(BLANKS);
        let is_comment = trailer.starts_with(BLANKS) && extra.starts_with('#');
        if !extra.is_empty() && !is_comment {
            return Err(Malformed);
        }

        if name == key {
            return Ok(Some(value));
        }
    }
    Ok(None)
}

/// Reads up to the closing quote. Returns the value, and the rest of its last line.
fn quoted<'a>(mut line: &'a str, lines: &mut Lines<'a>) -> Result<(String, &'a str), Malformed> {
    let mut value = String::new();
    loop {
        if let Some((end, trailer)) = line.split_once('\'') {
            return Ok((value + end, trailer));
        }
        value.push_str(line);
        value.push('\n');
        line = lines.next().ok_or(Malformed)?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_quoted_and_literal() {
        let text = "# A='0'\n\n  A='$1 #\nB=' # comment\nC=''";
        assert_eq!(
            ["A", "B", "C"].map(|key| lookup(text, key).unwrap()),
            [Some("$1 #\nB=".to_owned()), None, Some(String::new())]
        );
        for text in ["A=1", "A='1", "A='1'2", "A='1'#2", "B\nA='1'"] {
            assert_eq!(lookup(text, "A"), Err(Malformed), "{text}");
        }
    }

    #[test]
    fn a_blank_after_the_equals_sign_ends_an_empty_value() {
        for text in ["A= ", "A=\t# none", "B= \nA=''", "B= # it's empty\nA=''"] {
            assert_eq!(lookup(text, "A").unwrap().as_deref(), Some(""), "{text}");
        }
        for text in ["A=", "A=#", "A= '1'", "A= 1", "B=\r\nA='1'"] {
            assert_eq!(lookup(text, "A"), Err(Malformed), "{text}");
        }
    }

    #[test]
    fn a_name_is_not_empty_and_touches_the_equals_sign() {
        for text in ["A ='1'", "B\t='1'\nA='1'", "='1'\nA='1'"] {
            assert_eq!(lookup(text, "A"), Err(Malformed), "{text}");
        }
    }

    #[test]
    fn a_carriage_return_before_a_newline_is_no_part_of_a_value() {
        let value = lookup("B='0'\r\nA='1\r\n2'\r\n", "A").unwrap();
        assert_eq!(value.as_deref(), Some("1\n2"));
    }
}
