//! Syntax that Go's parser accepts and ours refuses: `[cat, -]`, `"it\'s"`, and `"a"# comment`.
//!
//! Only a parser knows whether such text is syntax or part of a string, so it is rewritten where
//! the parser has failed.

use serde_saphyr::granit_parser::{ErrorKind, ScanError};

/// The text without this error, if Go accepts the place. Lines keep their numbers.
pub(super) fn rewritten(text: &str, error: &ScanError) -> Option<String> {
    let (offset, _) = text.char_indices().nth(error.marker().index())?;
    let (before, rest) = text.split_at(offset);
    match error.kind() {
        ErrorKind::CommentNotSeparated if rest.starts_with('#') => Some(format!("{before} {rest}")),
        ErrorKind::PlainScalarStartsWithDashFlowIndicator => {
            Some(format!("{before}'-'{}", rest.strip_prefix('-')?))
        }
        ErrorKind::UnknownQuotedScalarEscape => {
            let backslash = escaped_apostrophe(rest.strip_prefix('"')?)? + 1;
            Some([before, &rest[..backslash], &rest[backslash + 1..]].concat())
        }
        _ => None,
    }
}

/// The offset of the first `\'` before the closing quote.
fn escaped_apostrophe(quoted: &str) -> Option<usize> {
    let mut bytes = quoted.bytes().enumerate();
    loop {
        match bytes.next()? {
            (_, b'"') => return None,
            (offset, b'\\') if bytes.next()?.1 == b'\'' => return Some(offset),
            _ => {}
        }
    }
}
