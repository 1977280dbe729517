//! The order of API versions: `v2`, `v1`, `v1beta1`, `v1alpha1`, then all others by name.

use std::cmp::{Ordering, Reverse};

/// The preferred version comes first.
pub fn by_preference(a: &str, b: &str) -> Ordering {
    match (parse(a), parse(b)) {
        (Some(a), Some(b)) => Reverse(a).cmp(&Reverse(b)),
        (Some(_), None) => Ordering::Less,
        (None, Some(_)) => Ordering::Greater,
        (None, None) => a.cmp(b),
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Maturity {
    Alpha,
    Beta,
    Stable,
}

fn parse(version: &str) -> Option<(Maturity, u64, u64)> {
    let rest = version.strip_prefix('v')?;
    let digits = rest
        .find(|c: char| !c.is_ascii_digit())
        .unwrap_or(rest.len());
    let (major, rest) = rest.split_at(digits);
    let number = |digits: &str| {
        if digits.starts_with(['0', '+']) {
            return None;
        }
        digits.parse().ok()
    };

    let major = number(major)?;
    if rest.is_empty() {
        return Some((Maturity::Stable, major, 0));
    }
    if let Some(minor) = rest.strip_prefix("beta") {
        return Some((Maturity::Beta, major, number(minor)?));
    }
    Some((Maturity::Alpha, major, number(rest.strip_prefix("alpha")?)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stable_versions_come_first() {
        let mut versions = [
            "v1alpha1",
            "foo1",
            "v1",
            "v10",
            "v2beta1",
            "v1beta2",
            "v2",
            "v11alpha2",
            "foo10",
        ];
        versions.sort_by(|a, b| by_preference(a, b));
        assert_eq!(
            versions,
            [
                "v10",
                "v2",
                "v1",
                "v2beta1",
                "v1beta2",
                "v11alpha2",
                "v1alpha1",
                "foo1",
                "foo10"
            ]
        );
    }
}
