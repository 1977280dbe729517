//! Clients that call the members' gRPC services and record what they see. They reach a partitioned
//! member too.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use kontiki_api::etcdserverpb as pb;
use kontiki_history::{
    Delivery, History, LeaseId, Operation, Outcome, Request, Response, Revision, Watch, Workload,
};

use super::cluster::{Cluster, Machine, POLL};
use super::executor::{below, between, draw, millis, now, one_in};
use super::task::spawn_local;
use super::time::{sleep, timeout};
use super::timeline::count;
use crate::command::Command;

const WATCHERS: usize = 3;
/// Longer than a member works on a request.
pub(super) const TIMEOUT_MAX: Duration = Duration::from_secs(10);

pub(super) type Record = Rc<RefCell<History>>;

pub(super) fn start(cluster: &Rc<Cluster>, record: &Record) {
    for client in 0..cluster.plan.clients {
        spawn_local(send_requests(cluster.clone(), record.clone(), client));
    }
    if cluster.plan.has_leases() {
        for number in 1..=cluster.plan.holders {
            spawn_local(hold_leases(cluster.clone(), record.clone(), number));
        }
    }
    for client in 0..WATCHERS {
        spawn_local(keep_watching(cluster.clone(), record.clone(), client));
    }
}

/// A log entry of about `size` bytes that changes nothing, and so needs no place in the history.
pub(super) fn no_op(size: usize) -> Command {
    Command::DeleteRange(pb::DeleteRangeRequest {
        key: vec![b'~'; size].into(),
        ..Default::default()
    })
}

async fn send_requests(cluster: Rc<Cluster>, record: Record, client: usize) {
    let plan = &cluster.plan;
    let mut workload = Workload::new(client, plan.keys, draw());
    let mut machine = cluster.any();
    loop {
        // Bursts, so that requests meet in the same batch and race each other.
        let pause = if one_in(2) {
            Duration::from_micros(300)
        } else {
            plan.think_time
        };
        let _ = timeout(
            between(Duration::from_micros(10), pause),
            cluster.rush.notified(),
        )
        .await;

        let request = workload.next_request();
        if matches!(request, Request::Grant { .. }) && !plan.has_leases() {
            continue;
        }

        let outcome = send_with_deadline(&machine, &record, client, &request).await;
        if let Some(outcome) = &outcome {
            workload.observe(&request, outcome);
        }
        if matches!(
            (&request, &outcome),
            (Request::Put { .. }, Some(Outcome::Done(_)))
        ) {
            cluster.written.notify_waiters();
        }

        if !matches!(outcome, Some(Outcome::Done(_))) || one_in(4) {
            machine = cluster.any();
        }
    }
}

/// How a client treats its lease.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Holder {
    /// Stays with a member while that answers, as etcd's clients do.
    Roaming,
    /// Asks the leader, and stays with it when it falls silent, and so may be answered by a deposed
    /// leader.
    Loyal,
    /// Renews at the instant of expiry, while the revoke is in flight.
    Late,
}

async fn hold_leases(cluster: Rc<Cluster>, record: Record, number: usize) {
    // A workload's lease ids are far larger.
    for lease in (number as LeaseId..).step_by(cluster.plan.holders) {
        let holder = [Holder::Roaming, Holder::Loyal, Holder::Late][below(3) as usize];
        hold_lease(
            &cluster,
            &record,
            cluster.plan.clients + number,
            lease,
            holder,
        )
        .await;
    }
}

/// Returns when it has heard twice that the lease is gone: the second answer shows whether it has
/// stayed so.
async fn hold_lease(
    cluster: &Cluster,
    record: &Record,
    client: usize,
    lease: LeaseId,
    holder: Holder,
) {
    let ttl_s = 2;
    let mut machine = match cluster.leader() {
        Some(leader) if holder != Holder::Roaming => leader,
        _ => cluster.any(),
    };
    let mut request = Request::Grant { lease, ttl_s };
    let mut is_gone = false;

    while !machine.is_retired.get() {
        let mut pause = millis(100, 600);
        match send_with_deadline(&machine, record, client, &request).await {
            Some(Outcome::Done(Response::NoSuchLease)) if is_gone => return,
            Some(Outcome::Done(Response::NoSuchLease)) => {
                is_gone = true;
                cluster.lease_gone.notify_waiters();
            }
            Some(Outcome::Done(_))
                if holder == Holder::Late && matches!(request, Request::KeepAlive { .. }) =>
            {
                pause = Duration::from_secs(ttl_s as u64);
            }
            Some(Outcome::Done(_)) if holder == Holder::Loyal => {
                machine = cluster.leader().unwrap_or(machine)
            }
            Some(Outcome::Done(_)) => {}
            _ if holder == Holder::Loyal => {}
            _ => machine = cluster.any(),
        }

        sleep(pause).await;
        request = Request::KeepAlive { lease };
        // Otherwise the first holder could last for the whole run.
        if holder != Holder::Late && one_in(20) {
            return;
        }
    }
}

