//! What the objects of one kind use in one namespace, summed up as they come and go.
//!
//! It does not depend on the quotas: sums are kept per combination of scopes, and each quota adds
//! up those it selects.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use serde_json::Value;

use super::scopes::Scopes;
use super::usage;
use crate::catalog::Kind;
use crate::catalog::pod_resources::{Amounts, add};

/// What one object uses, and the scopes that it is in.
#[derive(Debug, PartialEq, Eq)]
pub struct Usage {
    pub(super) scopes: Scopes,
    pub(super) amounts: Amounts,
}

impl Usage {
    pub fn of(kind: &Kind, object: &Value) -> Self {
        let amounts = usage::of_object(&kind.group, &kind.resource, object);
        Self {
            scopes: Scopes::of(&kind.resource, object),
            amounts,
        }
    }

    /// Whether quotas only count the objects of a kind, whatever is in them.
    pub fn is_constant(kind: &Kind) -> bool {
        !matches!(
            kind.resource.as_str(),
            "pods" | "persistentvolumeclaims" | "resourceclaims" | "services"
        )
    }
}

impl Hash for Usage {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.scopes.hash(state);
        self.amounts
            .iter()
            .for_each(|(name, amount)| (name, amount.nanos).hash(state));
    }
}

/// What some objects use together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Totals(BTreeMap<Scopes, Amounts>);

impl Totals {
    pub fn add(&mut self, usage: &Usage) {
        add(
            self.0.entry(usage.scopes.clone()).or_default(),
            &usage.amounts,
        );
    }

    fn subtract(&mut self, usage: &Usage) {
        let Some(sum) = self.0.get_mut(&usage.scopes) else {
            return;
        };
        sum.retain(|name, total| {
            total.nanos -= usage.amounts.get(name).map_or(0, |amount| amount.nanos);
            total.nanos != 0
        });
        if sum.is_empty() {
            self.0.remove(&usage.scopes);
        }
    }

    /// The sums that count for a quota.
    pub(super) fn within<'a>(&'a self, quota: &'a Value) -> impl Iterator<Item = &'a Amounts> {
        self.0
            .iter()
            .filter(|(scopes, _)| scopes.match_all(quota))
            .map(|(_, sum)| sum)
    }
}

#[derive(Debug, Default)]
pub struct Ledger {
    /// The usage of each object, by name.
    objects: HashMap<Box<str>, Arc<Usage>>,
    /// The replicas of a workload share one.
    distinct: HashSet<Arc<Usage>>,
    totals: Totals,
}

impl Ledger {
    /// Records what an object uses now; `None` if it is deleted.
    pub fn set(&mut self, name: Box<str>, usage: Option<Usage>) {
        if let Some(before) = self.objects.remove(&name) {
            self.totals.subtract(&before);
            // The other reference is that of the set.
            if Arc::strong_count(&before) == 2 {
                self.distinct.remove(&before);
            }
        }

        let Some(usage) = usage else { return };
        self.totals.add(&usage);
        let shared = self
            .distinct
            .get(&usage)
            .cloned()
            .unwrap_or_else(|| Arc::new(usage));
        self.distinct.insert(shared.clone());
        self.objects.insert(name, shared);
    }

    pub fn totals(&self) -> &Totals {
        &self.totals
    }

    pub fn object_count(&self) -> usize {
        self.objects.len()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::catalog::kind;

    fn pod(cpu: &str, class: &str) -> Usage {
        let containers = json!([{"name": "a", "resources": {"requests": {"cpu": cpu}}}]);
        Usage::of(
            kind("", "pods"),
            &json!({"spec": {"containers": containers, "priorityClassName": class}}),
        )
    }

    #[test]
    fn totals_are_those_of_the_present_objects_whatever_came_before() {
        let mut ledger = Ledger::default();
        for (name, usage) in [
            ("a", Some(pod("1", ""))),
            ("b", Some(pod("1", ""))),
            ("c", Some(pod("3", "gold"))),
            ("d", Some(pod("1", ""))),
            ("a", Some(pod("250m", "silver"))),
            ("c", None),
            ("never", None),
        ] {
            ledger.set(name.into(), usage);
        }
        let mut expected = Totals::default();
        [pod("1", ""), pod("1", ""), pod("250m", "silver")]
            .iter()
            .for_each(|usage| expected.add(usage));

        assert_eq!(ledger.totals(), &expected);
        assert_eq!((ledger.object_count(), ledger.distinct.len()), (3, 2));
    }
}
