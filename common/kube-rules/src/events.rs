//! Decides how an Event is written: as a new object, or by counting up the one that says the same.
//!
//! `kontiki-events` queues the records and sends the writes.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Event, EventSource, ObjectReference};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};

const INDEXED: &str = "the indexes of a series have only its Events";

/// A Kubernetes event to be recorded.
#[derive(Clone, Debug, PartialEq)]
pub struct EventRecord {
    pub about: ObjectReference,
    pub component: &'static str,
    pub warning: bool,
    pub reason: &'static str,
    pub message: String,
}

/// A request about the Event object `name`.
#[derive(Debug, PartialEq)]
pub enum Write {
    Create {
        name: String,
        event: Box<Event>,
    },
    /// A merge patch.
    Repeat {
        name: String,
        patch: Value,
    },
}

/// Recently written Events.
#[derive(Debug)]
pub struct Series {
    host: Option<String>,
    size_max: usize,
    age_max: Option<Duration>,
    /// The Events by their sequence number, so the oldest comes first.
    written: BTreeMap<u64, Written>,
    by_identity: HashMap<Arc<Identity>, u64>,
    /// Events of different namespaces may have the same name.
    by_name: BTreeSet<(String, u64)>,
    sequence: u64,
    next_sweep: Timestamp,
}

/// Uid, namespace, name and field path of the object; component, reason and message.
type Identity = ([Option<String>; 4], &'static str, &'static str, String);

#[derive(Debug)]
struct Written {
    identity: Arc<Identity>,
    name: String,
    count: i64,
    last: Timestamp,
}

impl EventRecord {
    /// Events about cluster-scoped objects belong to the namespace `default`.
    pub fn namespace(&self) -> &str {
        self.about.namespace.as_deref().unwrap_or("default")
    }

    fn identity(&self) -> Identity {
        let ObjectReference {
            uid,
            namespace,
            name,
            field_path,
            ..
        } = &self.about;
        (
            [uid, namespace, name, field_path].map(Clone::clone),
            self.component,
            self.reason,
            self.message.clone(),
        )
    }
}

impl Series {
    /// `host` is the reporting node, if any. Beyond `size_max` Events the oldest is forgotten. A
    /// repetition that comes more than `age_max` after the previous one is a new Event.
    pub fn new(host: Option<String>, size_max: usize, age_max: Option<Duration>) -> Self {
        Self {
            host,
            size_max,
            age_max,
            written: BTreeMap::new(),
            by_identity: HashMap::new(),
            by_name: BTreeSet::new(),
            sequence: 0,
            next_sweep: Timestamp::MIN,
        }
    }

    pub fn next_write(&mut self, record: &EventRecord, now: Timestamp) -> Write {
        self.sweep(now);

        let identity = record.identity();
        if let Some(&sequence) = self.by_identity.get(&identity) {
            let written = self.written.get_mut(&sequence).expect(INDEXED);
            if self
                .age_max
                .is_none_or(|age_max| written.last + age_max >= now)
            {
                written.count += 1;
                written.last = now;
                let patch = json!({"count": written.count, "lastTimestamp": Time(now)});
                return Write::Repeat {
                    name: written.name.clone(),
                    patch,
                };
            }
            self.remove(sequence);
        }

        // The sequence keeps apart the names of Events from the same instant.
        self.sequence += 1;
        let unique = now.as_nanosecond() + i128::from(self.sequence % 1000);
        let name = format!(
            "{}.{unique:x}",
            record.about.name.as_deref().unwrap_or_default()
        );

        self.insert(Written {
            identity: Arc::new(identity),
            name: name.clone(),
            count: 1,
            last: now,
        });
        Write::Create {
            event: Box::new(self.event(record, &name, now)),
            name,
        }
    }

    /// Forgets an Event object that does not exist, so that the next repetition creates a new one.
    pub fn forget(&mut self, name: &str) {
        let namesakes = (name.to_owned(), 0)..=(name.to_owned(), u64::MAX);
        while let Some(&(_, sequence)) = self.by_name.range(namesakes.clone()).next() {
            self.remove(sequence);
        }
    }

    /// Frees what can no longer be repeated. Most of it is about objects that are long gone.
    fn sweep(&mut self, now: Timestamp) {
        if let Some(age_max) = self.age_max
            && now >= self.next_sweep
        {
            self.next_sweep = now + age_max / 10;
            let expired: Vec<u64> = self
                .written
                .iter()
                .filter(|(_, written)| written.last + age_max < now)
                .map(|(sequence, _)| *sequence)
                .collect();
            for sequence in expired {
                self.remove(sequence);
            }
        }
    }

