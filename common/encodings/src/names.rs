//! Validation of names, keys and label values. Each function implements the upstream rule it is
//! named after.
//!
//! The result is upstream's error message or `None`; users search for these messages, so they must
//! match exactly.

/// An RFC 1123 subdomain of at most 253 characters: most object names.
pub fn dns1123_subdomain(name: &str) -> Option<String> {
    if name.len() > 253 {
        return Some(too_long(253));
    }

    let message = "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', \
                   and must start and end with an alphanumeric character";
    let pattern = r"[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*";
    (!is_dns_subdomain(name)).then(|| explain(message, pattern, &["example.com"]))
}

/// Checks the name of a driver, which is like a [`dns1123_subdomain`] but may have capital letters.
pub fn mixed_case_subdomain(name: &str) -> Option<String> {
    if name.len() > 253 {
        return Some(too_long(253));
    }

    let message = "an RFC 1123 subdomain must consist of alphanumeric characters, '-' or '.', \
                   and must start and end with an alphanumeric character";
    let pattern = r"[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*";
    (!is_dns_subdomain(&name.to_ascii_lowercase()))
        .then(|| explain(message, pattern, &["Example.com"]))
}

/// An identifier of the language C: names of a device's attributes.
pub fn c_identifier(name: &str) -> Option<String> {
    let message = "a valid C identifier must start with alphabetic character or '_', followed by a string of \
                   alphanumeric characters or '_'";
    let is_valid = name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_');
    (!is_valid).then(|| {
        explain(
            message,
            "[A-Za-z_][A-Za-z0-9_]*",
            &["my_name", "MY_NAME", "MyName"],
        )
    })
}

/// Checks a pod's search domain. It is like a [`dns1123_subdomain`], but its parts may start with
/// `_`, and have it inside.
pub fn search_domain(name: &str) -> Option<String> {
    if name.len() > 253 {
        return Some(too_long(253));
    }

    let message = "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '_', '-' or '.', \
                   and must start and end with an alphanumeric character";
    let pattern = r"_?[a-z0-9]([-_a-z0-9]*[a-z0-9])?(\._?[a-z0-9]([-_a-z0-9]*[a-z0-9])?)*";
    let is_valid = |part: &str| {
        let part = part.strip_prefix('_').unwrap_or(part);
        !part.ends_with('_') && !part.starts_with('_') && is_dns_label(&part.replace('_', "-"))
    };
    (!name.split('.').all(is_valid)).then(|| explain(message, pattern, &["example.com"]))
}

/// An RFC 1123 label of at most 63 characters: names of namespaces, containers and volumes.
pub fn dns1123_label(name: &str) -> Option<String> {
    if name.len() > 63 {
        return Some(too_long(63));
    }
    if is_dns_subdomain(name) {
        return name
            .contains('.')
            .then(|| "must not contain dots".to_owned());
    }

    let message = "a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', \
                   and must start and end with an alphanumeric character";
    Some(explain(
        message,
        "[a-z0-9]([-a-z0-9]*[a-z0-9])?",
        &["my-name", "123-abc"],
    ))
}

/// An RFC 1035 label of at most 63 characters: names of Services.
pub fn dns1035_label(name: &str) -> Option<String> {
    if name.len() > 63 {
        return Some(too_long(63));
    }

    let message = "a DNS-1035 label must consist of lower case alphanumeric characters or '-', \
                   start with an alphabetic character, and end with an alphanumeric character";
    let is_valid = is_dns_label(name) && name.starts_with(|c: char| c.is_ascii_lowercase());
    (!is_valid).then(|| {
        explain(
            message,
            "[a-z]([-a-z0-9]*[a-z0-9])?",
            &["my-name", "abc-123"],
        )
    })
}

