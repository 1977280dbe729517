//! Chooses the pods that make room for a critical pod, as a kubelet does.
//!
//! The agent preempts for pods that bypass the scheduler, such as static pods. Unlike the scheduler,
//! it goes by quality of service, and knows no disruption budgets.

use k8s_openapi::api::core::v1::Pod;

use super::room::{Grant, Resource, Shortage, total};
use crate::eviction::{is_critical, is_static, priority};
use crate::runtime::plan::QosClass;
use crate::spec::resources::qos_class;
use crate::spec::spec_of;

/// The reason of preempted pods, in their status and Events.
pub(crate) const PREEMPTING: &str = "Preempting";

/// The amounts that have yet to be freed. A resource of which enough is free is left out.
type Deficit = Vec<(Resource, u64)>;

/// Chooses the pods among `others` whose room ends the `shortages` of `pod`.
///
/// # Errors
/// What would be missing even without all the pods that `pod` may preempt.
pub(crate) fn victims<'a>(
    pod: &Pod,
    others: &[&'a Grant],
    shortages: &[Shortage],
) -> Result<Vec<&'a Grant>, Deficit> {
    let mut victims = others.to_vec();
    victims.retain(|other| may_preempt(pod, &other.pod));
    let hopeless = deficit(shortages, &victims);
    if !hopeless.is_empty() {
        return Err(hopeless);
    }

    // Spare each class in turn, the best first, except for the pods that the rest cannot replace.
    for class in [
        QosClass::Guaranteed,
        QosClass::Burstable,
        QosClass::BestEffort,
    ] {
        let mut spared: Vec<_> = victims
            .extract_if(.., |grant| qos_class(spec_of(&grant.pod)) == class)
            .collect();
        // Of equally useful pods the first is taken, which is then the smallest.
        spared.sort_by_key(|grant| [Resource::Memory, Resource::Cpu].map(|it| grant.room.get(&it)));

        while let Some(index) = most_useful(&spared, &deficit(shortages, &victims)) {
            victims.push(spared.remove(index));
        }
    }
    Ok(victims)
}

fn may_preempt(pod: &Pod, other: &Pod) -> bool {
    !is_static(other) && (!is_critical(other) || priority(pod) > priority(other))
}

/// Returns what is still missing once the `victims` have left.
fn deficit(shortages: &[Shortage], victims: &[&Grant]) -> Deficit {
    let left = shortages.iter().map(|shortage| {
        let freed = total(victims, &shortage.resource);
        (
            shortage.resource.clone(),
            shortage.missing().saturating_sub(freed),
        )
    });
    left.filter(|(_, amount)| *amount > 0).collect()
}

/// Returns the index of the candidate that leaves the least of the deficit, by the sum of the squared
/// shares. Returns `None` if nothing is missing.
fn most_useful(candidates: &[&Grant], deficit: &Deficit) -> Option<usize> {
    if deficit.is_empty() {
        return None;
    }

    let remainder = |index: &usize| -> f64 {
        let shares = deficit.iter().map(|(resource, amount)| {
            let left = amount.saturating_sub(candidates[*index].room.get(resource));
            left as f64 / *amount as f64
        });
        shares.map(|share| share * share).sum()
    };
    (0..candidates.len()).min_by(|one, other| remainder(one).total_cmp(&remainder(other)))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{from_value, json};

    use super::*;
    use crate::eviction::set_static;
    use crate::pod::room::tests::node;

    const CRITICAL: i32 = 2_000_000_000;

    /// A pod whose resources are in `field`. With `limits`, the pod is Guaranteed.
    fn grant(field: &str, cpu_milli: u64, priority: i32) -> Grant {
        let resources = json!({field: {"cpu": format!("{cpu_milli}m"), "memory": "1"}});
        let spec =
            json!({"priority": priority, "containers": [{"name": "c", "resources": resources}]});
        Grant::new(Arc::new(from_value(json!({"spec": spec})).unwrap()))
    }

    /// Returns the CPU of each victim.
    fn freed(new: &Grant, others: &[&Grant]) -> Result<Vec<u64>, Deficit> {
        let victims = victims(&new.pod, others, &new.room.shortages(others, &node()))?;
        Ok(victims
            .iter()
            .map(|it| it.room.get(&Resource::Cpu))
            .collect())
    }

    #[test]
    fn few_small_pods_of_the_lowest_class_go() {
        let others = [
            &grant("limits", 1100, 0),
            &grant("requests", 600, 0),
            &grant("requests", 300, 9),
        ];

        for (wanted, expected) in [
            (200, vec![300]),
            (400, vec![600]),
            (900, vec![600, 300]),
            (1000, vec![1100]),
            (1200, vec![1100, 300]),
        ] {
            assert_eq!(
                freed(&grant("requests", wanted, CRITICAL), &others),
                Ok(expected)
            );
        }
    }

    #[test]
    fn a_critical_pod_yields_only_to_a_higher_priority_and_a_static_one_never() {
        let mut other = grant("requests", 2000, CRITICAL);
        let equal = grant("requests", 100, CRITICAL);
        let higher = grant("requests", 100, CRITICAL + 1000);
        let hopeless = Err(vec![(Resource::Cpu, 100)]);

        assert_eq!(freed(&equal, &[&other]), hopeless);
        assert_eq!(freed(&higher, &[&other]), Ok(vec![2000]));

        set_static(Arc::make_mut(&mut other.pod), true);
        assert_eq!(freed(&higher, &[&other]), hopeless);
    }
}
