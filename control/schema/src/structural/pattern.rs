//! Regular expressions in Go's syntax, which differs from that of the `regex` crate in details:
//! `\d`, `\w` and `\s` are ASCII, `{` and `[` may be literals, and classes have no set operations.

use std::collections::HashMap;
use std::str::Chars;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};

use regex::{Regex, RegexBuilder};

use crate::limits;

/// Why a pattern does not compile. As in Go's `regexp/syntax`, it has a code and the part at fault.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PatternError {
    #[error("error parsing regexp: {code}: `{part}`")]
    Syntax { code: &'static str, part: String },
    #[error("error parsing regexp: expression too large")]
    TooLarge,
}

fn syntax(code: &'static str, part: impl Into<String>) -> PatternError {
    PatternError::Syntax {
        code,
        part: part.into(),
    }
}

type Cache = HashMap<Box<str>, Arc<Regex>>;

/// Definitions repeat their patterns hundreds of times, so compiled ones are shared.
static COMPILED: LazyLock<Mutex<Cache>> = LazyLock::new(Mutex::default);

/// Compiles a pattern, or returns a compiled one.
pub(crate) fn compile(pattern: &str) -> Result<Arc<Regex>, PatternError> {
    if let Some(regex) = compiled().get(pattern) {
        return Ok(regex.clone());
    }

    // Compile without the lock. A race only compiles the pattern twice.
    let translated = translate(pattern)?;
    let regex = RegexBuilder::new(&translated)
        .size_limit(limits::PATTERN_COMPILED_SIZE_MAX)
        .dfa_size_limit(limits::PATTERN_CACHE_SIZE_MAX)
        .build()
        .map_err(|error| match error {
            regex::Error::CompiledTooBig(_) => PatternError::TooLarge,
            _ => syntax("invalid syntax", pattern),
        })?;
    let regex = Arc::new(regex);

    let mut compiled = compiled();
    if compiled.len() >= limits::PATTERNS_COMPILED_MAX {
        compiled.clear();
    }
    compiled.insert(pattern.into(), regex.clone());
    Ok(regex)
}

fn compiled() -> MutexGuard<'static, Cache> {
    COMPILED.lock().unwrap_or_else(PoisonError::into_inner)
}

fn translate(pattern: &str) -> Result<String, PatternError> {
    let mut translation = Translation {
        pattern,
        rest: pattern.chars(),
        out: String::new(),
        depth: 0,
        last: Last::Nothing,
    };
    while let Some(next) = translation.rest.next() {
        translation.item(next)?;
    }

    match translation.depth {
        0 => Ok(translation.out),
        _ => Err(syntax("missing closing )", pattern)),
    }
}

struct Translation<'p> {
    pattern: &'p str,
    rest: Chars<'p>,
    out: String,
    /// Open groups.
    depth: usize,
    last: Last,
}

/// What a repetition operator would follow.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Last {
    Nothing,
    Expression,
    /// Another operator, such as `*`.
    Repetition(String),
}

