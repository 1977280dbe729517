//! All changes that any watch has delivered, in the order of their versions.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::kubernetes::{
    Delivery, Event, EventType, Guarantee, History, Name, Object, ResourceVersion, Uid, Violation,
};

pub(super) struct Timeline<'a> {
    pub changes: Vec<Change<'a>>,
    /// Indexes of the changes of each object, in ascending order.
    by_name: BTreeMap<&'a Name, Vec<usize>>,
    removals: BTreeMap<&'a Uid, Vec<usize>>,
}

pub(super) struct Change<'a> {
    pub event: &'a Event,
    pub before: Option<&'a Object>,
    /// When a watch first delivered it.
    pub at: Duration,
}

impl<'a> Timeline<'a> {
    /// Reports each event that does not fit the state that earlier events have left.
    pub(super) fn new(history: &'a History, violations: &mut Vec<Violation>) -> Self {
        let mut events = Vec::new();
        for (at, delivery) in history.watches.iter().flat_map(|watch| &watch.deliveries) {
            if let Delivery::Event(event) = delivery {
                events.push((*at, event));
            }
        }
        events.sort_by_key(|(at, event)| (event.object.version, *at));
        events.dedup_by_key(|(_, event)| event.object.version);

        let mut timeline = Self {
            changes: Vec::new(),
            by_name: BTreeMap::new(),
            removals: BTreeMap::new(),
        };
        for (at, event) in events {
            let before = timeline.state(&event.object.name, event.object.version);
            let change = Change { event, before, at };
            if !change.is_possible() {
                violations.push(Violation {
                    guarantee: Guarantee::Watch,
                    explanation: format!("the watches skip or distort an event: {change}"),
                    operations: Vec::new(),
                    at,
                });
            }
            timeline.push(change);
        }
        timeline
    }

    fn push(&mut self, change: Change<'a>) {
        let index = self.changes.len();
        self.by_name.entry(change.name()).or_default().push(index);
        if change.after().is_none() {
            let uid = &change.event.object.uid;
            self.removals.entry(uid).or_default().push(index);
        }
        self.changes.push(change);
    }

    /// The index of the change that has left the object exactly so.
    pub(super) fn origin(&self, object: &Object) -> Option<usize> {
        let index = self
            .changes
            .binary_search_by_key(&object.version, Change::version)
            .ok()?;
        (self.changes[index].after() == Some(object)).then_some(index)
    }

    /// The indexes of the changes that remove this UID. A correct cluster has one at most.
    pub(super) fn removals(&self, uid: &Uid) -> &[usize] {
        self.removals.get(uid).map_or(&[], Vec::as_slice)
    }

    /// The changes after a version.
    pub(super) fn after(&self, version: ResourceVersion) -> &[Change<'a>] {
        let start = self.changes.partition_point(|it| it.version() <= version);
        &self.changes[start..]
    }

    /// The indexes of one object's changes after a version.
    pub(super) fn later_changes(&self, name: &Name, version: ResourceVersion) -> &[usize] {
        self.split(name, version).1
    }

    pub(super) fn state(&self, name: &Name, version: ResourceVersion) -> Option<&'a Object> {
        self.changes[*self.split(name, version).0.last()?].after()
    }

    fn split(&self, name: &Name, version: ResourceVersion) -> (&[usize], &[usize]) {
        let all = self.by_name.get(name).map_or(&[][..], Vec::as_slice);
        all.split_at(all.partition_point(|&index| self.changes[index].version() <= version))
    }
}

impl<'a> Change<'a> {
    pub(super) fn name(&self) -> &'a Name {
        &self.event.object.name
    }

    pub(super) fn version(&self) -> ResourceVersion {
        self.event.object.version
    }

    pub(super) fn after(&self) -> Option<&'a Object> {
        (self.event.event_type != EventType::Deleted).then_some(&self.event.object)
    }

    fn is_possible(&self) -> bool {
        let object = &self.event.object;
        match (self.event.event_type, self.before) {
            (EventType::Added, before) => before.is_none(),
            (EventType::Modified | EventType::Deleted, None) => false,
            (EventType::Modified, Some(before)) => before.uid == object.uid,
            (EventType::Deleted, Some(before)) => {
                before.uid == object.uid && before.content == object.content
            }
        }
    }
}

impl fmt::Display for Change<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Event { event_type, object } = self.event;
        write!(f, "{event_type:?} {object}")?;

        match self.before {
            Some(before) => write!(f, ", after {} with {}", before.version, before.content),
            None => write!(f, ", which did not exist"),
        }
    }
}