    /// Adds an Event under the current sequence number, and keeps to `size_max`.
    fn insert(&mut self, written: Written) {
        self.by_identity
            .insert(Arc::clone(&written.identity), self.sequence);
        self.by_name.insert((written.name.clone(), self.sequence));
        self.written.insert(self.sequence, written);

        if self.written.len() > self.size_max
            && let Some(&oldest) = self.written.keys().next()
        {
            self.remove(oldest);
        }
    }

    fn remove(&mut self, sequence: u64) {
        let written = self.written.remove(&sequence).expect(INDEXED);
        self.by_identity.remove(&written.identity);
        self.by_name.remove(&(written.name, sequence));
    }

    fn event(&self, record: &EventRecord, name: &str, now: Timestamp) -> Event {
        let namespace = Some(record.namespace().to_owned());
        let EventRecord {
            about,
            component,
            warning,
            reason,
            message,
        } = record.clone();
        Event {
            metadata: ObjectMeta {
                name: Some(name.to_owned()),
                namespace,
                ..ObjectMeta::default()
            },
            involved_object: about,
            reason: Some(reason.to_owned()),
            message: Some(message),
            type_: Some(if warning { "Warning" } else { "Normal" }.to_owned()),
            source: Some(EventSource {
                component: Some(component.to_owned()),
                host: self.host.clone(),
            }),
            first_timestamp: Some(Time(now)),
            last_timestamp: Some(Time(now)),
            count: Some(1),
            reporting_component: Some(component.to_owned()),
            reporting_instance: Some(self.host.clone().unwrap_or_default()),
            ..Event::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn series() -> Series {
        Series::new(None, 2, Some(Duration::from_secs(600)))
    }

    fn record(message: &str) -> EventRecord {
        let about = ObjectReference {
            name: Some("web".into()),
            namespace: Some("a".into()),
            ..ObjectReference::default()
        };
        EventRecord {
            about,
            component: "test",
            warning: false,
            reason: "Tested",
            message: message.into(),
        }
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn repeated_events_are_counted_and_others_created() {
        let mut series = series();
        let Write::Create { event, .. } = series.next_write(&record("x"), at(100)) else {
            panic!("the first event is created")
        };
        assert_eq!(event.count, Some(1));

        let Write::Repeat { name, patch } = series.next_write(&record("x"), at(101)) else {
            panic!("the second event is a repetition")
        };
        assert_eq!(
            (Some(name), &patch["count"]),
            (event.metadata.name, &json!(2))
        );
        assert!(matches!(
            series.next_write(&record("y"), at(102)),
            Write::Create { .. }
        ));
    }

    #[test]
    fn an_expired_event_is_created_again() {
        let mut series = series();
        let Write::Create { name, .. } = series.next_write(&record("x"), at(100)) else {
            panic!("the event is created")
        };
        series.forget(&name);

        assert!(matches!(
            series.next_write(&record("x"), at(101)),
            Write::Create { .. }
        ));
        assert!(matches!(
            series.next_write(&record("x"), at(702)),
            Write::Create { .. }
        ));
    }

    #[test]
    fn events_that_are_too_old_to_repeat_are_freed() {
        let mut series = series();
        series.next_write(&record("x"), at(100));
        series.next_write(&record("y"), at(701));

        assert_eq!(series.written.len(), 1);
        assert_eq!(series.by_identity.len(), 1);
        assert_eq!(series.by_name.len(), 1);
    }

    #[test]
    fn forgetting_an_event_keeps_the_others_and_makes_room() {
        let mut series = series();
        series.next_write(&record("kept"), at(100));
        let Write::Create { name, .. } = series.next_write(&record("forgotten"), at(100)) else {
            panic!("the event is created")
        };

        series.forget(&name);
        series.next_write(&record("third"), at(101));

        let write = series.next_write(&record("kept"), at(102));
        assert!(matches!(write, Write::Repeat { .. }), "{write:?}");
    }

    #[test]
    fn each_container_has_its_own_event_and_the_oldest_is_forgotten_first() {
        let mut series = series();
        let is_new = ["a", "b", "c", "b", "a"].map(|container| {
            let mut record = record("x");
            record.about.field_path = Some(format!("spec.containers{{{container}}}"));
            matches!(series.next_write(&record, at(100)), Write::Create { .. })
        });
        assert_eq!(is_new, [true, true, true, false, true]);
    }
}
