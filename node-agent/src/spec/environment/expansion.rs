//! Expands `$(NAME)` in commands, arguments and values.
//!
//! As in Kubernetes, unknown names and an unclosed `$(` stay as written, `$$` escapes a dollar
//! sign, and inserted values are not expanded again.

use crate::limits::EXPANDED_BYTES_MAX;

#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("variables expand to more than {EXPANDED_BYTES_MAX} bytes")]
pub struct TooLarge;

/// Counts the bytes that references insert. Without a limit, forty lines of `A=$(A)$(A)` would take
/// a terabyte.
#[derive(Debug, Default)]
pub(crate) struct Budget(usize);

impl Budget {
    pub(crate) fn charge(&mut self, bytes: usize) -> Result<(), TooLarge> {
        self.0 += bytes;
        if self.0 > EXPANDED_BYTES_MAX {
            Err(TooLarge)
        } else {
            Ok(())
        }
    }
}

/// Replaces every `$(NAME)` for which `lookup` has a value.
pub(crate) fn expand<'a>(
    text: &str,
    lookup: impl Fn(&str) -> Option<&'a str>,
    budget: &mut Budget,
) -> Result<String, TooLarge> {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find('$') {
        out.push_str(&rest[..at]);
        rest = &rest[at + 1..];

        if let Some(after) = rest.strip_prefix('$') {
            out.push('$');
            rest = after;
        } else if let Some((name, after)) = rest
            .strip_prefix('(')
            .and_then(|inner| inner.split_once(')'))
        {
            match lookup(name) {
                Some(value) => {
                    // Charged before it is copied: variables that repeat each other grow
                    // exponentially.
                    budget.charge(value.len())?;
                    out.push_str(value);
                }
                None => {
                    out.push_str("$(");
                    out.push_str(name);
                    out.push(')');
                }
            }
            rest = after;
        } else {
            out.push('$');
        }
    }

    out.push_str(rest);
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, expected: &str) {
        let lookup = |name: &str| match name {
            "A" => Some("alpha"),
            "NESTED" => Some("$(A)"),
            "EMPTY" => Some(""),
            _ => None,
        };
        assert_eq!(
            expand(text, lookup, &mut Budget::default()).unwrap(),
            expected,
            "{text}"
        );
    }

    #[test]
    fn known_names_are_replaced_once() {
        check("$(A)-$(A)", "alpha-alpha");
        check("$(NESTED)", "$(A)");
        check("x$(EMPTY)y", "xy");
        check("$A ${A}", "$A ${A}");
    }

    #[test]
    fn unknown_and_unclosed_names_stay() {
        check("$(B)", "$(B)");
        check("$(A", "$(A");
        check("cost: 5$", "cost: 5$");
        check("$()", "$()");
        check("$(A $(A)", "$(A $(A)");
    }

    #[test]
    fn two_dollars_escape_a_name() {
        check("$$(A)", "$(A)");
        check("$$$(A)", "$alpha");
        check("$$$$(A)", "$$(A)");
    }
}
