//! Label selectors that can be compared, so that equal ones share a set in the kernel.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kontiki_rules::labels::LabelTerm;

pub(crate) type Labels = BTreeMap<String, String>;

/// Matches labels that meet all requirements. Without any, it matches everything.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Selector(BTreeSet<LabelTerm>);

impl Selector {
    pub fn new(selector: &LabelSelector) -> Self {
        let equal = selector
            .match_labels
            .iter()
            .flatten()
            .map(|(key, value)| LabelTerm::new(key, "In", [value]));
        let others = selector.match_expressions.iter().flatten();
        let others = others
            .map(|term| LabelTerm::new(&term.key, &term.operator, term.values.iter().flatten()));
        Self(equal.chain(others).collect())
    }

    pub fn matches(&self, labels: &Labels) -> bool {
        self.0
            .iter()
            .all(|term| term.matches(labels.get(&term.key).map(String::as_str)))
    }
}
