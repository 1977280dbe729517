//! A writer, a reader and a watcher for each member, which all record into one history.
//!
//! Requests start at a constant rate and never wait for each other, so a gap is the cluster's and
//! not a timeout of ours. Writers and readers stay with their member. A watcher moves on when its
//! member falls silent.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow};
use futures::FutureExt as _;
use futures::future::{OptionFuture, select_ok};
use http::Uri;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::maintenance_client::MaintenanceClient;
use kontiki_history::{
    Client, Delivery, History, Key, Operation, Outcome, Request, Revision, Value, Watch,
};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::application::{self, Pace};
use super::gaps::GAP_LISTED_MIN;
use super::load::Load;
use super::losses;
use super::members::{Endpoint, Members};
use super::observations::{Election, Observations, Poll, is_done, is_write};
use crate::access::Access;
use crate::clean_up;
use crate::connection::{self, Connection};
use crate::units::quantity;

/// Between two attempts to open a watch.
const WATCH_PAUSE: Duration = Duration::from_millis(20);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const KEYS: u16 = 8;
/// Longer than servers work on a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
/// A watcher that gets nothing for this long tries the next member.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// A leader that no member has named for this long is no longer taken as one.
const LEADER_MEMORY: Duration = Duration::from_secs(1);
/// For the last answers, again for the last events, and again for the removal of the keys.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Clients {
    shared: Arc<Shared>,
    /// They end by themselves after `ended`, so that late answers are recorded.
    senders: JoinSet<()>,
    observers: JoinSet<()>,
    /// Of the application, at the start.
    poll_interval: Option<Duration>,
}

struct Shared {
    start: Instant,
    members: Members,
    access: Access,
    load: Load,
    directory: String,
    record: Mutex<Record>,
}

#[derive(Default)]
struct Record {
    history: History,
    elections: Vec<Election>,
    polls: Option<Vec<Poll>>,
    /// When the last request was due.
    ended: Option<Duration>,
    longest_stall: Duration,
    is_store_filling: bool,
    since_last_line: Counts,
}

#[derive(Default)]
struct Counts {
    writes: u32,
    reads: u32,
    events: usize,
    errors: u32,
    slowest: Duration,
    polls: u32,
    failed_polls: u32,
}

impl Clients {
    pub(super) async fn start(
        members: Members,
        access: Access,
        load: Load,
        url: Option<Uri>,
    ) -> Result<Self> {
        let application = match url {
            Some(url) => {
                let pace = Pace::measure(&url).await;
                let pace = pace.with_context(|| format!("--url {url} fails before any fault"))?;
                Some((url, pace))
            }
            None => None,
        };
        let poll_interval = application.as_ref().map(|(_, pace)| pace.interval());

        let directory = format!("bench/failover/{:08x}", rand::random::<u32>());
        let connect = members
            .endpoints
            .iter()
            .map(|endpoint| connection::connect(&access, &endpoint.url));
        let connections = futures::future::try_join_all(connect).await?;
        let revision = Client::new(connections[0].clone())
            .within(&directory)
            .revision()
            .await;
        let revision =
            revision.map_err(|status| anyhow!("cannot read {directory}/: {}", status.message()))?;

        let history = History {
            revision,
            ..History::default()
        };
        let record = Mutex::new(Record {
            history,
            polls: application.as_ref().map(|_| Vec::new()),
            ..Record::default()
        });
        let shared = Arc::new(Shared {
            start: Instant::now(),
            members,
            access,
            load,
            directory,
            record,
        });

        let mut senders = JoinSet::new();
        let mut observers = JoinSet::new();
        for (member, connection) in connections.into_iter().enumerate() {
            senders.spawn(shared.clone().send_requests(member, connection.clone()));
            observers.spawn(shared.clone().follow_status(member, connection));
            observers.spawn(shared.clone().keep_watching(member, revision + 1));
        }
        if let Some((url, pace)) = application {
            senders.spawn(shared.clone().poll_application(url, pace));
        }
        Ok(Self {
            shared,
            senders,
            observers,
            poll_interval,
        })
    }

