//! Leader failures as clients of the surviving members see them.
//!
//! Puts start at a constant rate through the survivors, and none waits for another. The gap is the
//! longest time without an acknowledged put. At the end, every acknowledged put must have survived,
//! and a watcher must have received each key exactly once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bytes::Bytes;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::kv_client::KvClient;
use kontiki_api::etcdserverpb::watch_client::WatchClient;
use parking_lot::Mutex;
use pb::watch_request::RequestUnion;
use rustix::process::Signal;
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;

use crate::connection::{Connection, persist};
use crate::fault::{Fault, STALL};
use crate::servers::Server;

/// The result of one leader failure.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Trial {
    pub fault: Fault,
    pub server: String,
    pub round: u32,
    /// The longest time without an acknowledged put.
    pub gap_us: u64,
    /// The longest time without an event.
    pub watch_gap_us: u64,
    /// Whether another member was the leader at the end.
    pub new_leader: bool,
    pub acknowledged: usize,
    pub errors: usize,
    pub first_error: Option<String>,
    /// Acknowledged puts that are missing from the store.
    pub lost_writes: usize,
    /// Keys in the store without an event.
    pub lost_events: usize,
    pub doubled_events: usize,
    /// Times of acknowledgements, in milliseconds since the fault.
    pub acknowledged_at_ms: Vec<f64>,
}

/// Puts per second. The gap is accurate to two intervals between puts.
const RATE: u32 = 500;
const BEFORE: Duration = Duration::from_millis(500);
/// Longer than any election with default settings.
const AFTER: Duration = Duration::from_secs(5);
/// The trial ends early if this long after the fault all but the last [`UNANSWERED`] puts have a
/// response.
const SETTLED: Duration = Duration::from_secs(1);
const UNANSWERED: usize = RATE as usize / 20;
const PUT_TIMEOUT: Duration = Duration::from_secs(10);

/// Observations of the puts and the watcher.
#[derive(Default)]
struct Observations {
    acknowledged: BTreeMap<u32, Instant>,
    errors: usize,
    first_error: Option<String>,
    events: Vec<(u32, Instant)>,
}

/// Fails the leader once, then restores the cluster to full strength.
pub(crate) async fn trial(server: &mut Server, fault: Fault, round: u32) -> Result<Trial> {
    let leader = server.leader().await?;
    let (leader_id, _) = server.own_and_leader(leader).await?;
    let survivors: Vec<usize> = (0..server.members())
        .filter(|member| *member != leader)
        .collect();
    let connections =
        futures::future::try_join_all(survivors.iter().map(|member| server.connect_to(*member)))
            .await?;

    let prefix = format!("bench/{fault}/{round:06}/");
    let seen = Arc::new(Mutex::new(Observations::default()));
    let (requests, events) = watch(&connections[0], &prefix).await?;
    let watcher = tokio::spawn(note_events(events, prefix.clone(), seen.clone()));

    let steady = put_through(server, &connections, &prefix, leader, fault, &seen).await?;
    let new_leader = is_replaced(server, survivors[0], leader_id, fault).await?;
    restore(server, leader, fault).await?;

    let stored = stored_keys(&connections[0], &prefix).await?;
    await_events(&seen, &stored).await;
    drop(requests);
    watcher.abort();

    let seen = seen.lock();
    Ok(Trial {
        new_leader,
        ..seen.judge(server.name(), fault, round, steady, &stored)
    })
}

