//! Parses the files of `fileKeyRef`: lines of `NAME='value'`, and comments.

/// The error does not quote the file, which may hold secrets.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("couldn't parse env file: expected lines of NAME='value'")]
pub(crate) struct Malformed;

/// The first value of `key`. Values are literal, and may span lines.
pub(crate) fn lookup<'a>(text: &'a str, key: &str) -> Result<Option<&'a str>, Malformed> {
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        if !rest.starts_with('#') {
            let (name, quoted) = rest
                .split_once("='")
                .filter(|(name, _)| !name.contains(['\n', '=']))
                .ok_or(Malformed)?;
            let (value, after) = quoted.split_once('\'').ok_or(Malformed)?;
            // Only a comment may follow the closing quote. A shell would take a `#` without a blank
            // before it for a part of the value.
            let trailer = after.split('\n').next().unwrap_or_default();
            let is_comment = trailer.starts_with([' ', '\t']) && trailer.trim().starts_with('#');
            if !trailer.trim().is_empty() && !is_comment {
                return Err(Malformed);
            }

            if name == key {
                return Ok(Some(value));
            }
            rest = after;
        }

        rest = rest
            .split_once('\n')
            .map_or("", |(_, next)| next.trim_start());
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_quoted_and_literal() {
        let text = "# A='0'\n\n  A='$1 #\nB=' # comment\nC=''";
        assert_eq!(
            ["A", "B", "C"].map(|key| lookup(text, key).unwrap()),
            [Some("$1 #\nB="), None, Some("")]
        );
        for text in ["A=1", "A='1", "A='1'2", "A='1'#2", "B\nA='1'"] {
            assert_eq!(lookup(text, "A"), Err(Malformed), "{text}");
        }
    }
}