impl Translation<'_> {
    fn item(&mut self, next: char) -> Result<(), PatternError> {
        let before = std::mem::replace(&mut self.last, Last::Expression);
        match next {
            '\\' => self.escape(),
            '[' => self.class(),
            '(' => self.group(),
            ')' => {
                let depth = self.depth.checked_sub(1);
                self.depth = depth.ok_or_else(|| syntax("unexpected )", self.pattern))?;
                self.out.push(')');
                Ok(())
            }
            '|' => {
                self.last = Last::Nothing;
                self.out.push('|');
                Ok(())
            }
            '*' | '+' | '?' => self.repetition(before, next.to_string()),
            '{' => match repetition_length(self.rest.as_str()) {
                Some(length) => {
                    let text = format!("{{{}", &self.rest.as_str()[..length]);
                    self.rest = self.rest.as_str()[length..].chars();
                    if !is_valid_repetition(&text) {
                        return Err(syntax("invalid repeat count", text));
                    }
                    self.repetition(before, text)
                }
                None => {
                    self.literal('{');
                    Ok(())
                }
            },
            other => {
                self.out.push(other);
                Ok(())
            }
        }
    }

    fn repetition(&mut self, before: Last, operator: String) -> Result<(), PatternError> {
        match before {
            Last::Nothing => {
                return Err(syntax("missing argument to repetition operator", operator));
            }
            Last::Repetition(first) => {
                return Err(syntax(
                    "invalid nested repetition operator",
                    format!("{first}{operator}"),
                ));
            }
            Last::Expression => {}
        }

        self.out.push_str(&operator);
        // A `?` here means non-greedy; it is not a nested repetition.
        if self.take('?') {
            self.out.push('?');
        }
        self.last = Last::Repetition(operator);
        Ok(())
    }

    /// Translates what follows a `(`. Go has no look-around, and fewer flags.
    fn group(&mut self) -> Result<(), PatternError> {
        self.depth += 1;
        self.last = Last::Nothing;
        self.out.push('(');
        if !self.take('?') {
            return Ok(());
        }

        let rest = self.rest.as_str();
        let flags = rest.trim_start_matches(['i', 'm', 's', 'U', '-']);
        if let Some(named) = rest.strip_prefix("P<").or_else(|| rest.strip_prefix('<')) {
            let is_word = |name: &str| name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_');
            let Some((name, after)) = named
                .split_once('>')
                .filter(|(name, _)| !name.is_empty() && is_word(name))
            else {
                return Err(syntax("invalid named capture", format!("(?{rest}")));
            };
            self.out.push_str(&format!("?P<{name}>"));
            self.rest = after.chars();
            return Ok(());
        }

        if !flags.starts_with([':', ')']) {
            let length = rest.len() - flags.len() + flags.chars().next().map_or(0, char::len_utf8);
            return Err(syntax(
                "invalid or unsupported Perl syntax",
                format!("(?{}", &rest[..length]),
            ));
        }

        self.out.push('?');
        self.out.push_str(&rest[..rest.len() - flags.len()]);
        self.rest = flags.chars();
        if self.take(':') {
            self.out.push(':');
        }
        Ok(())
    }

    /// Translates what follows a `\` outside of a class.
    fn escape(&mut self) -> Result<(), PatternError> {
        let rest = self.rest.as_str();
        match rest.chars().next() {
            Some('Q') => {
                let (quoted, rest) = rest[1..].split_once("\\E").unwrap_or((&rest[1..], ""));
                self.rest = rest.chars();
                quoted.chars().for_each(|c| self.literal(c));
                return Ok(());
            }
            // Go's word boundary is ASCII.
            Some('b') => self.out.push_str(r"(?-u:\b)"),
            Some(anchor @ ('A' | 'B' | 'z')) => self.out.extend(['\\', anchor]),
            _ => {
                if !self.escaped_class()? {
                    let c = self.escaped_char()?;
                    self.literal(c);
                }
                return Ok(());
            }
        }
        self.rest.next();
        Ok(())
    }

    /// `\d`, `\pL` and the like, as a class of its own, which may be nested.
    fn escaped_class(&mut self) -> Result<bool, PatternError> {
        let class = match self.rest.as_str().chars().next() {
            Some('d') => "[0-9]",
            Some('D') => "[^0-9]",
            Some('s') => r"[\t\n\f\r ]",
            Some('S') => r"[^\t\n\f\r ]",
            Some('w') => "[0-9A-Za-z_]",
            Some('W') => "[^0-9A-Za-z_]",
            Some('p' | 'P') => {
                let rest = self.rest.as_str();
                let length = if rest[1..].starts_with('{') {
                    rest.find('}').map(|at| at + 1)
                } else {
                    rest[1..].chars().next().map(|c| 1 + c.len_utf8())
                };
                let length = length
                    .ok_or_else(|| syntax("invalid character class range", format!("\\{rest}")))?;
                self.out.push('\\');
                self.out.push_str(&rest[..length]);
                self.rest = rest[length..].chars();
                return Ok(true);
            }
            _ => return Ok(false),
        };
        self.rest.next();
        self.out.push_str(class);
        Ok(true)
    }

    /// The character after `\`.
    fn escaped_char(&mut self) -> Result<char, PatternError> {
        let rest = self.rest.as_str();
        let Some(c) = self.rest.next() else {
            return Err(syntax("trailing backslash at end of expression", ""));
        };

        let invalid = || syntax("invalid escape sequence", format!("\\{c}"));
        Ok(match c {
            'a' => '\x07',
            'f' => '\x0c',
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            'v' => '\x0b',
            '0'..='7' => {
                let digits = rest
                    .bytes()
                    .take(3)
                    .take_while(|b| (b'0'..=b'7').contains(b))
                    .count();
                // A lone `\1` to `\7` would be a backreference, which Go does not support.
                if c != '0' && digits == 1 {
                    return Err(invalid());
                }
                self.rest = rest[digits..].chars();
                u32::from_str_radix(&rest[..digits], 8)
                    .ok()
                    .and_then(char::from_u32)
                    .ok_or_else(invalid)?
            }
            'x' => {
                let rest = &rest[1..];
                let (digits, length) = match rest.strip_prefix('{') {
                    Some(braced) => braced
                        .split_once('}')
                        .map(|(digits, _)| (digits, digits.len() + 2)),
                    None => rest.get(..2).map(|digits| (digits, 2)),
                }
                .ok_or_else(invalid)?;
                self.rest = rest[length..].chars();
                u32::from_str_radix(digits, 16)
                    .ok()
                    .and_then(char::from_u32)
                    .ok_or_else(invalid)?
            }
            c if c.is_ascii() && !c.is_ascii_alphanumeric() => c,
            _ => return Err(invalid()),
        })
    }

    /// Translates what follows a `[`.
    fn class(&mut self) -> Result<(), PatternError> {
        let start = self.rest.as_str();
        let unclosed = || syntax("missing closing ]", format!("[{start}"));
        self.out.push('[');
        if self.take('^') {
            self.out.push('^');
        }

        let mut is_first = true;
        loop {
            let rest = self.rest.as_str();
            // A `]` in first position is a literal.
            if !is_first && self.take(']') {
                self.out.push(']');
                return Ok(());
            }
            is_first = false;

            if rest.starts_with("[:")
                && let Some(end) = rest.find(":]")
            {
                self.out.push_str(&rest[..end + 2]);
                self.rest = rest[end + 2..].chars();
                continue;
            }
            if let Some(escaped) = rest.strip_prefix('\\') {
                self.rest = escaped.chars();
                if self.escaped_class()? {
                    continue;
                }
                self.rest = rest.chars();
            }

            let low = self.class_char().ok_or_else(unclosed)??;
            self.literal(low);
            let rest = self.rest.as_str();
            if rest.starts_with('-') && !rest.starts_with("-]") && rest.len() > 1 {
                self.rest.next();
                let high = self.class_char().ok_or_else(unclosed)??;
                if high < low {
                    return Err(syntax(
                        "invalid character class range",
                        format!("{low}-{high}"),
                    ));
                }
                self.out.push('-');
                self.literal(high);
            }
        }
    }

    fn class_char(&mut self) -> Option<Result<char, PatternError>> {
        match self.rest.next()? {
            '\\' => Some(self.escaped_char()),
            c => Some(Ok(c)),
        }
    }

    fn take(&mut self, expected: char) -> bool {
        let Some(rest) = self.rest.as_str().strip_prefix(expected) else {
            return false;
        };
        self.rest = rest.chars();
        true
    }

    fn literal(&mut self, c: char) {
        if c.is_ascii_alphanumeric() || !c.is_ascii() {
            self.out.push(c);
        } else {
            self.out.push_str(&format!("\\x{:02x}", u32::from(c)));
        }
    }
}

