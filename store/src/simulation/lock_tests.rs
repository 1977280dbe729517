//! Waiters for a lock or an election whose keys go while they wait, or who ask twice.

use std::rc::Rc;

use futures::future::join;
use kontiki_api::etcdserverpb as pb;
use tonic::Status;

use super::Bug;
use super::cluster::Machine;
use super::contenders::Service;
use super::lease_tests::{grant, revoke};
use super::stories::{MOMENT, check, finds};
use super::task::JoinHandle;
use super::time::{sleep, timeout};
use crate::command::Command;
use crate::ids::LeaseId;

const HOLDER: LeaseId = LeaseId(1);
const WAITER: LeaseId = LeaseId(2);
const NEXT: LeaseId = LeaseId(3);

const SERVICES: [(Service, &str); 2] = [
    (Service::Lock, "mutex: session is expired"),
    (Service::Election, "election: not leader"),
];

type Call = JoinHandle<Result<(), Status>>;

/// Returns once the call has its place in the queue.
async fn enqueue(machine: &Machine, service: Service, lease: LeaseId) -> Call {
    let call = machine.call(|serving| service.acquire(serving.routes, lease.0));
    sleep(MOMENT / 5).await;
    call.unwrap()
}

/// The calls of the holder, of a waiter, and of the next one.
async fn queue(machines: &[Rc<Machine>; 3], service: Service) -> Vec<Call> {
    let mut calls = Vec::new();
    for (machine, lease) in machines.iter().zip([HOLDER, WAITER, NEXT]) {
        grant(machine, lease, 60).await;
        calls.push(enqueue(machine, service, lease).await);
    }
    calls
}

async fn is_refused(call: &mut Call, message: &str) -> bool {
    let answer = call.await.unwrap();
    answer.is_err_and(|status| status.message() == message)
}

#[test]
fn a_waiter_whose_lease_has_ended_does_not_win() {
    for (service, refusal) in SERVICES {
        finds(Bug::WinnerWithoutKey, async move |_, machines| {
            let mut calls = queue(&machines, service).await;

            revoke(&machines[0], WAITER).await;
            revoke(&machines[0], HOLDER).await;

            is_refused(&mut calls[1], refusal).await && calls.remove(2).await.unwrap().is_ok()
        });
    }
}

#[test]
fn a_waiter_neither_wins_with_nor_deletes_the_key_of_a_later_call() {
    for (service, refusal) in SERVICES {
        check(async move |_, machines| {
            let mut calls = queue(&machines, service).await;
            let delete = Command::DeleteRange(pb::DeleteRangeRequest {
                key: "contended/2".into(),
                ..Default::default()
            });
            let deleted = machines[0].call(async |serving| serving.member.propose(delete).await);
            deleted.unwrap().await.unwrap().unwrap();
            let mut later = enqueue(&machines[0], service, WAITER).await;

            revoke(&machines[0], HOLDER).await;
            let is_first_refused = is_refused(&mut calls[1], refusal).await;
            let does_later_wait = timeout(MOMENT, &mut later).await.is_err();
            revoke(&machines[0], NEXT).await;

            is_first_refused && does_later_wait && later.await.unwrap().is_ok()
        });
    }
}

#[test]
fn a_late_withdrawal_spares_the_key_with_which_a_retry_has_won() {
    for (service, _) in SERVICES {
        finds(
            Bug::WithdrawalHitsLaterCall,
            async move |cluster, machines| {
                let mut calls = queue(&machines, service).await;

                let links = machines[1].links().concat();
                let retry = async {
                    calls[1].abort();
                    let retry = enqueue(&machines[0], service, WAITER).await;
                    revoke(&machines[0], HOLDER).await;
                    retry.await.unwrap().is_ok()
                };
                let ((), has_won) = join(cluster.switch.block(&links, 2 * MOMENT), retry).await;

                has_won && timeout(10 * MOMENT, &mut calls[2]).await.is_err()
            },
        );
    }
}

#[test]
fn the_withdrawal_of_a_later_call_spares_the_key_with_which_an_earlier_one_has_won() {
    for (service, _) in SERVICES {
        finds(
            Bug::WithdrawalHitsLaterCall,
            async move |cluster, machines| {
                let mut calls = queue(&machines, service).await;
                let later = enqueue(&machines[2], service, WAITER).await;

                let links = machines[2].links().concat();
                let earlier = async {
                    later.abort();
                    revoke(&machines[0], HOLDER).await;
                    (&mut calls[1]).await.unwrap().is_ok()
                };
                let ((), has_won) = join(cluster.switch.block(&links, 2 * MOMENT), earlier).await;

                has_won && timeout(10 * MOMENT, &mut calls[2]).await.is_err()
            },
        );
    }
}

#[test]
fn a_waiter_that_has_given_up_twice_blocks_nobody() {
    for (service, _) in SERVICES {
        check(async move |_, machines| {
            let mut calls = queue(&machines, service).await;
            let retry = enqueue(&machines[0], service, WAITER).await;

            calls[1].abort();
            retry.abort();
            sleep(MOMENT / 5).await;
            revoke(&machines[0], HOLDER).await;

            timeout(MOMENT, &mut calls[2]).await.is_ok()
        });
    }
}
