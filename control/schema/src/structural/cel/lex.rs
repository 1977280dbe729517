//! Splits an expression into tokens.

use super::issues::Issue;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Token {
    Int(i64),
    /// The magnitude of `i64::MIN`, which is only valid after a minus.
    IntMin,
    Uint(u64),
    Double(f64),
    String(String),
    Bytes(Vec<u8>),
    Name(String),
    Symbol(&'static str),
    End,
}

/// A token as it stands in the expression.
pub(super) struct Lexeme {
    pub(super) token: Token,
    /// Its place, in characters.
    pub(super) at: usize,
    pub(super) text: String,
}

/// Longest first.
const SYMBOLS: [&str; 24] = [
    "==", "!=", "<=", ">=", "&&", "||", "<", ">", "+", "-", "*", "/", "%", "!", "?", ":", ".", ",",
    "(", ")", "[", "]", "{", "}",
];

/// The last token is always [`Token::End`].
pub(super) fn tokens(text: &str) -> Result<Vec<Lexeme>, Issue> {
    let mut lexer = Lexer { rest: text, at: 0 };
    let mut tokens = Vec::new();
    loop {
        lexer.skip_space();
        let at = lexer.at;
        let before = lexer.rest;
        let token = lexer.token()?;
        let is_end = token == Token::End;
        let shown = &before[..before.len() - lexer.rest.len()];
        tokens.push(Lexeme {
            token,
            at,
            text: shown.to_owned(),
        });
        if is_end {
            return Ok(tokens);
        }
    }
}

struct Lexer<'t> {
    rest: &'t str,
    at: usize,
}

