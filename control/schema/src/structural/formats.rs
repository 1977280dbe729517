//! The `format` of strings, as far as Kubernetes checks it. Unknown formats are ignored.
//!
//! Hyphens in names do not count: `date-time` is `datetime`.

use std::net::{Ipv4Addr, Ipv6Addr};

use kontiki_encodings::duration;

use super::pattern;

/// Whether `text` has the format; `None` if Kubernetes does not know the format.
pub(crate) fn matches(format: &str, text: &str) -> Option<bool> {
    let name = format.replace('-', "");
    Some(match name.as_str() {
        "password" => true,
        "bsonobjectid" => text.len() == 24 && is_hex(text),
        "uri" => is_uri(text),
        "email" => is_email(text),
        "hostname" => is_hostname(text),
        "ipv4" => parse_ipv4(text).is_some(),
        "ipv6" => text.contains(':') && text.parse::<Ipv6Addr>().is_ok(),
        "cidr" => is_cidr(text),
        "mac" => is_mac(text),
        "isbn" => is_isbn10(text) || is_isbn13(text),
        "isbn10" => is_isbn10(text),
        "isbn13" => is_isbn13(text),
        "creditcard" => is_credit_card(text),
        "date" => is_date(text),
        "datetime" => is_date_time(text),
        "duration" => is_duration(text),
        "k8sshortname" => text.len() <= 63 && is_match(&format!("^{NAME}$"), text),
        "k8slongname" => text.len() <= 253 && is_match(&format!("^{NAME}(\\.{NAME})*$"), text),
        other => is_match(simple_pattern(other)?, text),
    })
}

/// Whether Kubernetes knows the format of a string.
pub(super) fn is_known(format: &str) -> bool {
    matches(format, "").is_some()
}

const NAME: &str = "[a-z0-9]([-a-z0-9]*[a-z0-9])?";

/// Formats that are no more than a pattern.
fn simple_pattern(name: &str) -> Option<&'static str> {
    Some(match name {
        "uuid" => "(?i)^[0-9a-f]{8}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{12}$",
        "uuid3" => "(?i)^[0-9a-f]{8}-?[0-9a-f]{4}-?3[0-9a-f]{3}-?[0-9a-f]{4}-?[0-9a-f]{12}$",
        "uuid4" => "(?i)^[0-9a-f]{8}-?[0-9a-f]{4}-?4[0-9a-f]{3}-?[89ab][0-9a-f]{3}-?[0-9a-f]{12}$",
        "uuid5" => "(?i)^[0-9a-f]{8}-?[0-9a-f]{4}-?5[0-9a-f]{3}-?[89ab][0-9a-f]{3}-?[0-9a-f]{12}$",
        "ssn" => "^[0-9]{3}[- ][0-9]{2}[- ][0-9]{4}$",
        "hexcolor" => "^#?([0-9a-fA-F]{3}|[0-9a-fA-F]{6})$",
        "rgbcolor" => {
            r"^rgb\((\s*(0|[1-9]\d?|1\d\d?|2[0-4]\d|25[0-5])\s*,){2}\s*(0|[1-9]\d?|1\d\d?|2[0-4]\d|25[0-5])\s*\)$"
        }
        "byte" => "^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=|[A-Za-z0-9+/]{4})$",
        _ => return None,
    })
}

/// Matches one of the patterns above, which are valid.
fn is_match(pattern: &str, text: &str) -> bool {
    pattern::compile(pattern).is_ok_and(|regex| regex.is_match(text))
}

fn is_hex(text: &str) -> bool {
    text.bytes().all(|b| b.is_ascii_hexdigit())
}

/// What `url.ParseRequestURI` accepts: an absolute URI or path.
pub(crate) fn is_uri(text: &str) -> bool {
    if text.is_empty() || text.bytes().any(|b| b.is_ascii_control()) {
        return false;
    }

    let (path, _) = text.split_once('?').unwrap_or((text, ""));
    let has_bad_escape = path.match_indices('%').any(|(at, _)| {
        !path
            .get(at + 1..at + 3)
            .is_some_and(|digits| digits.len() == 2 && is_hex(digits))
    });
    if text.starts_with('/') {
        return !has_bad_escape;
    }

    let Some((scheme, rest)) = text.split_once(':') else {
        return false;
    };
    let is_scheme = scheme.starts_with(|c: char| c.is_ascii_alphabetic())
        && scheme
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"+-.".contains(&b));
    // An opaque URI, such as `mailto:a@b.c`.
    let Some(rest) = rest.strip_prefix("//") else {
        return is_scheme && !rest.is_empty();
    };
    let authority = rest.split(['/', '?']).next().unwrap_or_default();
    is_scheme && !has_bad_escape && is_authority(authority)
}

