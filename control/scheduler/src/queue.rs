//! The scheduling queue: pods that are ready, in backoff or unschedulable.
//!
//! Ready pods are ordered by priority and arrival. An unschedulable pod is retried after a change
//! that may help, but not before the end of its backoff, and after five minutes in any case. Pods
//! of a namespace that has used up its share of the bindings are passed over. The current time is
//! an argument.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::jiff::Timestamp;
use kontiki_informers::resource::Key;
use kontiki_rules::backoff::Backoff;

use super::limits;

#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    Ready {
        order: (i64, u64),
    },
    BackingOff {
        until: Timestamp,
    },
    /// Until a change may help, or this time.
    Unschedulable {
        until: Timestamp,
    },
    /// Until the pod's claims change, or this time.
    Incomplete {
        until: Timestamp,
    },
    /// Being scheduled or bound.
    InFlight,
}

#[derive(Clone, Debug)]
struct Entry {
    uid: String,
    priority: i32,
    arrival: u64,
    added_at: Timestamp,
    popped_at: Timestamp,
    failures: u32,
    /// The failures since the pod last preempted others. Each doubles its backoff.
    backoffs: u32,
    backoff_until: Timestamp,
    state: State,
}

/// The last attempt to schedule a pod.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Attempt {
    pub added_at: Timestamp,
    pub started_at: Timestamp,
    /// Starts at 1.
    pub number: u32,
}

/// Numbers of pods.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pending {
    pub active: usize,
    /// Includes those that wait for their claims.
    pub backoff: usize,
    pub unschedulable: usize,
}

/// Ready pods in the order in which they are scheduled.
type ReadyQueue = BTreeSet<((i64, u64), Key)>;

#[derive(Debug, Default)]
pub(crate) struct PendingQueue {
    entries: BTreeMap<Key, Entry>,
    ready: ReadyQueue,
    /// Ready pods that were passed over, by namespace. No set is empty.
    passed_over: BTreeMap<String, ReadyQueue>,
    /// Bindings in flight, by namespace.
    bindings: BTreeMap<String, usize>,
    timers: BTreeSet<(Timestamp, Key)>,
    unschedulable: BTreeSet<Key>,
    incomplete: BTreeSet<Key>,
    arrivals: u64,
    /// Incremented by each change that may help unschedulable pods.
    cycle: u64,
}

impl PendingQueue {
    /// Adds or updates a pod. `is_changed` means that a different spec may make it schedulable.
    pub(crate) fn add(
        &mut self,
        key: &Key,
        uid: &str,
        priority: i32,
        is_changed: bool,
        now: Timestamp,
    ) {
        if let Some(entry) = self.entries.get_mut(key)
            && entry.uid == uid
        {
            entry.priority = priority;
            if is_changed {
                self.wake(key, now);
            }
            return;
        }

        // An entry with another uid is of an earlier pod, whose backoff must not carry over.
        self.remove(key);
        self.arrivals += 1;
        let order = (-i64::from(priority), self.arrivals);
        let state = State::Ready { order };
        let entry = Entry {
            uid: uid.to_owned(),
            priority,
            arrival: self.arrivals,
            added_at: now,
            popped_at: now,
            failures: 0,
            backoffs: 0,
            backoff_until: now,
            state,
        };
        self.entries.insert(key.clone(), entry);
        self.ready.insert((order, key.clone()));
    }

    pub(crate) fn added_at(&self, key: &Key) -> Option<Timestamp> {
        self.entries.get(key).map(|entry| entry.added_at)
    }

    pub(crate) fn attempt(&self, key: &Key) -> Option<Attempt> {
        let entry = self.entries.get(key)?;
        Some(Attempt {
            added_at: entry.added_at,
            started_at: entry.popped_at,
            number: entry.failures + 1,
        })
    }

    pub(crate) fn pending(&self) -> Pending {
        let active = self.ready.len()
            + self
                .passed_over
                .values()
                .map(ReadyQueue::len)
                .sum::<usize>();
        let unschedulable = self.unschedulable.len();
        Pending {
            active,
            backoff: self.timers.len().saturating_sub(unschedulable),
            unschedulable,
        }
    }

    pub(crate) fn remove(&mut self, key: &Key) {
        if let Some(entry) = self.entries.remove(key) {
            self.unlink(key, &entry.state);
        }
    }