impl<'t> Lexer<'t> {
    fn skip(&mut self, bytes: usize) -> &'t str {
        let (skipped, rest) = self.rest.split_at(bytes);
        self.at += skipped.chars().count();
        self.rest = rest;
        skipped
    }

    fn skip_space(&mut self) {
        loop {
            self.skip(self.rest.len() - self.rest.trim_start().len());
            if !self.rest.starts_with("//") {
                return;
            }
            self.skip(self.rest.find('\n').unwrap_or(self.rest.len()));
        }
    }

    fn unrecognized(&self, text: &str) -> Issue {
        Issue::new(
            self.at,
            format!("Syntax error: token recognition error at: '{text}'"),
        )
    }

    fn token(&mut self) -> Result<Token, Issue> {
        let Some(first) = self.rest.chars().next() else {
            return Ok(Token::End);
        };
        let second = self.rest[first.len_utf8()..].chars().next();
        let is_fraction = first == '.' && second.is_some_and(|c| c.is_ascii_digit());
        if first.is_ascii_digit() || is_fraction {
            return self.number();
        }

        // `r` marks a raw string, and `b` bytes.
        let prefix = self
            .rest
            .bytes()
            .take(2)
            .take_while(|b| b"rRbB".contains(b))
            .count();
        if self.rest[prefix..].starts_with(['"', '\'']) {
            return self.text(prefix);
        }

        if first == '`' {
            let end = self.rest[1..]
                .find('`')
                .ok_or_else(|| self.unrecognized(self.rest))?;
            return Ok(Token::Name(self.skip(end + 2).trim_matches('`').to_owned()));
        }
        if first.is_ascii_alphabetic() || first == '_' {
            let end = self
                .rest
                .find(|c: char| !c.is_ascii_alphanumeric() && c != '_')
                .unwrap_or(self.rest.len());
            return Ok(Token::Name(self.skip(end).to_owned()));
        }

        match SYMBOLS
            .iter()
            .find(|symbol| self.rest.starts_with(**symbol))
        {
            Some(symbol) => {
                self.skip(symbol.len());
                Ok(Token::Symbol(symbol))
            }
            None => Err(self.unrecognized(&first.to_string())),
        }
    }

    fn number(&mut self) -> Result<Token, Issue> {
        let text = self.rest;
        let digits = |from: usize, is_digit: fn(char) -> bool| {
            from + text[from..]
                .find(|c| !is_digit(c))
                .unwrap_or(text.len() - from)
        };
        let (radix, start, end) = match text.strip_prefix("0x").or_else(|| text.strip_prefix("0X"))
        {
            Some(_) => (16, 2, digits(2, |c| c.is_ascii_hexdigit())),
            None => (10, 0, digits(0, |c| c.is_ascii_digit())),
        };

        let mut float_end = end;
        if radix == 10 {
            // A dot without a digit after it is a selection, not a fraction.
            if text[end..].starts_with('.')
                && text[end + 1..].starts_with(|c: char| c.is_ascii_digit())
            {
                float_end = digits(end + 1, |c| c.is_ascii_digit());
            }
            if let Some(exponent) = text[float_end..].strip_prefix(['e', 'E']) {
                let sign = usize::from(exponent.starts_with(['+', '-']));
                let exponent_end = digits(float_end + 1 + sign, |c| c.is_ascii_digit());
                if exponent_end > float_end + 1 + sign {
                    float_end = exponent_end;
                }
            }
        }

        let at = self.at;
        if float_end > end {
            let number = self.skip(float_end).parse();
            return number
                .map(Token::Double)
                .map_err(|_| Issue::new(at, "invalid double literal".to_owned()));
        }

        let magnitude = u64::from_str_radix(&text[start..end], radix);
        self.skip(end);
        if self.rest.starts_with(['u', 'U']) {
            self.skip(1);
            return magnitude
                .map(Token::Uint)
                .map_err(|_| Issue::new(at, "invalid uint literal".to_owned()));
        }
        match magnitude {
            // Valid only after a minus, which is for the parser to decide.
            Ok(magnitude) if magnitude == i64::MIN.unsigned_abs() => Ok(Token::IntMin),
            Ok(magnitude) if i64::try_from(magnitude).is_ok() => Ok(Token::Int(magnitude as i64)),
            _ => Err(Issue::new(at, "invalid int literal".to_owned())),
        }
    }

    /// A string or bytes, `prefix` letters before the quote.
    fn text(&mut self, prefix: usize) -> Result<Token, Issue> {
        let letters = self.rest[..prefix].to_ascii_lowercase();
        let is_raw = letters.contains('r');
        let is_bytes = letters.contains('b');
        let quoted = &self.rest[prefix..];
        let one = &quoted[..1];
        let quote = if quoted.starts_with(&one.repeat(3)) {
            one.repeat(3)
        } else {
            one.to_owned()
        };

        let mut escaped = Vec::new();
        let mut rest = &quoted[quote.len()..];
        loop {
            if let Some(after) = rest.strip_prefix(quote.as_str()) {
                let length = self.rest.len() - after.len();
                let at = self.at;
                self.skip(length);
                return if is_bytes {
                    Ok(Token::Bytes(escaped))
                } else {
                    String::from_utf8(escaped)
                        .map(Token::String)
                        .map_err(|_| Issue::new(at, "invalid string literal".to_owned()))
                };
            }

            // Only a triple-quoted string may span lines.
            let Some(c) = rest
                .chars()
                .next()
                .filter(|c| quote.len() == 3 || !matches!(c, '\n' | '\r'))
            else {
                return Err(self.unrecognized(self.rest.lines().next().unwrap_or_default()));
            };
            rest = &rest[c.len_utf8()..];
            if c != '\\' || is_raw {
                escaped.extend(c.encode_utf8(&mut [0; 4]).bytes());
                continue;
            }

            let (bytes, length) = escape(rest, is_bytes).ok_or_else(|| {
                Issue::new(
                    self.at,
                    "Syntax error: invalid escape sequence in string".to_owned(),
                )
            })?;
            escaped.extend(bytes);
            rest = &rest[length..];
        }
    }
}

/// What an escape stands for, and its length after the backslash.
fn escape(text: &str, is_bytes: bool) -> Option<(Vec<u8>, usize)> {
    let first = text.chars().next()?;
    let simple = |c: char| Some((c.to_string().into_bytes(), first.len_utf8()));
    let (start, length, radix) = match first {
        'a' => return simple('\x07'),
        'b' => return simple('\x08'),
        'f' => return simple('\x0c'),
        'n' => return simple('\n'),
        'r' => return simple('\r'),
        't' => return simple('\t'),
        'v' => return simple('\x0b'),
        '\\' | '"' | '\'' | '`' | '?' => return simple(first),
        'x' | 'X' => (1, 2, 16),
        'u' if !is_bytes => (1, 4, 16),
        'U' if !is_bytes => (1, 8, 16),
        '0'..='3' => (0, 3, 8),
        _ => return None,
    };

    let code = u32::from_str_radix(text.get(start..start + length)?, radix).ok()?;
    // `\xff` is one byte in bytes, but the character U+00FF in a string.
    let bytes = if is_bytes {
        vec![u8::try_from(code).ok()?]
    } else {
        char::from_u32(code)?.to_string().into_bytes()
    };
    Some((bytes, start + length))
}