    pub(super) fn now(&self) -> Duration {
        self.shared.now()
    }

    pub(super) fn leader(&self) -> Option<String> {
        let oldest_s = self.now().saturating_sub(LEADER_MEMORY).as_secs_f64();
        let record = self.shared.record.lock();
        let election = record.elections.last().filter(|it| it.until_s >= oldest_s);
        election.map(|election| election.leader.clone())
    }

    /// Whether each member has acknowledged a write after this time.
    pub(super) fn have_all_written_since(&self, time: Duration) -> bool {
        let oldest = time.saturating_sub(REQUEST_TIMEOUT);
        let record = self.shared.record.lock();
        (0..self.shared.members.endpoints.len()).all(|member| {
            let newest_first = record.history.operations.iter().rev();
            newest_first
                .take_while(|operation| operation.invoked >= oldest)
                .filter(|operation| operation.member == member && operation.completed >= time)
                .any(|operation| is_write(operation) && is_done(operation))
        })
    }

    /// Returns when the database of a member has grown by all that the benchmark may use.
    pub(super) async fn until_store_is_filling(&self) {
        while !self.shared.record.lock().is_store_filling {
            sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) fn introduction(&self) -> String {
        let Shared {
            members, directory, ..
        } = &*self.shared;
        let through = members.reached().join(", ");
        let reached = members.endpoints.len();
        let all = reached + members.missing.len();
        let mut text = format!(
            "writing, reading and watching {directory}/ through {reached} of {all} members: {through}"
        );

        if let Some(interval) = self.poll_interval {
            let interval = quantity(interval.as_secs_f64(), "s");
            text += &format!("\npolling the application at most every {interval}");
        }
        text
    }

    pub(super) fn live_line(&self) -> String {
        let leader = self.leader().unwrap_or_else(|| "unknown".to_owned());
        let mut record = self.shared.record.lock();
        let Counts {
            writes,
            reads,
            events,
            errors,
            slowest,
            polls,
            failed_polls,
        } = std::mem::take(&mut record.since_last_line);

        let application = record
            .polls
            .as_ref()
            .map(|_| format!("  application {}/{polls}", polls - failed_polls));
        format!(
            "{:4.0} s  writes {writes:3}  reads {reads:3}  events {events:4}  errors {errors:3}  slowest {:4} ms{}  \
             leader {leader}",
            self.now().as_secs_f64(),
            slowest.as_millis(),
            application.unwrap_or_default(),
        )
    }

    /// Ends the requests, and gives the watchers time to catch up.
    pub(super) async fn settle(&mut self) -> Result<()> {
        self.shared.record.lock().ended = Some(self.now());
        let _ = timeout(SETTLE_TIMEOUT, async {
            while self.senders.join_next().await.is_some() {}
        })
        .await;

        let caught_up = async {
            while !self.shared.have_watchers_caught_up() {
                sleep(POLL_INTERVAL).await;
            }
        };
        Ok(timeout(SETTLE_TIMEOUT, caught_up).await?)
    }

    pub(super) async fn clean_up(&mut self) -> Result<()> {
        // The deletions are no part of the history.
        self.senders.shutdown().await;
        self.observers.shutdown().await;

        let Shared {
            members,
            access,
            directory,
            ..
        } = &*self.shared;
        let remove = async |endpoint: &Endpoint| {
            let connection = connection::connect(access, &endpoint.url).await?;
            clean_up::remove(&connection, directory).await
        };

        // Through all members at once, because any of them may be frozen.
        let removals = members.endpoints.iter().map(|it| Box::pin(remove(it)));
        let why = match timeout(SETTLE_TIMEOUT, select_ok(removals)).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(error)) => error.root_cause().to_string(),
            Err(_) => "the cluster does not answer".to_owned(),
        };
        Err(anyhow!(
            "the keys stay in the store ({why}): remove them with `etcdctl del --prefix {directory}/`"
        ))
    }

    pub(super) fn stop(self) -> Observations {
        let record = std::mem::take(&mut *self.shared.record.lock());
        Observations {
            members: self.shared.members.reached(),
            missing: self.shared.members.missing.clone(),
            load: self.shared.load,
            ended: record.ended.unwrap_or(self.now()),
            history: record.history,
            elections: record.elections,
            polls: record.polls,
            longest_stall: record.longest_stall,
            ..Observations::default()
        }
    }
}