    /// The next pod to schedule. The caller must report the outcome with [`Self::failed`],
    /// [`Self::unschedulable`] or [`Self::remove`].
    pub(crate) fn pop(&mut self, now: Timestamp) -> Option<Key> {
        while let Some((at, key)) = self.timers.first().cloned() {
            if at > now {
                break;
            }
            self.again(&key);
        }

        // Set these pods aside, so that later calls need not skip them again.
        while self
            .ready
            .first()
            .is_some_and(|(_, key)| !self.has_room(&key.namespace))
        {
            let first = self.ready.pop_first()?;
            self.passed_over
                .entry(first.1.namespace.clone())
                .or_default()
                .insert(first);
        }

        let resumed = self
            .passed_over
            .iter()
            .filter(|(namespace, _)| self.has_room(namespace));
        let (_, key) = resumed
            .filter_map(|(_, pods)| pods.first())
            .chain(self.ready.first())
            .min()
            .cloned()?;

        self.transition(&key, |_| State::InFlight);
        self.entries.get_mut(&key)?.popped_at = now;
        Some(key)
    }

    fn has_room(&self, namespace: &str) -> bool {
        self.bindings
            .get(namespace)
            .is_none_or(|bindings| *bindings < limits::BINDINGS_PER_NAMESPACE_MAX)
    }

    pub(crate) fn binding_started(&mut self, namespace: &str) {
        *self.bindings.entry(namespace.to_owned()).or_default() += 1;
    }

    pub(crate) fn binding_ended(&mut self, namespace: &str) {
        let bindings = self
            .bindings
            .get_mut(namespace)
            .expect("only a binding that has started ends");
        *bindings -= 1;
        if *bindings == 0 {
            self.bindings.remove(namespace);
        }
    }

    /// Marks a pod as unschedulable. `cycle` is the value of [`Self::cycle`] before the decision:
    /// if the cluster has changed since, the pod is only in backoff.
    pub(crate) fn unschedulable(&mut self, key: &Key, cycle: u64, now: Timestamp) {
        self.back_off(key, now);
        if cycle == self.cycle {
            self.transition(key, |_| State::Unschedulable {
                until: now + limits::UNSCHEDULABLE_RETRY,
            });
        } else {
            self.transition(key, |entry| State::BackingOff {
                until: entry.backoff_until,
            });
        }
    }

    /// Like [`Self::unschedulable`], for a pod whose victims are leaving. Its backoff starts again,
    /// or the room that they free would stay empty for as long as the pod has last waited.
    pub(crate) fn has_preempted(&mut self, key: &Key, cycle: u64, now: Timestamp) {
        if let Some(entry) = self.entries.get_mut(key) {
            entry.backoffs = 0;
        }
        self.unschedulable(key, cycle, now);
    }

    /// Marks a pod whose claims are missing or not bound yet. It continues without a backoff once
    /// [`Self::claims_changed`] accepts it, because nothing else can help.
    pub(crate) fn incomplete(&mut self, key: &Key, now: Timestamp) {
        self.transition(key, |_| State::Incomplete {
            until: now + limits::UNSCHEDULABLE_RETRY,
        });
    }

    /// Retries a pod after its backoff, because it or one of its claims has changed.
    pub(crate) fn wake(&mut self, key: &Key, now: Timestamp) {
        if self.unschedulable.contains(key) || self.incomplete.contains(key) {
            self.activate(key, now);
        }
    }

    /// Retries a pod at that time, whatever changes before.
    pub(crate) fn defer(&mut self, key: &Key, until: Timestamp) {
        self.transition(key, |_| State::BackingOff { until });
    }

    /// Retries the pods that wait for claims, if `is_affected`.
    pub(crate) fn claims_changed(&mut self, is_affected: impl Fn(&Key) -> bool) {
        let keys: Vec<Key> = self
            .incomplete
            .iter()
            .filter(|key| is_affected(key))
            .cloned()
            .collect();
        keys.iter().for_each(|key| self.again(key));
    }

    /// The attempt was based on an outdated view, so the pod is next.
    pub(crate) fn again(&mut self, key: &Key) {
        self.transition(key, |entry| State::Ready {
            order: (-i64::from(entry.priority), entry.arrival),
        });
    }

    /// The attempt failed for other reasons than a lack of nodes.
    pub(crate) fn failed(&mut self, key: &Key, now: Timestamp) {
        self.back_off(key, now);
        self.transition(key, |entry| State::BackingOff {
            until: entry.backoff_until,
        });
    }

    /// Retries a pod after a backoff, if it is waiting for a change.
    pub(crate) fn retry_early(&mut self, key: &Key, now: Timestamp) {
        if self.unschedulable.contains(key) {
            self.activate(key, now);
        } else if self.incomplete.contains(key) {
            // It stays incomplete, so that a change of its claims still ends the wait at once.
            self.back_off(key, now);
            self.transition(key, |entry| State::Incomplete {
                until: entry.backoff_until,
            });
        }
    }