fn is_authority(authority: &str) -> bool {
    let host_and_port = authority
        .rsplit_once('@')
        .map_or(authority, |(_, host)| host);
    let (host, port) = match host_and_port.strip_prefix('[') {
        Some(bracketed) => match bracketed.split_once(']') {
            Some((host, port))
                if host
                    .split('%')
                    .next()
                    .is_some_and(|ip| ip.parse::<Ipv6Addr>().is_ok()) =>
            {
                ("", port)
            }
            _ => return false,
        },
        None => match host_and_port.rfind(':') {
            Some(at) => host_and_port.split_at(at),
            None => (host_and_port, ""),
        },
    };

    let is_port = port.is_empty()
        || port
            .strip_prefix(':')
            .is_some_and(|port| port.bytes().all(|b| b.is_ascii_digit()));
    is_port && !host.contains([' ', '<', '>', '"', '\\', '^', '`', '{', '|', '}', ':'])
}

/// The common part of `mail.ParseAddress`: `a@b.c` or `Name <a@b.c>`.
fn is_email(text: &str) -> bool {
    let text = text.trim_matches([' ', '\t']);
    let address = match text
        .strip_suffix('>')
        .and_then(|text| text.rsplit_once('<'))
    {
        Some((_, address)) => address,
        None => text,
    };
    let Some((local, domain)) = address.rsplit_once('@') else {
        return false;
    };

    let is_atom = |atom: &str| {
        let is_atom_char = |c: char| {
            !c.is_ascii() || c.is_ascii_alphanumeric() || "!#$%&'*+-/=?^_`{|}~".contains(c)
        };
        !atom.is_empty() && atom.chars().all(is_atom_char)
    };
    let is_quoted = local.len() > 2 && local.starts_with('"') && local.ends_with('"');
    let is_literal = domain.starts_with('[') && domain.ends_with(']');
    (is_quoted || local.split('.').all(is_atom)) && (is_literal || domain.split('.').all(is_atom))
}

/// A single label, or labels that end in letters only.
fn is_hostname(text: &str) -> bool {
    // Letters and symbols of any script.
    let is_word = |c: char| c.is_alphanumeric() || "$+<=>^`|~".contains(c) || !c.is_ascii();
    let is_label = |label: &str| {
        label.len() <= 63
            && label.starts_with(is_word)
            && label.ends_with(is_word)
            && label.chars().all(|c| is_word(c) || c == '-')
    };

    match text.rsplit_once('.') {
        None => is_label(text) && text.matches('-').count() <= 1,
        Some((labels, last)) => {
            let is_letter = |c: char| c.is_alphabetic();
            text.len() <= 255
                && labels.split('.').all(is_label)
                && last.chars().count() >= 2
                && last.len() <= 63
                && last.chars().all(is_letter)
        }
    }
}

/// Parses an address. Like Go's older parser, it accepts leading zeros.
pub(crate) fn parse_ipv4(text: &str) -> Option<Ipv4Addr> {
    let mut octets = [0; 4];
    let mut parts = text.split('.');
    for octet in &mut octets {
        let part = parts.next()?;
        if !part.bytes().all(|b| b.is_ascii_digit()) {
            return None;
        }
        *octet = part.parse().ok()?;
    }
    parts.next().is_none().then(|| Ipv4Addr::from(octets))
}

fn is_cidr(text: &str) -> bool {
    let Some((address, length)) = text.split_once('/') else {
        return false;
    };
    let length_max = match (parse_ipv4(address), address.parse::<Ipv6Addr>()) {
        (Some(_), _) => 32,
        (None, Ok(_)) => 128,
        (None, Err(_)) => return false,
    };
    length.bytes().all(|b| b.is_ascii_digit())
        && length
            .parse::<u8>()
            .is_ok_and(|length| length <= length_max)
}

/// 6, 8 or 20 bytes: `00:00:5e:00:53:01`, `00-00-5e-00-53-01` or `0000.5e00.5301`.
fn is_mac(text: &str) -> bool {
    let Some(separator) = text.chars().find(|c| ":-.".contains(*c)) else {
        return false;
    };
    let digits = if separator == '.' { 4 } else { 2 };
    let groups: Vec<&str> = text.split(separator).collect();
    let size = groups.len() * digits / 2;
    matches!(size, 6 | 8 | 20)
        && groups
            .iter()
            .all(|group| group.len() == digits && is_hex(group))
}

/// The digits of an ISBN without spaces and hyphens; `X` is 10.
fn isbn_digits(text: &str) -> Option<Vec<u32>> {
    let text: String = text
        .chars()
        .filter(|c| !c.is_ascii_whitespace() && *c != '-')
        .collect();
    let last = text.len().checked_sub(1)?;
    text.char_indices()
        .map(|(at, c)| {
            if c == 'X' && at == last && last == 9 {
                Some(10)
            } else {
                c.to_digit(10)
            }
        })
        .collect()
}

