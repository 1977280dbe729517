//! How many replicas each ReplicaSet of a Deployment should have next. Pure arithmetic.

use std::cmp::Reverse;

/// A ReplicaSet, as far as a rollout depends on it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Set {
    /// `spec.replicas`.
    pub size: i64,
    pub available: i64,
    /// Pods that exist, terminating ones included.
    pub pods: i64,
    /// The Deployment's replicas when this set was last scaled.
    pub desired: Option<i64>,
    /// The largest total size when this set was last scaled.
    pub allowed: Option<i64>,
}

/// What the Deployment asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Goal {
    pub replicas: i64,
    pub max_surge: i64,
    pub max_unavailable: i64,
    pub strategy: Strategy,
    pub is_paused: bool,
}

/// How pods of old templates are replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Strategy {
    RollingUpdate,
    /// All old pods end before the first new one starts.
    Recreate,
}

/// Next sizes of the old sets, oldest first, and of the new set, which may not exist yet (its size
/// is then 0).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sizes {
    pub old: Vec<i64>,
    pub new: i64,
}

impl Goal {
    /// The largest total size during a rollout.
    pub(crate) fn allowed(&self) -> i64 {
        self.replicas + self.max_surge
    }
}

/// Plans the next step. `has_new` tells whether the new set exists.
pub(crate) fn next(goal: &Goal, old: &[Set], new: &Set, has_new: bool) -> Sizes {
    let is_scaling = old
        .iter()
        .chain([new])
        .any(|set| set.size > 0 && set.desired.is_some_and(|d| d != goal.replicas));
    if goal.is_paused || is_scaling {
        return scaled(goal, old, new, has_new);
    }
    if goal.strategy == Strategy::Recreate {
        recreated(goal, old, new)
    } else {
        rolled(goal, old, new)
    }
}

/// Removes all old pods before it creates new ones.
fn recreated(goal: &Goal, old: &[Set], new: &Set) -> Sizes {
    let is_clear = old.iter().all(|set| set.size == 0 && set.pods == 0);
    Sizes {
        old: vec![0; old.len()],
        new: if is_clear { goal.replicas } else { new.size },
    }
}

/// Replaces old pods by new ones, within the surge and the unavailability that are allowed.
fn rolled(goal: &Goal, old: &[Set], new: &Set) -> Sizes {
    let total: i64 = old.iter().map(|set| set.size).sum::<i64>() + new.size;
    let room = (goal.allowed() - total).max(0);
    let next_new = if new.size >= goal.replicas {
        goal.replicas
    } else {
        new.size + room.min(goal.replicas - new.size)
    };

    let mut sizes: Vec<i64> = old.iter().map(|set| set.size).collect();
    // One direction at a time, as upstream: growing may change what can be removed.
    if next_new != new.size {
        return Sizes {
            old: sizes,
            new: next_new,
        };
    }

    let min_available = goal.replicas - goal.max_unavailable;
    let mut removable = total - min_available - (new.size - new.available);
    if removable <= 0 {
        return Sizes {
            old: sizes,
            new: next_new,
        };
    }

    // Pods that are not available can go at once.
    for (size, set) in sizes.iter_mut().zip(old) {
        let cleaned = (*size - set.available).clamp(0, removable);
        *size -= cleaned;
        removable -= cleaned;
    }

    // The status of a set that has just shrunk still counts the pods that are about to go.
    let available: i64 = old
        .iter()
        .chain([new])
        .map(|set| set.available.min(set.size))
        .sum();
    let mut surplus = available - min_available;
    for size in &mut sizes {
        let removed = surplus.clamp(0, *size);
        *size -= removed;
        surplus -= removed;
    }
    Sizes {
        old: sizes,
        new: next_new,
    }
}

/// Follows a change of `spec.replicas` without advancing the rollout: all sets grow or shrink in
/// proportion.
fn scaled(goal: &Goal, old: &[Set], new: &Set, has_new: bool) -> Sizes {
    let mut sizes = Sizes {
        old: old.iter().map(|set| set.size).collect(),
        new: new.size,
    };
    let active: Vec<usize> = (0..old.len()).filter(|at| old[*at].size > 0).collect();
    // Not if the new set has the right size only because the Deployment has just shrunk.
    let is_saturated = new.desired == Some(goal.replicas)
        && new.size == goal.replicas
        && new.available == goal.replicas;

    match (active.as_slice(), has_new && new.size > 0) {
        ([], false) if has_new => sizes.new = goal.replicas,
        ([], false) => {
            if let Some(latest) = sizes.old.last_mut() {
                *latest = goal.replicas;
            }
        }
        ([], true) => sizes.new = goal.replicas,
        ([only], false) => sizes.old[*only] = goal.replicas,
        _ if is_saturated => sizes.old.fill(0),
        _ if goal.strategy == Strategy::Recreate => {}
        _ => distribute(goal, old, new, &mut sizes),
    }
    sizes
}