/// Whether the survivor follows a new leader. An election may be in progress, so this waits for up
/// to [`AFTER`].
async fn is_replaced(
    server: &Server,
    survivor: usize,
    old_leader: u64,
    fault: Fault,
) -> Result<bool> {
    let deadline = Instant::now() + AFTER;
    loop {
        let (_, leader) = server.own_and_leader(survivor).await?;
        if leader != 0 && leader != old_leader {
            return Ok(true);
        }
        // A leader can outlast a stalled disk, but none of the other faults.
        if (leader == old_leader && fault == Fault::Disk) || Instant::now() >= deadline {
            return Ok(false);
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Injects the fault, and returns the tasks of faults that end by themselves.
fn fail(server: &Server, leader: usize, fault: Fault) -> Result<JoinSet<Result<()>>> {
    let mut tasks = JoinSet::new();
    match fault {
        Fault::Kill => server.signal(leader, Signal::KILL)?,
        Fault::Term => server.signal(leader, Signal::TERM)?,
        Fault::Stop => server.signal(leader, Signal::STOP)?,
        Fault::Partition => server.link(leader)?.cut()?,
        Fault::Disk => drop(tasks.spawn(server.disk(leader)?.stall(STALL))),
    }
    Ok(tasks)
}

/// Ends the fault, and waits until the old leader serves again.
async fn restore(server: &mut Server, leader: usize, fault: Fault) -> Result<()> {
    match fault {
        Fault::Kill | Fault::Term => return server.restart(leader).await.map(drop),
        Fault::Stop => server.signal(leader, Signal::CONT)?,
        Fault::Partition => server.link(leader)?.mend()?,
        Fault::Disk => {}
    }
    server.await_ready(leader).await
}

async fn watch(
    to: &Connection,
    prefix: &str,
) -> Result<(
    mpsc::Sender<pb::WatchRequest>,
    tonic::Streaming<pb::WatchResponse>,
)> {
    let (requests, waiting) = mpsc::channel(1);
    let create = pb::WatchCreateRequest {
        key: prefix.to_owned().into(),
        range_end: end(prefix),
        ..Default::default()
    };
    requests
        .send(pb::WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        })
        .await?;

    let mut events = WatchClient::new(to.clone())
        .watch(ReceiverStream::new(waiting))
        .await?
        .into_inner();
    // The first response confirms the watch, which then sees every put.
    events
        .message()
        .await?
        .context("the watch ended immediately")?;
    Ok((requests, events))
}

fn end(prefix: &str) -> Bytes {
    format!("{}0", prefix.trim_end_matches('/')).into()
}

fn number(prefix: &str, key: &[u8]) -> Option<u32> {
    std::str::from_utf8(key)
        .ok()?
        .strip_prefix(prefix)?
        .parse()
        .ok()
}

async fn note_events(
    mut events: tonic::Streaming<pb::WatchResponse>,
    prefix: String,
    seen: Arc<Mutex<Observations>>,
) {
    // A broken stream shows up as missing events.
    while let Ok(Some(response)) = events.message().await {
        let now = Instant::now();
        let numbers = response
            .events
            .iter()
            .filter_map(|event| number(&prefix, &event.kv.as_ref()?.key));
        seen.lock()
            .events
            .extend(numbers.map(|number| (number, now)));
    }
}

/// Time of the fault, and end of the constant rate.
#[derive(Clone, Copy, Debug)]
struct Steady {
    failed: Instant,
    until: Instant,
}

/// Puts at a constant rate, and fails the leader after [`BEFORE`].
async fn put_through(
    server: &Server,
    connections: &[Connection],
    prefix: &str,
    leader: usize,
    fault: Fault,
    seen: &Arc<Mutex<Observations>>,
) -> Result<Steady> {
    let begin = Instant::now();
    let mut puts = JoinSet::new();
    let mut failed = None;
    for number in 0.. {
        let due = begin + Duration::from_secs(1) * number / RATE;
        tokio::time::sleep_until(due.into()).await;
        if failed.is_none() && begin.elapsed() >= BEFORE {
            failed = Some((Instant::now(), fail(server, leader, fault)?));
        }

        let settled = || {
            let seen = seen.lock();
            seen.acknowledged.len() + seen.errors + UNANSWERED >= number as usize
        };
        let over = match fault {
            // It ends by itself, and must be observed until then.
            Fault::Disk => false,
            _ => begin.elapsed() >= BEFORE + SETTLED && settled(),
        };
        if over || begin.elapsed() >= BEFORE + AFTER {
            break;
        }

        let mut client = KvClient::new(connections[number as usize % connections.len()].clone());
        let key = format!("{prefix}{number}");
        let seen = seen.clone();
        puts.spawn(async move {
            let put = pb::PutRequest {
                key: key.into(),
                value: "v".into(),
                ..Default::default()
            };
            let outcome = tokio::time::timeout(PUT_TIMEOUT, client.put(put)).await;

            let mut seen = seen.lock();
            let error = match outcome {
                Ok(Ok(_)) => {
                    seen.acknowledged.insert(number, Instant::now());
                    return;
                }
                Ok(Err(status)) => status.message().to_owned(),
                Err(_) => "no response in time".to_owned(),
            };
            seen.errors += 1;
            seen.first_error.get_or_insert(error);
        });
    }

    let until = Instant::now();
    puts.join_all().await;
    let (failed, mut faults) = failed.context("no fault was injected")?;
    while let Some(ended) = faults.join_next().await {
        ended.context("a task of a fault panicked")??;
    }
    Ok(Steady { failed, until })
}

/// The keys in the store, read through a survivor. The return of the old leader may cause another
/// election.
async fn stored_keys(connection: &Connection, prefix: &str) -> Result<BTreeSet<u32>> {
    let range = pb::RangeRequest {
        key: prefix.to_owned().into(),
        range_end: end(prefix),
        keys_only: true,
        ..Default::default()
    };

    let answer =
        persist(|| async { KvClient::new(connection.clone()).range(range.clone()).await }).await;
    let answer = answer
        .context("cannot read the keys of the trial")?
        .into_inner();
    Ok(answer
        .kvs
        .iter()
        .filter_map(|kv| number(prefix, &kv.key))
        .collect())
}

/// Waits until the watcher has received all stored keys, at most [`AFTER`].
async fn await_events(seen: &Mutex<Observations>, stored: &BTreeSet<u32>) {
    let deadline = Instant::now() + AFTER;
    let all = || {
        let seen: BTreeSet<u32> = seen
            .lock()
            .events
            .iter()
            .map(|(number, _)| *number)
            .collect();
        stored.is_subset(&seen)
    };
    while !all() && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

impl Observations {
    fn judge(
        &self,
        server: &str,
        fault: Fault,
        round: u32,
        steady: Steady,
        stored: &BTreeSet<u32>,
    ) -> Trial {
        let mut acknowledged: Vec<Instant> = self.acknowledged.values().copied().collect();
        acknowledged.sort();
        let events: Vec<Instant> = self.events.iter().map(|(_, at)| *at).collect();
        let distinct: BTreeSet<u32> = self.events.iter().map(|(number, _)| *number).collect();
        let failed = steady.failed;
        let relative = |at: &Instant| match at.checked_duration_since(failed) {
            Some(after) => after.as_secs_f64() * 1e3,
            None => -(failed.duration_since(*at).as_secs_f64() * 1e3),
        };

        Trial {
            fault,
            server: server.to_owned(),
            round,
            gap_us: longest(&acknowledged, steady),
            watch_gap_us: longest(&events, steady),
            new_leader: false,
            acknowledged: acknowledged.len(),
            errors: self.errors,
            first_error: self.first_error.clone(),
            lost_writes: self
                .acknowledged
                .keys()
                .filter(|number| !stored.contains(number))
                .count(),
            lost_events: stored.difference(&distinct).count(),
            doubled_events: self.events.len() - distinct.len(),
            acknowledged_at_ms: acknowledged.iter().map(relative).collect(),
        }
    }
}

/// The longest gap between `times` in microseconds, from the fault at the latest. Ignores times
/// after `until`, the end of the constant rate, and counts the gap before it.
fn longest(times: &[Instant], Steady { failed, until }: Steady) -> u64 {
    let start = times.first().map_or(failed, |first| failed.min(*first));
    let times = times.iter().copied().take_while(|at| *at < until);
    let steady = std::iter::once(start).chain(times).chain([until]);
    let gaps = steady
        .clone()
        .zip(steady.skip(1))
        .map(|(one, next)| next.duration_since(one));
    gaps.max()
        .map_or(0, |gap| u64::try_from(gap.as_micros()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_and_losses_are_computed() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let seen = Observations {
            acknowledged: [
                (0, at(0)),
                (1, at(10)),
                (2, at(110)),
                (3, at(120)),
                (5, at(5000)),
            ]
            .into(),
            events: vec![
                (0, at(1)),
                (1, at(11)),
                (1, at(12)),
                (3, at(112)),
                (5, at(5000)),
            ],
            ..Observations::default()
        };
        let steady = Steady {
            failed: at(10),
            until: at(200),
        };
        let trial = seen.judge("a", Fault::Kill, 0, steady, &[0, 1, 3, 4, 5].into());
        // The constant rate ends at 200 ms: later times do not matter, but a gap before that does.
        assert_eq!((trial.gap_us, trial.watch_gap_us), (100_000, 100_000));
        assert_eq!(
            (trial.lost_writes, trial.lost_events, trial.doubled_events),
            (1, 1, 1)
        );
        assert_eq!(trial.acknowledged_at_ms, [-10.0, 0.0, 100.0, 110.0, 4990.0]);
        let steady = Steady {
            failed: at(10),
            until: at(400),
        };
        assert_eq!(
            seen.judge("a", Fault::Kill, 0, steady, &[0].into()).gap_us,
            280_000
        );

        // Without any response, the gap is the whole time since the fault.
        let trial = Observations::default().judge("a", Fault::Kill, 0, steady, &[].into());
        assert_eq!((trial.gap_us, trial.watch_gap_us), (390_000, 390_000));
    }
}