fn is_isbn10(text: &str) -> bool {
    isbn_digits(text).is_some_and(|digits| {
        let weighted = digits.iter().zip(1..).map(|(digit, weight)| digit * weight);
        digits.len() == 10 && weighted.sum::<u32>().is_multiple_of(11)
    })
}

fn is_isbn13(text: &str) -> bool {
    isbn_digits(text).is_some_and(|digits| {
        let sum: u32 = digits
            .iter()
            .zip([1, 3].into_iter().cycle())
            .map(|(digit, weight)| digit * weight)
            .sum();
        digits.len() == 13 && sum.is_multiple_of(10)
    })
}

fn is_credit_card(text: &str) -> bool {
    let issuers = concat!(
        "^(4[0-9]{12}([0-9]{3})?|5[1-5][0-9]{14}|6(011|5[0-9][0-9])[0-9]{12}|3[47][0-9]{13}|",
        "3(0[0-5]|[68][0-9])[0-9]{11}|(2131|1800|35[0-9]{3})[0-9]{11})$"
    );
    let digits: String = text.chars().filter(char::is_ascii_digit).collect();
    let luhn: u32 = digits
        .bytes()
        .rev()
        .map(|b| u32::from(b - b'0'))
        .enumerate()
        .map(|(at, digit)| {
            if at % 2 == 0 {
                digit
            } else {
                digit * 2 / 10 + digit * 2 % 10
            }
        })
        .sum();
    is_match(issuers, &digits) && luhn.is_multiple_of(10)
}

/// `2006-01-02`.
fn is_date(text: &str) -> bool {
    is_match("^[0-9]{4}-[0-9]{2}-[0-9]{2}$", text) && text.parse::<jiff::civil::Date>().is_ok()
}

/// RFC 3339, except that it does not check the zone's range.
fn is_date_time(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    let Some((date, time)) = text.split_once('t') else {
        return false;
    };
    let time = time.split('t').next().unwrap_or_default();
    let shape = "^([01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](.[0-9]+)?(z|[+-][0-9]{2}:[0-9]{2})$";
    is_date(date) && is_match(shape, time)
}

/// Go's `1h30m`, or a number with a word that starts like a unit: `22 ns`, `5 minutes`.
fn is_duration(text: &str) -> bool {
    let words = concat!(
        r"(?i)\d+\s*((ns|us|µs|ms|s|m|h|hr|d|w|wk)([^a-zµ]|$)|",
        "(nano|micro|milli|sec|min|hour|day|week))"
    );
    duration::parse_nanos(text).is_ok() || is_match(words, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_accept_what_kubernetes_accepts() {
        for (format, good, bad) in [
            (
                "date-time",
                "2014-12-15T19:30:20.000Z",
                "2014-12-15 19:30:20Z",
            ),
            (
                "datetime",
                "2014-12-15t19:30:20+01:00",
                "2014-12-15T24:30:20Z",
            ),
            ("date", "2024-02-29", "2023-02-29"),
            ("duration", "1h30m", "soon"),
            ("duration", "5 minutes", "5 parsecs"),
            ("uri", "https://example.com:8080/a?b=c", "example.com"),
            ("uri", "/abs/path", "http://a b.com/"),
            ("email", "Ann <ann@example.com>", "ann"),
            ("hostname", "a.example.com", "a_b.example.com"),
            ("ipv4", "10.0.0.1", "10.0.0.256"),
            ("ipv6", "2001:db8::1", "10.0.0.1"),
            ("cidr", "10.0.0.0/8", "10.0.0.0/33"),
            ("mac", "00:00:5e:00:53:01", "00:00:5e:00:53"),
            ("uuid", "550e8400-e29b-41d4-a716-446655440000", "550e8400"),
            ("byte", "aGk=", "a?"),
            ("isbn", "978-0321751041", "978-0321751042"),
            ("isbn10", "3 401 01319 X", "3 401 01319 1"),
            ("creditcard", "4220 8554 2622 2389", "4220855426213389"),
            ("hexcolor", "#FFFFFF", "#FFFF"),
            ("rgbcolor", "rgb(0,  31, 255)", "rgb(1,349,275)"),
            ("k8s-short-name", "web-1", "web.1"),
        ] {
            assert_eq!(matches(format, good), Some(true), "{format}: {good}");
            assert_eq!(matches(format, bad), Some(false), "{format}: {bad}");
        }
        assert_eq!(matches("int32", "x"), None);
    }

    #[test]
    fn a_long_number_is_no_isbn() {
        assert!(!is_isbn10(&"9".repeat(40_000)));
    }
}
