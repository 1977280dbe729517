//! Finds the credentials that can be told by their form, in text or in JSON.

use std::sync::LazyLock;

use regex::{Captures, Regex};

pub const REDACTED: &str = "REDACTED";

/// What comes before a word. An escape of JSON is taken whole, so that no match starts inside it.
const START: &str = r"(^|[^0-9a-z\\]|\\[bfnrt\\]|\\u[0-9a-f]{4})";

/// The first group and `after` stay. No quote is removed, so a string of JSON keeps its end.
static PATTERNS: LazyLock<[Regex; 5]> = LazyLock::new(|| {
    [
        // A join token, and the bootstrap token in it.
        r"()K1[0-9a-f]{64}[0-9a-z.]*",
        &format!(r"{START}[0-9a-z]{{6}}\.(?<secret>[0-9a-z]{{16,}})"),
        // A JSON Web Token.
        &format!(r"{START}eyJ[0-9A-Za-z_-]+\.[0-9A-Za-z_.-]+"),
        // A private key, also one that is cut off.
        r#"()-----BEGIN [A-Z ]*PRIVATE KEY-----[^"]*?(?:-----END [A-Z ]*PRIVATE KEY-----|(?<after>\\*"|$))"#,
        // The user and the password in a URL. The host follows the last `@`.
        r#"(://)[^/:" \n]*:[^/" \n]+(?<after>@)"#,
    ]
    .map(|pattern| Regex::new(pattern).expect("the patterns are valid"))
});

/// Replaces join and bootstrap tokens, JSON Web Tokens, private keys and the passwords in URLs.
#[must_use]
pub fn redacted(text: &str) -> String {
    let replacement = |found: &Captures<'_>| {
        if found
            .name("secret")
            .is_some_and(|secret| !is_token_secret(secret.as_str()))
        {
            return found[0].to_owned();
        }
        let after = found.name("after").map_or("", |after| after.as_str());
        format!("{}{REDACTED}{after}", &found[1])
    };

    PATTERNS.iter().fold(text.to_owned(), |text, pattern| {
        pattern.replace_all(&text, replacement).into_owned()
    })
}

/// The name of an Event ends in its time, in hexadecimal nanoseconds, which is as long.
fn is_token_secret(text: &str) -> bool {
    // By their first byte, these are the years 2020 to 2043.
    let is_time =
        u64::from_str_radix(text, 16).is_ok_and(|nanos| (0x16..0x20).contains(&(nanos >> 56)));
    text.len() == 16 && !is_time
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_go() {
        let join = format!("--token K1{:064}.abcdef.0123456789abcdef --name a", 0);
        for (text, expected) in [
            (join.as_str(), "--token REDACTED --name a"),
            (
                "# abcdef.0123456789abcdef,zzzzzz.zzzzzzzzzzzzzzzz.",
                "# REDACTED,REDACTED.",
            ),
            (r#""a\nabcdef.0123456789abcdef""#, r#""a\nREDACTED""#),
            ("Bearer eyJhbGci.eyJzdWIi.c2ln ok", "Bearer REDACTED ok"),
            (
                "a\n-----BEGIN EC PRIVATE KEY-----\nMHc\n-----END EC PRIVATE KEY-----\nb",
                "a\nREDACTED\nb",
            ),
            (
                "https://ann:horse@proxy:3128/a",
                "https://REDACTED@proxy:3128/a",
            ),
            ("https://ann@a.org:h@rse@proxy", "https://REDACTED@proxy"),
            (
                r#"["-----BEGIN PRIVATE KEY-----\nMHc",1]"#,
                r#"["REDACTED",1]"#,
            ),
        ] {
            assert_eq!(redacted(text), expected);
        }
    }

    #[test]
    fn names_stay() {
        for text in [
            "Event worker.18a3b5c9d0e1f2a3",
            "backups.0123456789abcdef config.internationalization",
            "ssh://git@example.com:22/a docker://example.com:5000/a@sha256:00",
        ] {
            assert_eq!(redacted(text), text);
        }
    }
}