fn distribute(goal: &Goal, old: &[Set], new: &Set, sizes: &mut Sizes) {
    let allowed = if goal.replicas > 0 { goal.allowed() } else { 0 };
    let all: Vec<&Set> = old.iter().chain([new]).collect();
    let mut order: Vec<usize> = (0..all.len()).filter(|at| all[*at].size > 0).collect();
    let missing = allowed - all.iter().map(|set| set.size).sum::<i64>();

    // The largest first. Of equals, the newest grows first, and the oldest shrinks first.
    order.sort_by_key(|at| {
        (
            Reverse(all[*at].size),
            if missing > 0 {
                Reverse(*at)
            } else {
                Reverse(all.len() - at)
            },
        )
    });

    let mut left = missing;
    let mut next: Vec<i64> = all.iter().map(|set| set.size).collect();
    for at in &order {
        let set = all[*at];
        // Relative to the total when this set was last scaled.
        let base = set
            .allowed
            .filter(|allowed| *allowed > 0)
            .unwrap_or(allowed)
            .max(1);
        let ideal = (set.size * allowed + base / 2) / base - set.size;
        let share = if missing > 0 {
            ideal.clamp(0, left)
        } else {
            ideal.clamp(left, 0)
        };
        next[*at] += share;
        left -= share;
    }

    // What rounding has left over goes to the largest set.
    if let Some(largest) = order.first() {
        next[*largest] = (next[*largest] + left).max(0);
    }
    sizes.new = next.pop().unwrap_or_default();
    sizes.old = next;
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOAL: Goal = Goal {
        replicas: 4,
        max_surge: 1,
        max_unavailable: 1,
        strategy: Strategy::RollingUpdate,
        is_paused: false,
    };

    fn set(size: i64, available: i64) -> Set {
        Set {
            size,
            available,
            pods: size,
            desired: Some(4),
            allowed: Some(5),
        }
    }

    #[test]
    fn a_status_from_before_the_last_step_does_not_cost_availability() {
        assert_eq!(next(&GOAL, &[set(3, 4)], &set(2, 1), true).old, [2]);
    }

    /// Runs a rollout in which every pod becomes available at once. A line per step: old sizes →
    /// new size.
    fn steps(goal: &Goal, old: &[i64]) -> String {
        let mut old: Vec<Set> = old.iter().map(|size| set(*size, *size)).collect();
        let (mut new, mut lines) = (set(0, 0), Vec::new());
        for _ in 0..20 {
            let sizes = next(goal, &old, &new, true);
            let is_settled = sizes.new == new.size
                && sizes
                    .old
                    .iter()
                    .zip(&old)
                    .all(|(size, set)| *size == set.size);
            if is_settled {
                break;
            }
            lines.push(format!("{:?} {}", sizes.old, sizes.new));
            old = sizes.old.iter().map(|size| set(*size, *size)).collect();
            new = set(sizes.new, sizes.new);
            let available: i64 = old.iter().chain([&new]).map(|set| set.available).sum();
            assert!(
                goal.strategy == Strategy::Recreate
                    || available >= goal.replicas - goal.max_unavailable,
                "{lines:?}"
            );
        }
        lines.join("\n")
    }

    #[test]
    fn a_rolling_update_replaces_pods_step_by_step() {
        expect_test::expect![[r#"
            [4] 1
            [2] 1
            [2] 3
            [0] 3
            [0] 4"#]]
        .assert_eq(&steps(&GOAL, &[4]));
    }

    #[test]
    fn recreate_waits_until_old_pods_are_gone() {
        let goal = Goal {
            strategy: Strategy::Recreate,
            ..GOAL
        };
        assert_eq!(
            next(&goal, &[set(4, 4)], &set(0, 0), false),
            Sizes {
                old: vec![0],
                new: 0
            }
        );

        let terminating = Set {
            pods: 1,
            ..set(0, 0)
        };
        assert_eq!(next(&goal, &[terminating], &set(0, 0), false).new, 0);
        assert_eq!(next(&goal, &[set(0, 0)], &set(0, 0), false).new, 4);
    }

    #[test]
    fn a_switch_to_recreate_keeps_the_new_pods() {
        let goal = Goal {
            strategy: Strategy::Recreate,
            ..GOAL
        };
        assert_eq!(next(&goal, &[set(1, 1)], &set(3, 3), true).new, 3);
    }

    #[test]
    fn shrinking_to_the_size_of_the_new_set_does_not_finish_a_paused_rollout() {
        let goal = Goal {
            replicas: 2,
            is_paused: true,
            ..GOAL
        };
        assert_eq!(next(&goal, &[set(3, 3)], &set(2, 2), true).old, [2]);
    }

    #[test]
    fn new_pods_that_never_become_available_stop_the_rollout() {
        assert_eq!(
            next(&GOAL, &[set(3, 3)], &set(2, 0), true),
            Sizes {
                old: vec![3],
                new: 2
            }
        );
    }

    #[test]
    fn unavailable_old_pods_are_removed_first() {
        assert_eq!(
            next(&GOAL, &[set(2, 0), set(2, 2)], &set(1, 1), true).old,
            [0, 2]
        );
    }

    #[test]
    fn a_change_of_replicas_scales_all_sets_in_proportion() {
        let goal = Goal {
            replicas: 8,
            max_surge: 2,
            ..GOAL
        };
        assert_eq!(
            next(&goal, &[set(3, 3)], &set(2, 2), true),
            Sizes {
                old: vec![6],
                new: 4
            }
        );
        assert_eq!(
            next(&goal, &[], &set(4, 4), true),
            Sizes {
                old: vec![],
                new: 8
            }
        );

        let down = Goal {
            replicas: 0,
            ..GOAL
        };
        assert_eq!(
            next(&down, &[set(3, 3)], &set(2, 2), true),
            Sizes {
                old: vec![0],
                new: 0
            }
        );
    }

    #[test]
    fn a_paused_deployment_scales_but_does_not_roll() {
        let paused = Goal {
            is_paused: true,
            ..GOAL
        };
        assert_eq!(
            next(&paused, &[set(4, 4)], &set(0, 0), false),
            Sizes {
                old: vec![4],
                new: 0
            }
        );
        assert_eq!(
            next(
                &Goal {
                    replicas: 6,
                    ..paused
                },
                &[set(4, 4)],
                &set(0, 0),
                false
            )
            .old,
            [6]
        );
    }
}