impl Shared {
    fn now(&self) -> Duration {
        self.start.elapsed()
    }

    fn client(&self, connection: Connection) -> Client<Connection> {
        Client::new(connection)
            .within(&self.directory)
            .value_bytes(self.load.value_bytes())
    }

    /// Starts a task at each interval, and a last one after the end of the run, which shows whether
    /// the cluster serves then. Waits for them all.
    async fn at_intervals<F>(&self, interval: Duration, mut task: impl FnMut(u64) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let mut tasks = JoinSet::new();
        let mut due = self.now();
        for round in 0.. {
            // Timers have steps of a millisecond, so at high rates several rounds are due at once.
            match due.checked_sub(self.now()) {
                Some(early) => sleep(early).await,
                None => tokio::task::coop::consume_budget().await,
            }
            due = self.skip_stall(due) + interval;

            let has_ended = self.record.lock().ended.is_some();
            while tasks.try_join_next().is_some() {}
            tasks.spawn(task(round));
            if has_ended {
                break;
            }
        }
        tasks.join_all().await;
    }

    /// Returns the time from which to go on. To make up for a stall would flood the cluster.
    fn skip_stall(&self, due: Duration) -> Duration {
        let now = self.now();
        let late = now.saturating_sub(due);
        if late < GAP_LISTED_MIN / 2 {
            return due;
        }

        let longest = &mut self.record.lock().longest_stall;
        *longest = late.max(*longest);
        now
    }

    async fn send_requests(self: Arc<Self>, member: usize, connection: Connection) {
        let client = self.client(connection);
        let members = self.members.endpoints.len() as u64;
        let round = |round: u64| {
            let key = Key((round % u64::from(KEYS)) as u16);
            // The checker needs a unique value for each write.
            let put = Request::Put {
                key,
                value: Value(round * members + member as u64),
                lease: None,
            };
            let shared = self.clone();
            let client = client.clone();
            async move {
                tokio::join!(
                    shared.send(&client, member, put),
                    shared.send(&client, member, Request::Get { key })
                );
            }
        };
        self.at_intervals(self.load.interval(), round).await;
    }

    async fn send(&self, client: &Client<Connection>, member: usize, request: Request) {
        // Recorded before the answer, because the run may end first.
        let sending = client.send(&request);
        let invoked = self.now();
        let unknown = Outcome::Unknown("no response".into());
        let index = {
            let operations = &mut self.record.lock().history.operations;
            let outcome = unknown.clone();
            operations.push(Operation {
                client: member,
                member,
                invoked,
                completed: invoked,
                request,
                outcome,
            });
            operations.len() - 1
        };
        let outcome = timeout(REQUEST_TIMEOUT, sending).await.unwrap_or(unknown);

        let record = &mut *self.record.lock();
        let operation = &mut record.history.operations[index];
        let counts = &mut record.since_last_line;
        operation.completed = self.now();
        operation.outcome = outcome;
        match (&operation.request, &operation.outcome) {
            (_, Outcome::Refused(_) | Outcome::Unknown(_)) => return counts.errors += 1,
            (Request::Put { .. }, Outcome::Done(_)) => counts.writes += 1,
            (_, Outcome::Done(_)) => counts.reads += 1,
        }
        counts.slowest = counts.slowest.max(operation.completed - invoked);
    }

