//! The order of a table's cells, as kubectl prints them.

use kontiki_rules::quantity::Quantity;
use serde_json::Value;

const UNITS: [(char, i64); 5] = [
    ('y', 365 * 86_400),
    ('d', 86_400),
    ('h', 3600),
    ('m', 60),
    ('s', 1),
];

/// Ages, sizes and numbers by their value; other text with its first number by value.
pub(super) fn key(cell: &str) -> (Option<i64>, String) {
    let size = || Some(Quantity::from_json(&Value::from(cell)).ok()?.units());
    let first_number = || cell.split(['/', ' ']).next()?.parse().ok();
    (
        seconds(cell).or_else(size).or_else(first_number),
        cell.to_owned(),
    )
}

/// Returns the seconds of an age such as `3d4h`.
fn seconds(cell: &str) -> Option<i64> {
    let mut parts = cell.split_inclusive(char::is_alphabetic).peekable();
    parts.peek()?;
    parts.try_fold(0_i64, |sum, part| {
        let (count, unit) = UNITS
            .iter()
            .find_map(|(letter, unit)| Some((part.strip_suffix(*letter)?, unit)))?;
        sum.checked_add(count.parse::<i64>().ok()?.checked_mul(*unit)?)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_sizes_and_counts_sort_by_value() {
        for sorted in [
            &["45s", "2m5s", "10m", "3h", "2d1h"][..],
            &["900Mi", "2Gi", "10Gi"],
            &["2/2", "10/10"],
            &["9 (1m ago)", "12"],
            &["api", "db"],
        ] {
            assert!(sorted.is_sorted_by_key(|cell| key(cell)), "{sorted:?}");
        }
    }
}