    /// Retries unschedulable pods, because a change may help them.
    pub(crate) fn cluster_changed(&mut self, now: Timestamp) {
        self.changed_for(now, |_| true);
    }

    /// Retries the unschedulable pods that a change `may_help`.
    pub(crate) fn changed_for(&mut self, now: Timestamp, may_help: impl Fn(&Key) -> bool) {
        self.cycle += 1;
        let keys: Vec<Key> = self
            .unschedulable
            .iter()
            .filter(|key| may_help(key))
            .cloned()
            .collect();
        for key in keys {
            self.activate(&key, now);
        }
    }

    pub(crate) fn cycle(&self) -> u64 {
        self.cycle
    }

    /// When the next pod becomes ready without a change.
    pub(crate) fn next_timer(&self) -> Option<Timestamp> {
        self.timers.first().map(|(at, _)| *at)
    }

    fn activate(&mut self, key: &Key, now: Timestamp) {
        self.transition(key, |entry| {
            if entry.backoff_until <= now {
                State::Ready {
                    order: (-i64::from(entry.priority), entry.arrival),
                }
            } else {
                State::BackingOff {
                    until: entry.backoff_until,
                }
            }
        });
    }

    fn back_off(&mut self, key: &Key, now: Timestamp) {
        if let Some(entry) = self.entries.get_mut(key) {
            let delay =
                Backoff::new(limits::BACKOFF_FIRST, limits::BACKOFF_MAX).delay(entry.backoffs);
            entry.backoff_until = now + delay;
            entry.failures += 1;
            entry.backoffs += 1;
        }
    }

    fn transition(&mut self, key: &Key, choose: impl FnOnce(&Entry) -> State) {
        let Some(entry) = self.entries.get_mut(key) else {
            return;
        };
        let state = choose(entry);
        let old = std::mem::replace(&mut entry.state, state.clone());
        self.unlink(key, &old);

        if matches!(state, State::Unschedulable { .. }) {
            self.unschedulable.insert(key.clone());
        } else if matches!(state, State::Incomplete { .. }) {
            self.incomplete.insert(key.clone());
        }

        match state {
            State::Ready { order } => {
                self.ready.insert((order, key.clone()));
            }
            State::BackingOff { until }
            | State::Unschedulable { until }
            | State::Incomplete { until } => {
                self.timers.insert((until, key.clone()));
            }
            State::InFlight => {}
        }
    }

