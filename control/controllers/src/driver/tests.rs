//! The driver with a controller that panics, and an API that never answers for one namespace.

use std::convert::Infallible;

use http::{Request, Response};
use kontiki_informers::action::Action;
use kontiki_informers::events;
use kontiki_informers::events::QueuedEvent;
use kontiki_informers::object::Object as _;
use kontiki_informers::resource::{Key, Resource};
use kube::client::Body;
use serde_json::json;

use super::*;

/// Creates a pod for each Service, and panics where its name says so.
struct Fragile;

impl Controller for Fragile {
    fn name(&self) -> &'static str {
        "fragile"
    }

    fn affected(&self, _cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        if let Changed::Service(change) = changed {
            assert_ne!(change.object().name(), "in-affected");
            keys.push(change.object().key());
        }
    }

    fn reconcile(
        &self,
        _cluster: &Cluster,
        key: &Key,
        _attempt: &Attempt,
        _now: Timestamp,
    ) -> Plan {
        assert_ne!(key.name, "in-reconcile");
        Plan::one(Action::Create {
            resource: Resource::POD,
            namespace: key.namespace.clone(),
            object: json!({}),
        })
    }
}

/// Drives [`Fragile`] until it has created a pod in the namespace `z`. Returns the recorded Events.
async fn run_until_z(services: &[(&str, String)]) -> mpsc::Receiver<QueuedEvent> {
    let shutdown = CancellationToken::new();
    let reached = shutdown.clone();
    let api = tower::service_fn(move |request: Request<Body>| {
        if request.uri().path().contains("/z/") {
            reached.cancel();
        }
        std::future::pending::<Result<Response<Body>, Infallible>>()
    });
    let client = kube::Client::new(api, "default");
    let (queue, recorded) = events::queue();
    let recorder = EventRecorder::new(client.clone(), &queue);
    let objects = services
        .iter()
        .cloned()
        .chain([("z", "last".to_owned())])
        .flat_map(|(namespace, name)| {
            ["Pod", "Service"].map(|kind| {
            let uid = format!("{kind}-{namespace}-{name}");
            json!({"kind": kind, "metadata": {"namespace": namespace, "name": name, "uid": uid}})
        })
        });
    let controller = (
        Box::new(Fragile) as Box<dyn Controller>,
        Executor::new(client, recorder.clone(), None),
    );
    let mut driver = Driver::new(
        Cluster::default().with(objects),
        [controller],
        recorder,
        Clock::start(),
    );
    driver.enqueue(&driver.cluster.all_objects());
    let (_watches, watched) = mpsc::channel(1);
    let running = tokio::time::timeout(
        std::time::Duration::from_secs(60),
        driver.run(watched, shutdown),
    );
    running.await.expect("the last namespace gets its pod");
    recorded
}

#[tokio::test]
async fn a_panic_stays_with_its_object_as_an_event() {
    let mut recorded =
        run_until_z(&[("a", "in-affected".into()), ("a", "in-reconcile".into())]).await;
    for name in ["in-affected", "in-reconcile"] {
        let event = recorded.try_recv().unwrap().1;
        assert_eq!(
            (event.about.kind.as_deref(), event.about.name.as_deref()),
            (Some("Service"), Some(name))
        );
        assert!(
            event.warning && event.message.starts_with("fragile panicked"),
            "{event:?}"
        );
    }
}

#[tokio::test]
async fn a_resync_queues_all_objects_in_batches() {
    let api = tower::service_fn(|_| std::future::pending::<Result<Response<Body>, Infallible>>());
    let recorder = EventRecorder::new(kube::Client::new(api, "default"), &events::queue().0);
    let executor = Executor::new(kube::Client::new(api, "default"), recorder.clone(), None);
    let service = |name: usize| json!({"kind": "Service", "metadata": {"namespace": "a", "name": name.to_string()}});
    let cluster = Cluster::default().with((0..2 * limits::RESYNC_BATCH).map(service));
    let mut driver = Driver::new(
        cluster,
        [(Box::new(Fragile) as _, executor)],
        recorder,
        Clock::start(),
    );
    driver.next_resync = driver.clock.now();
    let mut queued = 0;
    while driver.next_timer() <= driver.clock.now() {
        driver.on_timer();
        let batch = std::iter::from_fn(|| driver.queue.pop(driver.clock.now())).count();
        assert!(batch <= limits::RESYNC_BATCH);
        queued += batch;
    }

    assert_eq!(queued, 2 * limits::RESYNC_BATCH);
}

#[tokio::test]
async fn requests_that_hang_in_one_namespace_hold_up_no_other() {
    run_until_z(&Vec::from_iter(
        (0..limits::PLANS_AT_ONCE_MAX).map(|number| ("slow", number.to_string())),
    ))
    .await;
}