    async fn poll_application(self: Arc<Self>, url: Uri, pace: Pace) {
        let pace = Arc::new(Mutex::new(pace));
        let mut ticks_waited = u32::MAX;
        let tick = |_| {
            // Counted in ticks, so that a timer that is a little early skips no poll.
            ticks_waited = ticks_waited.saturating_add(1);
            let is_due =
                application::INTERVAL_MIN.saturating_mul(ticks_waited) >= pace.lock().interval();
            if is_due {
                ticks_waited = 0;
            }

            let poll = is_due.then(|| self.clone().poll_once(url.clone(), pace.clone()));
            OptionFuture::from(poll).map(drop)
        };
        self.at_intervals(application::INTERVAL_MIN, tick).await;
    }

    async fn poll_once(self: Arc<Self>, url: Uri, pace: Arc<Mutex<Pace>>) {
        let sent = self.now();
        let error = application::poll(&url).await.err();
        let error = error.map(|error| format!("{error:#}"));
        if error.is_none() {
            pace.lock().note_answer(sent, self.now() - sent);
        }

        let mut record = self.record.lock();
        record.since_last_line.polls += 1;
        record.since_last_line.failed_polls += u32::from(error.is_some());
        record
            .polls
            .get_or_insert_default()
            .push(Poll { sent, error });
    }

    async fn follow_status(self: Arc<Self>, member: usize, connection: Connection) {
        let mut maintenance = MaintenanceClient::new(connection);
        loop {
            let asking = maintenance.status(pb::StatusRequest {});
            if let Ok(Ok(status)) = timeout(SILENCE_MAX, asking).await {
                self.note_status(member, status.get_ref());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn note_status(&self, member: usize, status: &pb::StatusResponse) {
        let mut record = self.record.lock();
        let room = self.members.endpoints[member].room;
        record.is_store_filling |= room.is_exceeded_by(status.db_size);
        if status.leader == 0 {
            return;
        }

        let now_s = self.now().as_secs_f64();
        match record.elections.last_mut() {
            // A deposed leader may still claim to lead.
            Some(last) if last.term > status.raft_term => {}
            Some(last) if last.term == status.raft_term => last.until_s = now_s,
            _ => record.elections.push(Election {
                at_s: now_s,
                until_s: now_s,
                term: status.raft_term,
                leader: self.members.name(status.leader),
            }),
        }
    }

    async fn keep_watching(self: Arc<Self>, watcher: usize, first: Revision) {
        let endpoints = &self.members.endpoints;
        for member in (0..endpoints.len()).cycle().skip(watcher) {
            let from = resume_from(&self.record.lock().history, watcher).unwrap_or(first);
            let open = async {
                let connection = connection::connect(&self.access, &endpoints[member].url)
                    .await
                    .ok()?;
                self.client(connection).watch(from).await.ok()
            };

            if let Ok(Some(mut watching)) = timeout(SILENCE_MAX, open).await {
                let index = {
                    let watches = &mut self.record.lock().history.watches;
                    watches.push(Watch {
                        client: watcher,
                        member,
                        from,
                        deliveries: Vec::new(),
                    });
                    watches.len() - 1
                };
                while let Ok(Some(delivery)) = timeout(SILENCE_MAX, watching.next()).await {
                    let mut record = self.record.lock();
                    if let Delivery::Events(events) = &delivery {
                        record.since_last_line.events += events.len();
                    }
                    record.history.watches[index]
                        .deliveries
                        .push((self.now(), delivery));
                }
            }
            sleep(WATCH_PAUSE).await;
        }
    }

    fn have_watchers_caught_up(&self) -> bool {
        let history = &self.record.lock().history;
        let newest = losses::newest_change(history);
        (0..self.members.endpoints.len())
            .all(|watcher| resume_from(history, watcher).is_some_and(|next| next > newest))
    }
}

fn resume_from(history: &History, watcher: usize) -> Option<Revision> {
    history
        .watches
        .iter()
        .rfind(|watch| watch.client == watcher)
        .map(Watch::resume_from)
}