    fn unlink(&mut self, key: &Key, state: &State) {
        self.unschedulable.remove(key);
        self.incomplete.remove(key);

        match state {
            State::Ready { order } => {
                let position = (*order, key.clone());
                self.ready.remove(&position);
                if self
                    .passed_over
                    .get_mut(&key.namespace)
                    .is_some_and(|pods| pods.remove(&position) && pods.is_empty())
                {
                    self.passed_over.remove(&key.namespace);
                }
            }
            State::BackingOff { until }
            | State::Unschedulable { until }
            | State::Incomplete { until } => {
                self.timers.remove(&(*until, key.clone()));
            }
            State::InFlight => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn key(name: &str) -> Key {
        Key::new("a", name)
    }

    fn add(queue: &mut PendingQueue, name: &str, priority: i32) {
        queue.add(&key(name), &format!("uid-{name}"), priority, false, at(0));
    }

    #[test]
    fn pods_are_ordered_by_priority_and_arrival() {
        let mut queue = PendingQueue::default();
        add(&mut queue, "b", 0);
        add(&mut queue, "a", 0);
        add(&mut queue, "c", 10);
        let order: Vec<String> = std::iter::from_fn(|| queue.pop(at(0)))
            .map(|k| k.name)
            .collect();
        assert_eq!(order, ["c", "b", "a"]);
    }

    #[test]
    fn an_unschedulable_pod_waits_for_a_change_and_its_backoff() {
        let mut queue = PendingQueue::default();
        add(&mut queue, "a", 0);
        let popped = queue.pop(at(0)).unwrap();
        queue.unschedulable(&popped, queue.cycle(), at(0));
        assert!(queue.pop(at(60)).is_none(), "nothing has changed");

        queue.cluster_changed(at(60));
        assert_eq!(queue.pop(at(60)), Some(key("a")));
        queue.unschedulable(&key("a"), queue.cycle(), at(60));
        queue.cluster_changed(at(61));
        assert!(
            queue.pop(at(61)).is_none(),
            "the second backoff is two seconds"
        );
        assert_eq!(queue.next_timer(), Some(at(62)));
        assert_eq!(queue.pop(at(62)), Some(key("a")));
    }

    #[test]
    fn a_pod_that_has_preempted_others_has_the_shortest_backoff_again() {
        let mut queue = PendingQueue::default();
        add(&mut queue, "a", 0);
        for minute in 0..5 {
            let popped = queue.pop(at(60 * minute)).unwrap();
            queue.failed(&popped, at(60 * minute));
        }

        let popped = queue.pop(at(300)).unwrap();
        queue.has_preempted(&popped, queue.cycle(), at(300));
        queue.cluster_changed(at(300));
        assert_eq!(queue.next_timer(), Some(at(301)));
        assert_eq!(queue.attempt(&popped).unwrap().number, 7);
    }

    #[test]
    fn a_change_may_help_some_pods_only() {
        let mut queue = PendingQueue::default();
        for name in ["a", "b"] {
            add(&mut queue, name, 0);
            let popped = queue.pop(at(0)).unwrap();
            queue.unschedulable(&popped, queue.cycle(), at(0));
        }
        queue.changed_for(at(5), |pod| pod.name == "b");
        assert_eq!(queue.pop(at(5)), Some(key("b")));
        assert!(queue.pop(at(5)).is_none());
    }

    #[test]
    fn a_pod_continues_at_once_when_its_claims_have_changed() {
        let mut queue = PendingQueue::default();
        add(&mut queue, "a", 0);
        for _ in 0..5 {
            let popped = queue.pop(at(0)).unwrap();
            queue.incomplete(&popped, at(0));
            queue.cluster_changed(at(0));
            queue.claims_changed(|pod| pod.name == "b");
            assert!(
                queue.pop(at(0)).is_none(),
                "nothing has changed for this pod"
            );
            queue.claims_changed(|pod| pod.name == "a");
        }

        assert_eq!(queue.pop(at(0)), Some(key("a")));
    }

    #[test]
    fn a_change_during_the_attempt_is_not_missed() {
        let mut queue = PendingQueue::default();
        add(&mut queue, "a", 0);
        let popped = queue.pop(at(0)).unwrap();
        let cycle = queue.cycle();
        queue.cluster_changed(at(0));
        queue.unschedulable(&popped, cycle, at(0));
        assert_eq!(queue.pop(at(1)), Some(key("a")));
    }

    #[test]
    fn an_unschedulable_pod_is_retried_eventually() {
        let mut queue = PendingQueue::default();
        add(&mut queue, "a", 0);
        let popped = queue.pop(at(0)).unwrap();
        queue.unschedulable(&popped, queue.cycle(), at(0));
        let end = i64::try_from(limits::UNSCHEDULABLE_RETRY.as_secs()).unwrap();
        assert!(queue.pop(at(end - 1)).is_none());
        assert_eq!(queue.pop(at(end)), Some(key("a")));
    }

    #[test]
    fn a_removed_pod_is_not_scheduled_but_a_recreated_one_is() {
        let mut queue = PendingQueue::default();
        add(&mut queue, "a", 0);
        queue.remove(&key("a"));
        assert!(queue.pop(at(0)).is_none());
        add(&mut queue, "a", 0);
        queue.pop(at(0)).unwrap();
        queue.add(&key("a"), "another", 0, false, at(0));
        assert_eq!(queue.pop(at(0)), Some(key("a")));
    }

    #[test]
    fn a_changed_spec_triggers_a_retry() {
        let mut queue = PendingQueue::default();
        add(&mut queue, "a", 0);
        let popped = queue.pop(at(0)).unwrap();
        queue.unschedulable(&popped, queue.cycle(), at(0));
        queue.add(&key("a"), "uid-a", 0, true, at(5));
        assert_eq!(queue.pop(at(5)), Some(key("a")));
    }

    #[test]
    fn a_namespace_whose_bindings_hang_is_passed_over_and_keeps_its_order() {
        let (mut queue, now) = (PendingQueue::default(), Timestamp::UNIX_EPOCH);
        (0..limits::BINDINGS_PER_NAMESPACE_MAX).for_each(|_| queue.binding_started("slow"));
        let [low, gone, other, high] = [
            ("slow", "low"),
            ("slow", "gone"),
            ("other", "a"),
            ("slow", "high"),
        ]
        .map(|(namespace, name)| Key::new(namespace, name));
        [&low, &gone, &other]
            .into_iter()
            .for_each(|key| queue.add(key, "uid", 0, false, now));
        assert_eq!([queue.pop(now), queue.pop(now)], [Some(other), None]);

        queue.remove(&gone);
        queue.add(&high, "uid", 1, false, now);
        queue.binding_ended("slow");
        assert_eq!(
            [queue.pop(now), queue.pop(now), queue.pop(now)],
            [Some(high), Some(low), None]
        );
        assert!(queue.passed_over.is_empty());
    }
}
