//! A client that renews many leases over one stream, as etcd's libraries do.
//!
//! It neglects some of its leases until they run out, and then renews them again. So at any time
//! some expiries are in flight, and renewals race them.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::channel::mpsc;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::lease_client::LeaseClient;
use kontiki_history::{LeaseId, Operation, Outcome, Request, Response};

use super::clients::{Record, TIMEOUT_MAX, send};
use super::cluster::{Cluster, Machine};
use super::executor::{between, millis, now, one_in};
use super::task::{JoinHandle, spawn_local};
use super::time::sleep;
use super::timeline::{count, fail};

const CLIENT: usize = 0;
const LEASES: usize = 16;
const TTL_S: i64 = 2;
const TTL: Duration = Duration::from_secs(TTL_S as u64);

/// The leases that are not known to be gone, each with the time from which it is renewed again.
type Held = Rc<RefCell<BTreeMap<LeaseId, Duration>>>;

pub(super) fn start(cluster: &Rc<Cluster>, record: &Record) {
    let held = Held::default();
    spawn_local(replenish(cluster.clone(), record.clone(), held.clone()));
    spawn_local(keep_renewing(cluster.clone(), record.clone(), held));
}

async fn replenish(cluster: Rc<Cluster>, record: Record, held: Held) {
    for lease in 1..i64::MAX {
        sleep(millis(50, 300)).await;
        if held.borrow().len() >= LEASES {
            continue;
        }

        let machine = cluster.any();
        let record = record.clone();
        let held = held.clone();
        spawn_local(async move {
            let grant = Request::Grant {
                lease,
                ttl_s: TTL_S,
            };
            let outcome = send(&machine, &record, CLIENT, &grant, TTL).await;
            if matches!(outcome, Some(Outcome::Done(_))) {
                held.borrow_mut().insert(lease, Duration::ZERO);
            }
        });
    }
}

/// Stays with a member until that ends the stream, or leaves a renewal unanswered for too long.
async fn keep_renewing(cluster: Rc<Cluster>, record: Record, held: Held) {
    loop {
        sleep(millis(1, 200)).await;
        let Some(mut stream) = Stream::open(&cluster.any(), &record, &held) else {
            continue;
        };

        let patience = between(TTL / 2, TIMEOUT_MAX);
        while stream.is_open() && stream.longest_wait() < patience {
            for (lease, resumed) in held.borrow_mut().iter_mut() {
                if *resumed > now() {
                    continue;
                }

                stream.renew(*lease);
                if one_in(8) {
                    *resumed = now() + between(TTL * 9 / 10, 2 * TTL);
                }
            }
            sleep(millis(200, 700)).await;
        }
    }
}

/// Renews these leases at once on a new stream. Returns the time from the first answer to the last,
/// or `None` if the stream has ended before.
pub(super) async fn burst(
    machine: &Machine,
    record: &Record,
    leases: impl Iterator<Item = LeaseId>,
) -> Option<Duration> {
    let mut stream = Stream::open(machine, record, &Held::default())?;
    let sent: Vec<usize> = leases.map(|lease| stream.renew(lease)).collect();
    stream.requests.close_channel();
    (&mut stream.reader).await.ok()?;

    let answered = |index: &usize| record.borrow().operations[*index].completed;
    let is_complete = stream.unanswered.borrow().is_empty();
    is_complete.then_some(answered(sent.last()?) - answered(sent.first()?))
}

/// One `LeaseKeepAlive` call, whose requests and answers go into the history.
struct Stream {
    member: usize,
    record: Record,
    requests: mpsc::UnboundedSender<pb::LeaseKeepAliveRequest>,
    /// Indexes of operations, oldest first.
    unanswered: Rc<RefCell<VecDeque<usize>>>,
    reader: JoinHandle<()>,
}

impl Stream {
    /// `None` if the member refuses connections.
    fn open(machine: &Machine, record: &Record, held: &Held) -> Option<Self> {
        let (requests, queued) = mpsc::unbounded();
        let unanswered = Rc::new(RefCell::new(VecDeque::new()));

        let reader = {
            let record = record.clone();
            let held = held.clone();
            let unanswered = unanswered.clone();
            machine.call(async move |serving| {
                let mut client = LeaseClient::new(serving.routes);
                let Ok(call) = client.lease_keep_alive(queued).await else {
                    return;
                };

                let mut answers = call.into_inner();
                while let Ok(Some(answer)) = answers.message().await {
                    let oldest = unanswered.borrow_mut().pop_front();
                    let index = oldest.expect("each answer has a request");
                    complete(&mut record.borrow_mut().operations[index], &answer);
                    if answer.ttl == 0 {
                        held.borrow_mut().remove(&answer.id);
                    }
                }
            })?
        };

        Some(Self {
            member: machine.number,
            record: record.clone(),
            requests,
            unanswered,
            reader,
        })
    }

    /// Returns the index of the operation.
    fn renew(&self, lease: LeaseId) -> usize {
        let operations = &mut self.record.borrow_mut().operations;
        let index = operations.len();
        operations.push(Operation {
            client: CLIENT,
            member: self.member,
            invoked: now(),
            completed: now(),
            request: Request::KeepAlive { lease },
            outcome: Outcome::Unknown("no answer".to_owned()),
        });
        self.unanswered.borrow_mut().push_back(index);

        // It fails only if the stream has ended, and the outcome then stays unknown.
        let _ = self
            .requests
            .unbounded_send(pb::LeaseKeepAliveRequest { id: lease });
        index
    }

    fn is_open(&mut self) -> bool {
        (&mut self.reader).now_or_never().is_none()
    }

    fn longest_wait(&self) -> Duration {
        let oldest = self.unanswered.borrow().front().copied();
        oldest.map_or(Duration::ZERO, |index| {
            now() - self.record.borrow().operations[index].invoked
        })
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

fn complete(operation: &mut Operation, answer: &pb::LeaseKeepAliveResponse) {
    if operation.request != (Request::KeepAlive { lease: answer.id }) {
        fail(format!("lease {} is answered out of order", answer.id));
    }

    count("renewals on a shared stream");
    operation.completed = now();
    operation.outcome = Outcome::Done(match answer.ttl {
        0 => Response::NoSuchLease,
        ttl_s => Response::Leased { ttl_s },
    });
}