/// A wildcard such as `*.example.com`: hosts of an Ingress.
pub fn wildcard_dns1123_subdomain(name: &str) -> Option<String> {
    if name.len() > 253 {
        return Some(too_long(253));
    }

    let message = "a wildcard DNS-1123 subdomain must start with '*.', followed by a valid DNS subdomain, which must consist \
                   of lower case alphanumeric characters, '-' or '.' and end with an alphanumeric character";
    let pattern = r"\*\.[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*";
    let is_valid = name.strip_prefix("*.").is_some_and(is_dns_subdomain);
    (!is_valid).then(|| explain(message, pattern, &["*.example.com"]))
}

/// A name that is only required to fit into a URL: names of roles.
pub fn path_segment(name: &str) -> Option<String> {
    if matches!(name, "." | "..") {
        return Some(format!("may not be '{name}'"));
    }
    ['/', '%']
        .into_iter()
        .find(|c| name.contains(*c))
        .map(|c| format!("may not contain '{c}'"))
}

/// A label or annotation key: `[prefix/]name`. The first of [`qualified_name_errors`].
pub fn qualified_name(key: &str) -> Option<String> {
    qualified_name_errors(key).into_iter().next()
}

/// All rules of a label or annotation key that the text breaks.
pub fn qualified_name_errors(key: &str) -> Vec<String> {
    let (prefix_error, name) = match key.split_once('/') {
        None => (None, key),
        Some((_, rest)) if rest.contains('/') => return vec![not_qualified()],
        Some(("", name)) => (Some("must be non-empty".to_owned()), name),
        Some((prefix, name)) => (dns1123_subdomain(prefix), name),
    };

    let mut errors = Vec::from_iter(prefix_error.map(|message| format!("prefix part {message}")));
    if name.is_empty() {
        errors.push("name part must be non-empty".to_owned());
    } else if name.len() > 63 {
        errors.push(format!("name part {LABEL_TOO_LONG}"));
    }
    if !is_label_text(name) {
        errors.push(format!("name part {}", qualified_rule()));
    }
    errors
}

/// A label value: empty or up to 63 alphanumeric characters, with `-_.` in between.
pub fn label_value(value: &str) -> Option<String> {
    if value.len() > 63 {
        return Some(LABEL_TOO_LONG.to_owned());
    }

    let message = "a valid label must be an empty string or consist of alphanumeric characters, '-', '_' or '.', \
                   and must start and end with an alphanumeric character";
    let is_valid = value.is_empty() || is_label_text(value);
    (!is_valid).then(|| {
        explain(
            message,
            "(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?",
            &["MyValue", "my_value", "12345"],
        )
    })
}

/// A key of a ConfigMap or Secret, which is also a file name when mounted.
pub fn config_key(key: &str) -> Option<String> {
    let message = "a valid config key must consist of alphanumeric characters, '-', '_' or '.'";
    if key.len() > 253 {
        Some(too_long(253))
    } else if key.is_empty()
        || !key
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b))
    {
        Some(explain(
            message,
            "[-._a-zA-Z0-9]+",
            &["key.name", "KEY_NAME", "key-name"],
        ))
    } else if key == "." {
        Some("must not be '.'".to_owned())
    } else if key == ".." {
        Some("must not be '..'".to_owned())
    } else if key.starts_with("..") {
        Some("must not start with '..'".to_owned())
    } else {
        None
    }
}

/// The name of an environment variable: since 1.32, any printable ASCII character but `=`.
pub fn env_name(name: &str) -> Option<String> {
    let message = "a valid environment variable name must consist only of printable ASCII characters other than '='";
    let is_valid = !name.is_empty()
        && name
            .bytes()
            .all(|b| (b' '..=b'~').contains(&b) && b != b'=');
    (!is_valid).then(|| message.to_owned())
}

/// The name of a container port, an IANA service name. The first of [`port_name_errors`].
pub fn port_name(name: &str) -> Option<String> {
    port_name_errors(name).into_iter().next()
}

