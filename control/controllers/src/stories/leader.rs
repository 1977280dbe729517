//! The event loops of controllers and scheduler, on a runtime that runs only when it is told to.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::jiff::Timestamp;
use kontiki_informers::events::{self, EventRecorder, QueuedEvent};
use kontiki_informers::panics::PANIC_REASON;
use kontiki_informers::watched::Watched;
use kube::client::Body;
use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use super::api::Request;
use super::clock;
use super::failure::Failure;
use crate::cluster::Cluster;
use crate::driver::Driver;
use crate::io::execute::Executor;
use crate::{ControllersConfig, controllers, limits};

/// Takes the code and the body of an answer.
pub(super) type Reply = oneshot::Sender<(u16, String)>;
type Outbox = Arc<Mutex<Vec<(Request, Reply)>>>;

pub(super) struct Leader {
    /// The open watches by plural, and when their last event arrives.
    pub watches: BTreeMap<&'static str, Timestamp>,
    /// The times at which the world wakes it.
    pub timers: BTreeSet<Timestamp>,
    runtime: Runtime,
    idle: Arc<Notify>,
    loops: [mpsc::Sender<Watched>; 2],
    outbox: Outbox,
    events: mpsc::Receiver<QueuedEvent>,
}

impl Leader {
    pub(super) fn start() -> Self {
        let clock = clock::for_leader();
        let idle = Arc::new(Notify::new());
        let parked = Arc::clone(&idle);
        let runtime = Builder::new_current_thread()
            .enable_time()
            .on_thread_park(move || parked.notify_one())
            .build()
            .unwrap();
        let _context = runtime.enter();

        let config = ControllersConfig {
            // The nodes of stories send no heartbeats.
            node_grace: limits::NODE_GRACE_MAX,
            ..ControllersConfig::default()
        };
        let outbox = Outbox::default();
        let (queue, events) = events::queue();
        let scheduler = client(kontiki_scheduler::NAME, Arc::clone(&outbox));
        let recorder = EventRecorder::new(scheduler.clone(), &queue);

        let controllers = controllers(&config).into_iter().map(|controller| {
            let client = client(controller.name(), Arc::clone(&outbox));
            (controller, Executor::new(client, recorder.clone(), None))
        });
        let driver = Driver::new(Cluster::new(&config), controllers, recorder.clone(), clock);
        let (to_controllers, watched) = mpsc::channel(limits::WATCHED_QUEUE_MAX);
        runtime.spawn(driver.run(watched, CancellationToken::new()));

        let (to_scheduler, watched) = mpsc::channel(limits::WATCHED_QUEUE_MAX);
        runtime.spawn(kontiki_scheduler::run_with_ties(
            scheduler,
            recorder,
            clock,
            config.scheduler_profiles,
            |_| 0,
            watched,
            CancellationToken::new(),
        ));

        Self {
            watches: BTreeMap::new(),
            timers: BTreeSet::new(),
            runtime,
            idle,
            loops: [to_controllers, to_scheduler],
            outbox,
            events,
        }
    }

    pub(super) fn show(&self, event: &Watched) {
        for event_loop in &self.loops {
            event_loop.try_send(event.clone()).unwrap();
        }
    }

    /// Runs until all tasks wait, and returns their new requests.
    pub(super) fn run(&mut self) -> Result<Vec<(Request, Reply)>, Failure> {
        self.runtime.block_on(self.idle.notified());

        if self.loops.iter().any(mpsc::Sender::is_closed) {
            return Err(Failure::LoopPanicked);
        }
        while let Ok((_, event, _)) = self.events.try_recv() {
            if event.reason == PANIC_REASON {
                return Err(Failure::CaughtPanic(event.message));
            }
        }
        Ok(std::mem::take(&mut self.outbox.lock()))
    }
}

fn client(sender: &'static str, outbox: Outbox) -> kube::Client {
    let service = tower::service_fn(move |request: http::Request<Body>| {
        let outbox = Arc::clone(&outbox);
        async move {
            let (head, body) = request.into_parts();
            let body = body.collect_bytes().await.unwrap();
            let body = serde_json::from_slice(&body).unwrap_or_default();
            let path = head.uri.path_and_query().unwrap().as_str();
            let request = Request::new(sender, head.method.as_str(), path, body);

            let (reply, answer) = oneshot::channel();
            outbox.lock().push((request, reply));
            let (code, body) = answer.await.unwrap();
            let response = http::Response::builder().status(code);
            response.body(Body::from(body.into_bytes()))
        }
    });
    kube::Client::new(service, "default")
}
