//! A writer, a reader and a watcher for each member, which all record into one history.
//!
//! Requests start at a constant rate and never wait for each other, so a gap is the cluster's and
//! not a timeout of ours. Writers and readers stay with their member. A watcher moves on when its
//! member falls silent.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow};
use futures::FutureExt as _;
use futures::future::OptionFuture;
use http::Uri;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::maintenance_client::MaintenanceClient;
use kontiki_history::{
    Client, Delivery, History, Key, Operation, Outcome, Request, Revision, Value, Watch,
};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, sleep, timeout};

use super::application::{self, Pace};
use super::findings::{Election, Observations, Poll};
use super::members::Members;
use crate::access::Access;
use crate::clean_up;
use crate::connection::{self, Connection};
use crate::units::quantity;

/// Between the writes through one member, and between its reads. Gaps are accurate to this.
const INTERVAL: Duration = Duration::from_millis(20);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const KEYS: u16 = 8;
/// Longer than servers work on a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
/// A watcher that gets nothing for this long tries the next member.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// For the last answers, and again for the last events.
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
    pub(super) async fn start(members: Members, access: Access, url: Option<Uri>) -> Result<Self> {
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
            .map(|(_, endpoint)| connection::connect(&access, endpoint));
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
            directory,
            record,
        });

        let mut senders = JoinSet::new();
        let mut observers = JoinSet::new();
        for (member, connection) in connections.into_iter().enumerate() {
            senders.spawn(shared.clone().send_requests(member, connection.clone()));
            observers.spawn(shared.clone().follow_leader(connection));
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
        self.shared
            .record
            .lock()
            .elections
            .last()
            .map(|election| election.leader.clone())
    }

    pub(super) fn introduction(&self) -> String {
        let Shared {
            members, directory, ..
        } = &*self.shared;
        let names = members.endpoints.iter().map(|(id, _)| members.name(*id));
        let through = names.collect::<Vec<_>>().join(", ");
        let reached = members.endpoints.len();
        let all = members.names.len();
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
        let endpoints = members
            .endpoints
            .iter()
            .map(|(_, endpoint)| endpoint.clone())
            .collect();
        let removing = async {
            clean_up::remove(
                &connection::connect_to_any(access, endpoints).await?,
                directory,
            )
            .await
        };
        let removed = timeout(2 * SETTLE_TIMEOUT, removing)
            .await
            .context("the cluster does not answer")
            .flatten();
        removed.with_context(|| format!("cannot remove the keys below {directory}/"))
    }

    pub(super) fn stop(self) -> Observations {
        let Record {
            history,
            elections,
            polls,
            ended,
            ..
        } = std::mem::take(&mut *self.shared.record.lock());
        let members = &self.shared.members;
        let members = members
            .endpoints
            .iter()
            .map(|(id, _)| members.name(*id))
            .collect();
        Observations {
            members,
            ended: ended.unwrap_or(self.now()),
            history,
            elections,
            polls,
            steps: Vec::new(),
        }
    }
}

impl Shared {
    fn now(&self) -> Duration {
        self.start.elapsed()
    }

    /// Starts a task at each interval until the end of the run, and then waits for them all.
    async fn at_intervals<F>(&self, interval: Duration, mut task: impl FnMut(u64) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let mut ticks = tokio::time::interval(interval);
        let mut tasks = JoinSet::new();
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        for round in 0.. {
            ticks.tick().await;
            if self.record.lock().ended.is_some() {
                break;
            }
            while tasks.try_join_next().is_some() {}
            tasks.spawn(task(round));
        }
        tasks.join_all().await;
    }

    async fn send_requests(self: Arc<Self>, member: usize, connection: Connection) {
        let client = Client::new(connection).within(&self.directory);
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
        self.at_intervals(INTERVAL, round).await;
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

    async fn follow_leader(self: Arc<Self>, connection: Connection) {
        let mut maintenance = MaintenanceClient::new(connection);
        loop {
            if let Ok(Ok(status)) =
                timeout(SILENCE_MAX, maintenance.status(pb::StatusRequest {})).await
            {
                let pb::StatusResponse {
                    leader,
                    raft_term: term,
                    ..
                } = status.into_inner();
                let elections = &mut self.record.lock().elections;
                if leader != 0 && elections.last().is_none_or(|last| last.term < term) {
                    elections.push(Election {
                        at_s: self.now().as_secs_f64(),
                        term,
                        leader: self.members.name(leader),
                    });
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn keep_watching(self: Arc<Self>, watcher: usize, first: Revision) {
        let endpoints = &self.members.endpoints;
        for member in (0..endpoints.len()).cycle().skip(watcher) {
            let from = resume_from(&self.record.lock().history, watcher).unwrap_or(first);
            let open = async {
                let connection = connection::connect(&self.access, &endpoints[member].1)
                    .await
                    .ok()?;
                Client::new(connection)
                    .within(&self.directory)
                    .watch(from)
                    .await
                    .ok()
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
            sleep(INTERVAL).await;
        }
    }

    fn have_watchers_caught_up(&self) -> bool {
        let history = &self.record.lock().history;
        let newest = super::findings::newest_change(history);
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