/// All rules of a port's name that the text breaks.
pub fn port_name_errors(name: &str) -> Vec<String> {
    let is_allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
    let rules = [
        (name.len() > 15, "must be no more than 15 characters"),
        (
            name.is_empty() || !name.bytes().all(is_allowed),
            "must contain only alpha-numeric characters (a-z, 0-9), and hyphens (-)",
        ),
        (
            !name.bytes().any(|b| b.is_ascii_lowercase()),
            "must contain at least one letter (a-z)",
        ),
        (name.contains("--"), "must not contain consecutive hyphens"),
        (
            name.starts_with('-') || name.ends_with('-'),
            "must not begin or end with a hyphen",
        ),
    ];
    rules
        .into_iter()
        .filter(|(is_broken, _)| *is_broken)
        .map(|(_, message)| message.to_owned())
        .collect()
}

fn is_dns_subdomain(text: &str) -> bool {
    text.split('.').all(is_dns_label)
}

fn is_dns_label(text: &str) -> bool {
    !text.is_empty()
        && text
            .bytes()
            .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
        && !text.starts_with('-')
        && !text.ends_with('-')
}

fn is_label_text(text: &str) -> bool {
    let ends = |c: char| c.is_ascii_alphanumeric();
    !text.is_empty()
        && text
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b))
        && text.starts_with(ends)
        && text.ends_with(ends)
}

/// Upstream counts bytes for labels, and characters for everything else.
const LABEL_TOO_LONG: &str = "must be no more than 63 bytes";

fn too_long(max: usize) -> String {
    format!("must be no more than {max} characters")
}

fn qualified_rule() -> String {
    let message = "must consist of alphanumeric characters, '-', '_' or '.', and must start and end with \
                   an alphanumeric character";
    explain(
        message,
        "([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]",
        &["MyName", "my.name", "123-abc"],
    )
}

fn not_qualified() -> String {
    let tail = "with an optional DNS subdomain prefix and '/' (e.g. 'example.com/MyName')";
    format!("a valid label key {} {tail}", qualified_rule())
}

/// Upstream's `RegexError`, including its odd spacing.
fn explain(message: &str, pattern: &str, examples: &[&str]) -> String {
    let shown = examples
        .iter()
        .map(|e| format!("'{e}', "))
        .collect::<Vec<_>>()
        .join(" or ");
    format!("{message} (e.g. {shown}regex used for validation is '{pattern}')")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_names_pass_and_invalid_ones_do_not() {
        type Rule = fn(&str) -> Option<String>;
        let table: [(Rule, &[&str], &[&str]); 8] = [
            (
                dns1123_subdomain,
                &["a", "a.b-c.d", "0"],
                &["", "A", "a..b", "-a", "a.", "a_b"],
            ),
            (dns1123_label, &["a", "0-9"], &["a.b", "", "a-", "ü"]),
            (dns1035_label, &["a-1"], &["1a", "a.b"]),
            (
                qualified_name,
                &["app", "example.com/My.Name", "a_b"],
                &["", "/a", "a/", "a/b/c", "X/a", "-a", "a b"],
            ),
            (label_value, &["", "a", "A_b.c"], &["-a", "a b", "a/b"]),
            (
                config_key,
                &["a", ".a", "A_b.c-d"],
                &["", ".", "..", "..a", "a/b"],
            ),
            (env_name, &["A", "a.b-c", "1"], &["", "A=B", "ä"]),
            (
                port_name,
                &["http", "a-1"],
                &["1", "a--b", "-a", "HTTP", "sixteen-letters-"],
            ),
        ];
        for (rule, valid, invalid) in table {
            for name in valid {
                assert_eq!(rule(name), None, "{name:?}");
            }
            for name in invalid {
                assert!(rule(name).is_some(), "{name:?} is invalid");
            }
        }
    }

    #[test]
    fn names_have_a_maximum_length() {
        assert_eq!(dns1123_label(&"a".repeat(63)), None);
        assert_eq!(
            dns1123_label(&"a".repeat(64)).unwrap(),
            "must be no more than 63 characters"
        );
        assert!(dns1123_subdomain(&"a".repeat(254)).is_some());
    }

    #[test]
    fn messages_match_upstream() {
        expect_test::expect![[r"
            a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and must start and end with an alphanumeric character (e.g. 'my-name',  or '123-abc', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?')"]]
        .assert_eq(&dns1123_label("A").unwrap());
    }
}