/// A slow request goes on without its client. Otherwise all clients would soon wait for a member
/// that is cut off, and the others would never get ahead of it.
async fn send_with_deadline(
    machine: &Rc<Machine>,
    record: &Record,
    client: usize,
    request: &Request,
) -> Option<Outcome> {
    let machine = machine.clone();
    let record = record.clone();
    let request = request.clone();
    let time_limit = if one_in(2) {
        millis(200, 8000)
    } else {
        TIMEOUT_MAX
    };
    let sending =
        spawn_local(async move { send(&machine, &record, client, &request, time_limit).await });
    timeout(millis(100, 500), sending).await.ok()?.unwrap()
}

/// `None` if the member refuses connections.
pub(super) async fn send(
    machine: &Machine,
    record: &Record,
    client: usize,
    request: &Request,
    time_limit: Duration,
) -> Option<Outcome> {
    let mut call = machine.call(|serving| serving.client.send(request))?;

    // Recorded before the answer, because the run may end first.
    let unknown = Outcome::Unknown("no answer".to_owned());
    let invoked = now();
    let index = record.borrow().operations.len();
    let request = request.clone();
    let outcome = unknown.clone();
    let operation = Operation {
        client,
        member: machine.number,
        invoked,
        completed: invoked,
        request,
        outcome,
    };
    record.borrow_mut().operations.push(operation);

    let outcome = timeout(time_limit, &mut call)
        .await
        .ok()
        .and_then(Result::ok)
        .unwrap_or(unknown);
    // A member notices only sometimes that its client has left.
    if one_in(2) {
        call.abort();
    }

    count(if outcome.is_unknown() {
        "unknown outcomes"
    } else {
        "known outcomes"
    });
    let operation = &mut record.borrow_mut().operations[index];
    operation.completed = now();
    operation.outcome = outcome.clone();
    Some(outcome)
}

async fn keep_watching(cluster: Rc<Cluster>, record: Record, client: usize) {
    let mut from: Revision = 2;
    loop {
        sleep(millis(1, 500)).await;
        // Now and then from far behind.
        let start = if one_in(8) {
            (from - below(200) as Revision).max(2)
        } else {
            from
        };

        let machine = cluster.any();
        let is_slow = one_in(3);
        let Some((index, mut watching)) = watch(&machine, &record, client, start, is_slow) else {
            continue;
        };
        let _ = timeout(millis(100, 10_000), &mut watching).await;
        watching.abort();
        from = record.borrow().watches[index].resume_from();
    }
}

/// Returns the watch's index in the history, and its task.
fn watch(
    machine: &Machine,
    record: &Record,
    client: usize,
    from: Revision,
    is_slow: bool,
) -> Option<(usize, super::task::JoinHandle<()>)> {
    let index = record.borrow().watches.len();
    let shared = record.clone();
    let watching = machine.call(|serving| async move {
        let Ok(mut watching) = serving.client.previous_values(one_in(2)).watch(from).await else {
            return;
        };
        while let Some(delivery) = watching.next().await {
            if let Delivery::Compacted(_) = delivery {
                count("watch cut off by a compaction");
            }
            shared.borrow_mut().watches[index]
                .deliveries
                .push((now(), delivery));
            if is_slow {
                sleep(millis(1, 2000)).await;
            }
            if one_in(10) {
                watching.request_progress();
            }
        }
    })?;

    record.borrow_mut().watches.push(Watch {
        client,
        member: machine.number,
        from,
        deliveries: Vec::new(),
    });
    Some((index, watching))
}

/// Returns once every member has taken a write, answered a linearizable read, and delivered that
/// write to a watch.
pub(super) async fn read_all_members(cluster: &Cluster, record: &Record) {
    let client = cluster.plan.clients;
    let mut workload = Workload::new(client, cluster.plan.keys, draw());
    let mut puts = std::iter::repeat_with(|| workload.next_request())
        .filter(|next| matches!(next, Request::Put { .. }));

    for machine in cluster.machines() {
        while serves(&machine, record, client, &puts.next().unwrap())
            .await
            .is_none()
        {
            sleep(5 * POLL).await;
        }
    }
}

async fn serves(machine: &Machine, record: &Record, client: usize, put: &Request) -> Option<()> {
    let written = send(machine, record, client, put, TIMEOUT_MAX)
        .await?
        .revision()?;
    send(machine, record, client, &Request::List, TIMEOUT_MAX)
        .await?
        .revision()?;

    let replica = machine
        .call(|serving| serving.client.replica(machine.number))?
        .await
        .ok()?
        .ok()?;
    record.borrow_mut().replicas.push(replica);

    let (index, _) = watch(machine, record, client, written, false)?;
    sleep(5 * POLL).await;
    (record.borrow().watches[index].resume_from() > written).then_some(())
}