/// The length of `3}`, `3,}` or `3,5}` at the start of `text`. Go treats any other `{` as a
/// literal.
fn repetition_length(text: &str) -> Option<usize> {
    let end = text.find(|c: char| !c.is_ascii_digit() && c != ',')?;
    let counts = text.get(..=end)?.strip_suffix('}')?;
    let (min, max) = counts.split_once(',').unwrap_or((counts, ""));
    let is_number = |text: &str| text.bytes().all(|b| b.is_ascii_digit());
    (!min.is_empty() && is_number(min) && is_number(max)).then_some(counts.len() + 1)
}

/// Go's limit is 1,000 repetitions.
fn is_valid_repetition(text: &str) -> bool {
    let counts: Vec<Option<u32>> = text
        .trim_matches(['{', '}'])
        .split_terminator(',')
        .map(|count| count.parse().ok())
        .collect();
    match counts.as_slice() {
        [Some(min)] => *min <= 1000,
        [Some(min), Some(max)] => min <= max && *max <= 1000,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_mean_what_they_mean_in_go() {
        for (pattern, matching, other) in [
            (r"^\d+$", "12", "१२"),
            (r"^[\w-.]+$", "a-b.c", "a/b"),
            (r"^[[]a{,2}$", "[a{,2}", "[aa"),
            (r"^[a&&b]+$", "a&b", "c"),
            (r"^a{2}$", "aa", "a"),
            (r"^\Qa.b\E$", "a.b", "axb"),
            (r"^[^\s]\x41\/$", "xA/", " A/"),
            (r"^[]a]+$", "]a", "b"),
            (r"^(?i:ab)(?P<n>c)$", "ABc", "ABC"),
            (r"^[[:alpha:]\D]$", "x", "1"),
            (r"^\p{Lu}\pL$", "ÄB", "äb"),
            ("^[a-z]([-a-z0-9]*[a-z0-9])?$", "a-b", "a-"),
        ] {
            let regex = compile(pattern).unwrap_or_else(|error| panic!("{pattern}: {error}"));
            assert!(
                regex.is_match(matching),
                "{pattern} should match {matching}"
            );
            assert!(!regex.is_match(other), "{pattern} should not match {other}");
        }
    }

    #[test]
    fn errors_are_those_of_go() {
        for (pattern, error) in [
            ("(?=a)", "invalid or unsupported Perl syntax: `(?=`"),
            ("(?!a)", "invalid or unsupported Perl syntax: `(?!`"),
            ("(?<=a)b", "invalid named capture: `(?<=a)b`"),
            ("a**", "invalid nested repetition operator: `**`"),
            ("*a", "missing argument to repetition operator: `*`"),
            ("[a", "missing closing ]: `[a`"),
            ("(a", "missing closing ): `(a`"),
            ("a)", "unexpected ): `a)`"),
            (r"\y", r"invalid escape sequence: `\y`"),
            ("a{1001}", "invalid repeat count: `{1001}`"),
            ("a{1,9999999999}", "invalid repeat count: `{1,9999999999}`"),
            ("[b-a]", "invalid character class range: `b-a`"),
            ("a\\", "trailing backslash at end of expression: ``"),
        ] {
            assert_eq!(
                compile(pattern).unwrap_err().to_string(),
                format!("error parsing regexp: {error}")
            );
        }
    }
}
