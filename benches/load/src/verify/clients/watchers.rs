//! The watchers of a round. Each kind takes another path through a member: following the newest
//! revision, catching up from disk, waiting for the future, and being held back by flow control.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kontiki_history::{Client, Delivery, Revision, Watch};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::transport::Endpoint;

use super::{POLL_INTERVAL, Shared, in_time};

const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
const ROAMING_LIFETIME: Duration = Duration::from_secs(7);
/// Longer than any fault, so that the watch is still open when its member has caught up.
const LONG_LIFETIME: Duration = Duration::from_secs(60);
const REPLAY_LIFETIME: Duration = Duration::from_millis(300);
const REPLAY_LAG_MAX: Revision = 200;
/// A watch starts from 1 to 32,768 revisions in the future.
const LEAD_EXPONENTS: Range<u32> = 0..16;

const SLOW_WATCHES: u16 = 16;
/// The default of HTTP/2. The other connections have a much larger one.
const SLOW_WINDOW_BYTES: u32 = 65_535;
/// The slow reader pauses after each response for the first part of its time, and then catches up.
const SLOW_PAUSE: Duration = Duration::from_millis(2);
const SLOW_TIME: Duration = Duration::from_secs(4);
const SLOW_LIFETIME: Duration = Duration::from_secs(5);

/// Each member begins with one watcher of each kind.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// It resumes on the next member whenever its watch ends.
    Roaming,
    /// It resumes on the same member.
    Resident,
    /// It starts again and again in the past, often at the revision of the last compaction.
    Replaying,
    /// It starts at a revision that the store has not reached.
    Waiting,
}

const KINDS: [Kind; 4] = [
    Kind::Roaming,
    Kind::Resident,
    Kind::Replaying,
    Kind::Waiting,
];
/// The first so many kinds resume, and so must reach the end of the history.
const RESUMING_KINDS: usize = 2;

pub(super) fn spawn(shared: &Arc<Shared>, tasks: &mut JoinSet<()>) {
    let watcher = |client: usize| Watcher {
        shared: shared.clone(),
        client,
        random: StdRng::seed_from_u64(shared.settings.seed ^ (client as u64) << 32),
    };

    let members = shared.members();
    for client in 0..KINDS.len() * members {
        tasks.spawn(watcher(client).run(KINDS[client / members], client % members));
    }
    // It would make a store that others use buffer its events.
    if shared.settings.guest_in.is_none() {
        tasks.spawn(watcher(KINDS.len() * members).read_slowly());
    }
}

/// A watcher that resumes, and has not yet delivered this revision.
pub(super) fn behind(shared: &Shared, revision: Revision) -> Option<usize> {
    (0..RESUMING_KINDS * shared.members()).find(|client| resume_from(shared, *client) <= revision)
}

fn resume_from(shared: &Shared, client: usize) -> Revision {
    let history = shared.history.lock();
    let last = history.watches.iter().rfind(|watch| watch.client == client);
    last.map_or(history.revision + 1, Watch::resume_from)
}

struct Watcher {
    shared: Arc<Shared>,
    client: usize,
    random: StdRng,
}

impl Watcher {
    async fn run(mut self, kind: Kind, mut member: usize) {
        loop {
            self.watch(kind, member).await;
            sleep(POLL_INTERVAL).await;

            if kind == Kind::Roaming {
                member = (member + 1) % self.shared.members();
            }
        }
    }

    fn first_revision(&mut self, kind: Kind) -> Revision {
        let newest = self.shared.newest.load(Ordering::Relaxed);
        let compacted = self.shared.compacted.load(Ordering::Relaxed);
        match kind {
            Kind::Roaming | Kind::Resident => resume_from(&self.shared, self.client),
            Kind::Replaying if newest - compacted < REPLAY_LAG_MAX && compacted > 0 => compacted,
            Kind::Replaying => (newest - self.random.random_range(0..REPLAY_LAG_MAX)).max(1),
            Kind::Waiting => newest + (1 << self.random.random_range(LEAD_EXPONENTS)),
        }
    }

    async fn watch(&mut self, kind: Kind, member: usize) -> Option<()> {
        let connection = self.shared.connect(member).await?;
        let from = self.first_revision(kind);
        let client = self
            .shared
            .settings
            .client(connection)
            .previous_values(self.client % 2 == 1);
        let mut watching = in_time(client.watch(from)).await?;
        let index = self.begin(member, from);

        let mut progress = tokio::time::interval(PROGRESS_INTERVAL);
        let reading = async {
            loop {
                let delivery = tokio::select! {
                    delivery = watching.next() => delivery?,
                    _ = progress.tick() => {
                        watching.request_progress();
                        continue;
                    }
                };

                let has_arrived = kind == Kind::Waiting && matches!(delivery, Delivery::Events(_));
                self.record(index, delivery);
                if has_arrived {
                    return Some(());
                }
            }
        };
        let lifetime = match kind {
            Kind::Roaming => ROAMING_LIFETIME,
            Kind::Resident | Kind::Waiting => LONG_LIFETIME,
            Kind::Replaying => REPLAY_LIFETIME,
        };
        timeout(lifetime, reading).await.ok()?
    }

    /// Lets many watches compete for one stream that it reads more slowly than they are written.
    async fn read_slowly(mut self) {
        loop {
            let member = self.random.random_range(0..self.shared.members());
            let _ = timeout(SLOW_LIFETIME, self.watch_slowly(member)).await;
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn watch_slowly(&self, member: usize) -> Option<()> {
        let url = self.shared.settings.endpoints[member].clone();
        let endpoint = Endpoint::from_shared(url).ok()?;
        let endpoint = endpoint.initial_stream_window_size(SLOW_WINDOW_BYTES);
        let client = Client::new(in_time(endpoint.connect()).await?);

        let from = self.shared.newest.load(Ordering::Relaxed) + 1;
        let mut watches = in_time(client.watch_multiplexed(from, SLOW_WATCHES)).await?;
        let indexes: Vec<usize> = (0..SLOW_WATCHES)
            .map(|_| self.begin(member, from))
            .collect();

        let slow_until = self.shared.now() + SLOW_TIME;
        loop {
            let (watch, delivery) = watches.next().await?;
            self.record(indexes[watch], delivery);

            if self.shared.now() < slow_until {
                sleep(SLOW_PAUSE).await;
            }
        }
    }

    /// Adds a watch to the history, and returns its index.
    fn begin(&self, member: usize, from: Revision) -> usize {
        let watches = &mut self.shared.history.lock().watches;
        watches.push(Watch {
            client: self.client,
            member,
            from,
            deliveries: Vec::new(),
        });
        watches.len() - 1
    }

    fn record(&self, watch: usize, delivery: Delivery) {
        let watches = &mut self.shared.history.lock().watches;
        watches[watch]
            .deliveries
            .push((self.shared.now(), delivery));
    }
}
