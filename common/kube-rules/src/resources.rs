//! What the resources of its containers mean for a whole pod: its peak demand, and its QoS class.
//!
//! Admission works on JSON, the scheduler and the agent on typed pods, so callers read the amounts
//! themselves.

use serde::{Deserialize, Serialize};

use crate::keywords::{Keyword, RestartPolicy};

/// What containers need at most at the same time: all main containers with all sidecars, or one
/// init container with the sidecars before it.
///
/// `inits` come in order, with their `restartPolicy`. `add` sums two amounts, and `raise` keeps the
/// larger one.
pub fn peak<'a, T: Default>(
    mains: impl Iterator<Item = T>,
    inits: impl Iterator<Item = (Option<&'a str>, T)>,
    add: fn(&mut T, &T),
    raise: fn(&mut T, &T),
) -> T {
    let mut sum = T::default();
    let mut sidecars = T::default();
    let mut largest_init = T::default();

    mains.for_each(|main| add(&mut sum, &main));
    for (restart_policy, mut own) in inits {
        if RestartPolicy::Always.is(restart_policy) {
            add(&mut sidecars, &own);
        } else {
            add(&mut own, &sidecars);
            raise(&mut largest_init, &own);
        }
    }

    add(&mut sum, &sidecars);
    raise(&mut sum, &largest_init);
    sum
}

/// Request and limit of CPU, then those of memory, in any unit. `None` is unset or 0.
pub type Demand<T> = [(Option<T>, Option<T>); 2];

/// The quality of service of a pod.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum QosClass {
    /// All containers have both limits, and request as much.
    Guaranteed,
    Burstable,
    /// There are neither requests nor limits.
    #[default]
    BestEffort,
}

impl QosClass {
    /// A pod with resources of its own counts as a single container.
    pub fn of<T: PartialEq>(pod: Demand<T>, containers: impl Iterator<Item = Demand<T>>) -> Self {
        let is_unset = |pair: &(Option<T>, Option<T>)| *pair == (None, None);
        let pairs: Vec<_> = if pod.iter().all(is_unset) {
            containers.flatten().collect()
        } else {
            pod.into()
        };

        if pairs.iter().all(is_unset) {
            Self::BestEffort
        } else if pairs
            .iter()
            .all(|(request, limit)| limit.is_some() && request == limit)
        {
            Self::Guaranteed
        } else {
            Self::Burstable
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Guaranteed => "Guaranteed",
            Self::Burstable => "Burstable",
            Self::BestEffort => "BestEffort",
        }
    }
}
