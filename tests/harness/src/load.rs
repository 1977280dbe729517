//! Writers that put new keys as fast as they can, and record a [`History`] for its checker.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use kontiki_eventually::{eventually, wait_until};
use kontiki_history::{Client, History, Key, Operation, Request, Revision, Value};
use tokio::task::JoinSet;
use tonic::transport::Channel;

/// A key is put again after this many requests. The checker reserves `u16::MAX`.
const KEYS: u64 = u16::MAX as u64;
const RETRY_PAUSE: Duration = Duration::from_millis(5);

pub struct Load {
    shared: Arc<Shared>,
    writers: JoinSet<Vec<Operation>>,
}

struct Shared {
    start: Instant,
    start_revision: Revision,
    channels: Mutex<Vec<Channel>>,
    sent: AtomicU64,
    acknowledged: AtomicU64,
    stop: AtomicBool,
}

/// The puts of a load that has stopped, in the order of their responses.
pub struct Writes {
    shared: Arc<Shared>,
    operations: Vec<Operation>,
}

impl Load {
    /// Each writer moves on to the next channel after an error.
    pub async fn start(writers: usize, channels: Vec<Channel>) -> Self {
        let mut revision = None;
        eventually("the store serves", async || {
            revision = Client::new(channels[0].clone()).revision().await.ok();
            revision.is_some()
        })
        .await;

        let shared = Arc::new(Shared {
            start: Instant::now(),
            start_revision: revision.unwrap(),
            channels: Mutex::new(channels),
            sent: AtomicU64::new(0),
            acknowledged: AtomicU64::new(0),
            stop: AtomicBool::new(false),
        });
        let writers = (0..writers)
            .map(|writer| shared.clone().write(writer))
            .collect();
        Self { shared, writers }
    }

    /// Adds a member to write to.
    pub fn add(&self, channel: Channel) {
        self.shared.channels.lock().unwrap().push(channel);
    }

    /// Waits until `writes` more writes are acknowledged.
    pub async fn await_progress(&self, writes: u64) {
        let count = || self.shared.acknowledged.load(Ordering::Relaxed);
        let target = count() + writes;
        wait_until("more writes are acknowledged", || count() >= target).await;
    }

    pub async fn stop(self) -> Writes {
        self.shared.stop.store(true, Ordering::Relaxed);
        let mut operations = self.writers.join_all().await.concat();
        operations.sort_by_key(|operation| operation.completed);
        Writes {
            shared: self.shared,
            operations,
        }
    }
}

impl Shared {
    async fn write(self: Arc<Self>, writer: usize) -> Vec<Operation> {
        let mut operations = Vec::new();
        let mut member = writer;
        while !self.stop.load(Ordering::Relaxed) {
            let channel = {
                let channels = self.channels.lock().unwrap();
                member %= channels.len();
                channels[member].clone()
            };
            let number = self.sent.fetch_add(1, Ordering::Relaxed);
            let put = Request::Put {
                key: Key((number % KEYS) as u16),
                value: Value(number),
                lease: None,
            };

            let operation = self.send(writer, member, channel, put).await;
            if is_done(&operation) {
                self.acknowledged.fetch_add(1, Ordering::Relaxed);
            } else {
                member += 1;
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            operations.push(operation);
        }
        operations
    }

    async fn send(
        &self,
        client: usize,
        member: usize,
        channel: Channel,
        request: Request,
    ) -> Operation {
        // A history starts without keys, also after an earlier load on the same store.
        let directory = format!("load-{}", self.start_revision);

        let invoked = self.start.elapsed();
        let outcome = Client::new(channel).within(&directory).send(&request).await;
        Operation {
            client,
            member,
            invoked,
            completed: self.start.elapsed(),
            request,
            outcome,
        }
    }
}

impl Writes {
    pub fn errors(&self) -> usize {
        self.operations.iter().filter(|put| !is_done(put)).count()
    }

    /// The time before each acknowledgement, the shortest first.
    pub fn gaps(&self) -> Vec<Duration> {
        let mut gaps = Vec::new();
        let mut last = Duration::ZERO;
        for put in self.operations.iter().filter(|put| is_done(put)) {
            gaps.push(put.completed - last);
            last = put.completed;
        }

        gaps.sort_unstable();
        gaps
    }

    pub fn longest_gap(&self) -> Duration {
        self.gaps().pop().expect("a write was acknowledged")
    }

    /// Ends the history with a linearizable read of all keys from each of these members. Without
    /// it, the checker could not see a loss.
    pub async fn read_back(&self, members: Vec<Channel>) -> History {
        let mut operations = self.operations.clone();
        assert!(operations.iter().any(is_done), "no write was acknowledged");

        for (member, channel) in members.iter().enumerate() {
            eventually(&format!("member {member} lists the keys"), async || {
                let list = self.shared.send(0, member, channel.clone(), Request::List);
                operations.push(list.await);
                operations.last().is_some_and(is_done)
            })
            .await;
        }
        History {
            revision: self.shared.start_revision,
            operations,
            ..History::default()
        }
    }

    /// For a store that nobody else has written to meanwhile.
    pub async fn assert_nothing_lost(&self, members: Vec<Channel>) {
        kontiki_history::check(&self.read_back(members).await).unwrap();
    }
}

fn is_done(operation: &Operation) -> bool {
    operation.outcome.revision().is_some()
}
