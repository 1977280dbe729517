//! Keeps a panic with the pod or node that caused it. Otherwise it would end this leader, and every
//! later one.

use k8s_openapi::api::core::v1::{Node, ObjectReference, Pod};
use kontiki_informers::object::Object;
use kontiki_informers::panics::{PANIC_REASON, contained};
use kontiki_informers::resource::Resource;
use kontiki_informers::{object, pods};
use kontiki_rules::events::EventRecord;

use super::Driver;
use crate::NAME;

impl Driver {
    /// After a panic, a pending pod is put aside like an unschedulable one.
    pub(super) fn contain(&mut self, pod: &Pod, work: impl FnOnce(&mut Self)) {
        if contained(|| work(self)).is_some() {
            return;
        }

        self.report_panic(object::reference(&Resource::POD, pod));
        if pods::node_name(pod).is_none() {
            self.view.displace(&pod.key());
            self.queue
                .unschedulable(&pod.key(), self.queue.cycle(), self.clock.now());
        }
    }

    /// After a panic, the node gets no pods until it changes.
    pub(super) fn contain_node(&mut self, node: &Node, work: impl FnOnce(&mut Self)) {
        if contained(|| work(self)).is_none() {
            self.report_panic(object::reference(&Resource::NODE, node));
            self.view.remove_node(node.name());
        }
    }

    fn report_panic(&self, about: ObjectReference) {
        let ObjectReference {
            kind,
            namespace,
            name,
            ..
        } = &about;
        tracing::error!(
            kind,
            namespace,
            name,
            "the scheduler panicked, skipping the object"
        );

        let message =
            "the scheduler panicked on this object and skipped it; this is a bug, see the server's log".into();
        self.events.record(EventRecord {
            about,
            component: NAME,
            warning: true,
            reason: PANIC_REASON,
            message,
        });
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::sync::Arc;

    use kontiki_informers::action::Failure;
    use kontiki_informers::cache::WatchEvent;
    use kontiki_informers::clock::Clock;
    use kontiki_informers::events;
    use kontiki_informers::events::EventRecorder;
    use kontiki_informers::watched::Watched;
    use kube::client::Body;
    use serde_json::json;

    use super::*;
    use crate::profile::Profiles;

    fn driver() -> (Driver, impl FnMut() -> kontiki_rules::events::EventRecord) {
        let api = tower::service_fn(|_| {
            std::future::pending::<Result<http::Response<Body>, Infallible>>()
        });
        let client = kube::Client::new(api, "default");
        let (queue, mut recorded) = events::queue();
        let recorder = EventRecorder::new(client.clone(), &queue);
        let driver = Driver::new(client, recorder, Clock::start(), Profiles::default(), |_| 0);
        (driver, move || recorded.try_recv().unwrap().1)
    }

    #[tokio::test]
    async fn a_failed_binding_leaves_the_room_of_a_namesake() {
        let (mut driver, _) = driver();
        let [old, new]: [Arc<Pod>; 2] = ["old", "new"].map(|uid| {
            serde_json::from_value(json!({"metadata": {"name": "p", "uid": uid}})).unwrap()
        });
        driver.view.place(&new, "node");
        driver.binding = 1;
        driver.queue.binding_started("");

        let gone = Failure::NotFound(String::new());
        driver.bound(&old, "node", Err(gone));
        assert!(driver.view.displace(&new.key()));
    }

    fn internal_error() -> Failure {
        Failure::Rejected {
            code: 500,
            reason: "InternalError".into(),
            message: String::new(),
        }
    }

    #[tokio::test]
    async fn a_binding_that_may_have_committed_keeps_its_room_until_the_next_attempt() {
        let pod: Arc<Pod> = serde_json::from_value(json!({"metadata": {"name": "p"}})).unwrap();
        let after = |failure| {
            let (mut driver, _) = driver();
            driver.pods.feed(WatchEvent::Apply(Arc::clone(&pod)));
            driver.view.place(&pod, "node");
            driver.binding = 1;
            driver.queue.binding_started("");
            driver.bound(&pod, "node", Err(failure));
            driver
        };
        let has_room = |mut driver: Driver| driver.view.displace(&pod.key());

        assert!(!has_room(after(Failure::Conflict(String::new()))));
        assert!(has_room(after(Failure::NoResponse(String::new()))));
        assert!(has_room(after(internal_error())));

        let mut retried = after(internal_error());
        retried.decide_on(Arc::clone(&pod));
        assert!(!has_room(retried));

        let mut terminating = after(internal_error());
        let metadata = json!({"name": "p", "resourceVersion": "2", "deletionTimestamp": "2026-01-01T00:00:00Z"});
        let deleted = serde_json::from_value(json!({"metadata": metadata})).unwrap();
        terminating.feed(Watched::Pod(WatchEvent::Apply(deleted)));
        assert!(!has_room(terminating));
    }

    #[tokio::test]
    async fn a_pod_whose_status_was_not_written_is_retried_after_a_backoff() {
        let stale = Failure::Conflict(String::new());
        for (lacks_claim, failure) in [
            (false, stale.clone()),
            (true, stale),
            (false, internal_error()),
        ] {
            let (mut driver, _) = driver();
            let key = kontiki_informers::resource::Key::new("a", "p");
            let now = driver.clock.now();
            driver.queue.add(&key, "uid", 0, false, now);
            if lacks_claim {
                driver.queue.incomplete(&key, now);
            } else {
                driver.queue.unschedulable(&key, driver.queue.cycle(), now);
            }

            driver.status_written(&key, Err(failure));
            let later = driver.clock.now() + crate::limits::BACKOFF_FIRST;
            assert_eq!(driver.queue.pop(later), Some(key));
        }
    }

    #[tokio::test]
    async fn only_the_latest_status_of_a_pod_waits_behind_the_one_in_flight() {
        let (mut driver, _) = driver();
        let pod: Pod = serde_json::from_value(json!({"metadata": {"name": "p"}})).unwrap();
        for attempt in 1..=3 {
            driver.patch_status(&pod, json!(attempt));
        }
        assert_eq!(driver.running.len(), 1);
        assert_eq!(driver.status_writes[&pod.key()], Some(json!(3)));

        driver.status_written(&pod.key(), Ok(()));
        driver.status_written(&pod.key(), Ok(()));
        assert_eq!(driver.running.len(), 2);
        assert!(driver.status_writes.is_empty());
    }

    #[tokio::test]
    async fn a_pod_that_causes_a_panic_gets_an_event_and_holds_no_room() {
        let (mut driver, mut next_event) = driver();
        let pod: Arc<Pod> =
            serde_json::from_value(json!({"metadata": {"namespace": "a", "name": "odd"}})).unwrap();
        driver.contain(&pod, |driver| {
            driver.view.place(&pod, "node");
            panic!("a bug");
        });
        let event = next_event();

        assert_eq!(
            (event.about.name.as_deref(), event.reason),
            (Some("odd"), PANIC_REASON)
        );
        assert!(!driver.view.displace(&pod.key()));
    }
}
