//! Which pods the disruption budgets protect from preemption.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kontiki_informers::object::Object;
use kontiki_schema::selector::LabelSelector;

use crate::view::ClusterView;
use crate::view::node::PlacedPod;

/// The budgets of each namespace, with their selectors.
pub(crate) struct Budgets<'a>(
    BTreeMap<&'a str, Vec<(&'a Arc<PodDisruptionBudget>, LabelSelector)>>,
);

impl<'a> Budgets<'a> {
    pub(crate) fn of(view: &'a ClusterView) -> Self {
        let mut budgets: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        for budget in view.budgets.iter() {
            let selector = budget
                .spec
                .as_ref()
                .and_then(|spec| LabelSelector::of_object(spec.selector.as_ref()?));
            if let Some(selector) = selector {
                budgets
                    .entry(budget.namespace())
                    .or_default()
                    .push((budget, selector));
            }
        }
        Self(budgets)
    }

    /// Separates the pods whose eviction would violate a budget, if all were evicted in this order.
    pub(crate) fn divide<'b>(
        &self,
        victims: &[&'b Arc<PlacedPod>],
    ) -> (Vec<&'b Arc<PlacedPod>>, Vec<&'b Arc<PlacedPod>>) {
        let mut left: BTreeMap<(&str, usize), i32> = BTreeMap::new();
        victims.iter().partition(|placed| {
            let namespace = placed.pod.namespace();
            let mut is_violating = false;
            for (index, (budget, selector)) in
                self.0.get(namespace).into_iter().flatten().enumerate()
            {
                let status = budget.status.as_ref();
                // The API server has already subtracted such a pod from the budget.
                let is_counted = status
                    .and_then(|status| status.disrupted_pods.as_ref())
                    .is_some_and(|disrupted| disrupted.contains_key(placed.pod.name()));
                if placed.look.is_selected_by(selector) && !is_counted {
                    let allowed = || {
                        status
                            .and_then(|status| status.disruptions_allowed)
                            .unwrap_or(0)
                    };
                    let left = left.entry((namespace, index)).or_insert_with(allowed);
                    *left -= 1;
                    is_violating |= *left < 0;
                }
            }
            is_violating
        })
    }
}
