//! What the history lacks although it is within the retention. Pure.
//!
//! The undo of a whole mistake finds its objects by their records, so it cannot notice a missing
//! one. It asks the gaps instead. A gap says only where and until when records are missing, which
//! keeps the list short however many there were.

use std::collections::BTreeMap;
use std::fmt;

use k8s_openapi::jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::limits;

/// Changes up to a version may be missing. Stored as JSON, so new fields need defaults.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// Empty for all resources in all namespaces.
    pub resource: String,
    /// Empty for a cluster-scoped resource.
    pub namespace: String,
    pub version: i64,
    /// The time of that version.
    pub time: Timestamp,
}

impl Gap {
    pub(crate) fn everywhere(version: i64, time: Timestamp) -> Self {
        Self {
            resource: String::new(),
            namespace: String::new(),
            version,
            time,
        }
    }

    pub(crate) fn is_everywhere(&self) -> bool {
        self.resource.is_empty()
    }

    fn extend_to(&mut self, other: &Self) {
        self.version = self.version.max(other.version);
        self.time = self.time.max(other.time);
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            resource,
            namespace,
            version,
            time,
        } = self;

        match (resource.as_str(), namespace.as_str()) {
            ("", _) => write!(out, "the history may lack changes of any object")?,
            (_, "") => write!(out, "the history lacks changes of {resource}")?,
            _ => write!(
                out,
                "the history lacks changes of {resource} in the namespace {namespace}"
            )?,
        }
        write!(out, ", up to version {version} at {time:.0}")
    }
}

/// One gap for each resource and namespace, oldest first, and no more than the limit.
pub(crate) fn merged(gaps: impl IntoIterator<Item = Gap>) -> Vec<Gap> {
    let mut by_place = BTreeMap::<_, Gap>::new();
    for gap in gaps {
        by_place
            .entry((gap.resource.clone(), gap.namespace.clone()))
            .and_modify(|known| known.extend_to(&gap))
            .or_insert(gap);
    }

    let mut gaps: Vec<Gap> = by_place.into_values().collect();
    gaps.sort_by_key(|gap| gap.version);
    if gaps.len() <= limits::RECORDS_GAPS_MAX {
        return gaps;
    }

    // A wider gap can only make an undo ask in vain. A dropped one would make it lie.
    let newest = gaps.split_off(gaps.len() + 1 - limits::RECORDS_GAPS_MAX);
    let oldest = gaps
        .iter()
        .map(|gap| Gap::everywhere(gap.version, gap.time));
    merged(oldest.chain(newest).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn gap(namespace: &str, version: i64) -> Gap {
        Gap {
            resource: "secrets".to_owned(),
            namespace: namespace.to_owned(),
            version,
            time: Timestamp::from_second(version).unwrap(),
        }
    }

    #[test]
    fn stored_gaps_stay_readable() {
        let stored = json!({"resource": "secrets", "namespace": "shop", "version": 7, "time": "1970-01-01T00:00:07Z"});
        assert_eq!(
            serde_json::from_value::<Gap>(stored).unwrap().to_string(),
            "the history lacks changes of secrets in the namespace shop, up to version 7 at \
             1970-01-01T00:00:07Z"
        );
    }

    #[test]
    fn gaps_of_one_place_become_the_latest() {
        assert_eq!(
            merged([gap("a", 9), gap("b", 5), gap("a", 3)]),
            [gap("b", 5), gap("a", 9)]
        );
    }

    #[test]
    fn beyond_the_limit_the_oldest_gaps_cover_everything() {
        let count = i64::try_from(limits::RECORDS_GAPS_MAX).unwrap() + 2;
        let gaps = merged((1..=count).map(|version| gap(&format!("n{version}"), version)));

        assert_eq!(gaps.len(), limits::RECORDS_GAPS_MAX);
        assert_eq!(gaps[0], Gap::everywhere(3, gap("", 3).time));
        assert_eq!(gaps[1], gap("n4", 4));
    }
}
