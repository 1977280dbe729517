//! Evaluates the little of Rust in which limits are written.

use crate::process::Failure;

/// The operators, with the weakest first.
const OPERATORS: [&[&str]; 3] = [&["<<"], &["+", "-"], &["*", "/"]];

/// What may stand before parentheses, and its factor.
const CALLS: [(&str, u64); 3] = [
    ("", 1),
    ("Duration::from_millis", 1),
    ("Duration::from_secs", 1000),
];

/// A duration is in milliseconds. `constant` gives the value of a name.
pub fn evaluate(
    text: &str,
    constant: &dyn Fn(&str) -> Result<u64, Failure>,
) -> Result<u64, Failure> {
    let text = text.trim();
    let invalid = || Failure::new(format!("cannot evaluate `{text}`"));

    if let Some((left, operator, right)) = OPERATORS.iter().find_map(|level| split(text, level)) {
        let left = evaluate(left, constant)?;
        let right = evaluate(right, constant)?;
        let value = match operator {
            "<<" => u32::try_from(right)
                .ok()
                .and_then(|bits| left.checked_shl(bits)),
            "+" => left.checked_add(right),
            "-" => left.checked_sub(right),
            "*" => left.checked_mul(right),
            _ => left.checked_div(right),
        };
        return value.ok_or_else(invalid);
    }

    if let Some((function, argument)) = text.strip_suffix(')').and_then(|call| call.split_once('('))
    {
        let (_, factor) = CALLS
            .iter()
            .find(|(name, _)| *name == function)
            .ok_or_else(invalid)?;
        return Ok(factor * evaluate(argument, constant)?);
    }

    text.replace('_', "").parse().or_else(|_| constant(text))
}

/// Splits at the last of `operators` outside of parentheses, because they associate to the left.
fn split<'a>(text: &'a str, operators: &[&'a str]) -> Option<(&'a str, &'a str, &'a str)> {
    let mut depth = 0;
    for (at, character) in text.char_indices().rev() {
        depth += i32::from(character == ')') - i32::from(character == '(');

        let (left, rest) = text.split_at(at);
        if depth == 0
            && let Some(operator) = operators
                .iter()
                .find(|operator| rest.starts_with(**operator))
        {
            return Some((left, operator, &rest[operator.len()..]));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operators_bind_as_in_rust() {
        let value = |text| evaluate(text, &|_| Ok(7)).ok();
        assert_eq!(value("1 << 2 + 3 * 2"), Some(1 << (2 + 3 * 2)));
        assert_eq!(value("10 - 3 - 2"), Some(5));
        assert_eq!(value("(3 << 19) + (512 << 10)"), Some(2 << 20));
        assert_eq!(value("Duration::from_secs(2 * NAME)"), Some(14_000));
        assert_eq!(value("1 / 0"), None);
    }
}
