//! Floods of requests, and who gets the seats.

use std::time::Duration;

use kontiki_auth::authentication::user::MASTERS;
use kontiki_auth::authorization::{Attributes, ResourceRequest};
use kontiki_kinds::catalog::User;

use super::*;
use crate::limits;

const NOW: Duration = Duration::from_secs(100);

fn flow(level: Level, user: &str) -> Flow {
    Flow {
        level,
        user: user.to_owned(),
        namespace: String::new(),
    }
}

fn ticket(turn: Outcome) -> Ticket {
    match turn {
        Outcome::Run(ticket) | Outcome::Wait(ticket) => ticket,
        Outcome::Refused { .. } => panic!("refused"),
    }
}

#[test]
fn requests_are_classified_like_upstream() {
    let resource = |group, resource, verb| {
        Attributes::Resource(ResourceRequest {
            verb,
            group,
            resource,
            ..ResourceRequest::default()
        })
    };
    let lease = resource("coordination.k8s.io", "leases", "update");
    let pods = resource("", "pods", "list");
    let node = resource("", "nodes", "patch");
    let health = Attributes::Path {
        verb: "get",
        path: "/readyz",
    };
    let version = Attributes::Path {
        verb: "get",
        path: "/version",
    };
    let autoscaler = "system:serviceaccount:kube-system:horizontal-pod-autoscaler";
    for (name, groups, request, expected) in [
        ("admin", &[MASTERS, "system:authenticated"][..], &pods, None),
        (
            "system:anonymous",
            &["system:unauthenticated"],
            &health,
            None,
        ),
        (
            "system:anonymous",
            &["system:unauthenticated"],
            &version,
            Some(Level::CatchAll),
        ),
        (
            "system:node:a",
            &["system:nodes", "system:authenticated"],
            &lease,
            Some(Level::NodeHigh),
        ),
        (
            "system:node:a",
            &["system:nodes", "system:authenticated"],
            &node,
            Some(Level::NodeHigh),
        ),
        (
            "system:node:a",
            &["system:nodes", "system:authenticated"],
            &pods,
            Some(Level::System),
        ),
        (
            "system:kube-scheduler",
            &["system:authenticated"],
            &lease,
            Some(Level::LeaderElection),
        ),
        (
            "system:kube-scheduler",
            &["system:authenticated"],
            &pods,
            Some(Level::WorkloadHigh),
        ),
        (
            "system:serviceaccount:kube-system:job-controller",
            &[
                "system:serviceaccounts",
                "system:serviceaccounts:kube-system",
            ],
            &pods,
            Some(Level::WorkloadHigh),
        ),
        (
            "system:serviceaccount:default:robot",
            &["system:serviceaccounts", "system:serviceaccounts:default"],
            &lease,
            Some(Level::WorkloadLow),
        ),
        (
            "ada",
            &["system:authenticated"],
            &pods,
            Some(Level::GlobalDefault),
        ),
        (
            autoscaler,
            &["system:serviceaccounts:kube-system"],
            &pods,
            None,
        ),
        (
            autoscaler,
            &["system:serviceaccounts:kube-system"],
            &node,
            Some(Level::WorkloadHigh),
        ),
    ] {
        let user = User::new(name, groups.iter().map(|g| (*g).to_owned()).collect());
        assert_eq!(
            classify(&user, request).map(|flow| flow.level),
            expected,
            "{name} {request:?}"
        );
    }
}

#[test]
fn a_flood_in_one_level_leaves_seats_in_the_others() {
    let mut seats = Seats::default();
    while !matches!(
        seats.arrive(flow(Level::CatchAll, "stranger"), NOW),
        Outcome::Refused { .. }
    ) {}
    for level in Level::ALL
        .into_iter()
        .filter(|level| *level != Level::CatchAll)
    {
        assert!(
            matches!(seats.arrive(flow(level, "somebody"), NOW), Outcome::Run(_)),
            "{level:?}"
        );
    }
}

/// Takes all seats that one user may have.
fn take_all(seats: &mut Seats, level: Level, user: &str) -> Vec<Ticket> {
    let mut sitting = Vec::new();
    loop {
        match seats.arrive(flow(level, user), NOW) {
            Outcome::Run(ticket) => sitting.push(ticket),
            Outcome::Wait(one_too_many) => {
                assert!(seats.leave(&one_too_many, NOW).is_empty());
                return sitting;
            }
            Outcome::Refused { .. } => panic!("refused"),
        }
    }
}

#[test]
fn no_user_can_take_all_seats() {
    for level in Level::ALL {
        let mut seats = Seats::default();
        assert!(take_all(&mut seats, level, "flood").len() < level.seats());
        assert!(
            matches!(seats.arrive(flow(level, "ada"), NOW), Outcome::Run(_)),
            "{level:?}"
        );
    }
}

#[test]
fn free_seats_go_to_the_user_with_the_fewest() {
    let mut seats = Seats::default();
    let level = Level::CatchAll;
    let (flood, eve) = (
        take_all(&mut seats, level, "flood"),
        take_all(&mut seats, level, "eve"),
    );
    let mut wait = |user: &str| match seats.arrive(flow(level, user), NOW) {
        Outcome::Wait(ticket) => vec![ticket.number()],
        other => panic!("{user}: {other:?}"),
    };
    let waiting = [wait("flood"), wait("ada"), wait("ada"), wait("bob")];
    // Ada queued before Bob. Then Bob has fewer seats than Ada, and finally the flood has the
    // fewest.
    let next: Vec<Vec<u64>> = flood[..3]
        .iter()
        .map(|ended| seats.leave(ended, NOW))
        .collect();
    assert_eq!(next, [1, 3, 0].map(|at| waiting[at].clone()));
    assert_eq!(seats.leave(&eve[0], NOW), waiting[2]);
}

#[test]
fn abandoned_requests_are_skipped_and_unclaimed_seats_stay_free() {
    let mut seats = Seats::default();
    let level = Level::CatchAll;
    let (first, _) = (
        take_all(&mut seats, level, "a"),
        take_all(&mut seats, level, "b"),
    );
    let gone = ticket(seats.arrive(flow(level, "c"), NOW));
    assert!(seats.leave(&gone, NOW).is_empty());
    assert!(seats.leave(&first[0], NOW).is_empty());
    assert!(matches!(
        seats.arrive(flow(level, "c"), NOW),
        Outcome::Run(_)
    ));
    assert!(matches!(
        seats.arrive(flow(level, "c"), NOW),
        Outcome::Wait(_)
    ));
}

#[test]
fn a_users_queue_is_bounded_and_retry_after_follows_its_pace() {
    let mut seats = Seats::default();
    let level = Level::CatchAll;
    let running = take_all(&mut seats, level, "a");
    let fill = |seats: &mut Seats| {
        let mut waiting = 0;
        loop {
            match seats.arrive(flow(level, "a"), NOW) {
                Outcome::Refused { retry_after_s } => return (waiting, retry_after_s),
                _ => waiting += 1,
            }
        }
    };
    assert_eq!(fill(&mut seats), (limits::WAITING_PER_USER_MAX, 1));
    // Other users are unaffected.
    assert!(matches!(
        seats.arrive(flow(level, "b"), NOW),
        Outcome::Run(_)
    ));
    // Seats were held for eight seconds, so the estimate rises.
    for ended in &running {
        seats.leave(ended, NOW + Duration::from_secs(8));
    }
    let (_, retry_after_s) = fill(&mut seats);
    assert!(
        (2..=limits::RETRY_AFTER_S_MAX).contains(&retry_after_s),
        "{retry_after_s}"
    );
}

#[test]
fn finished_users_leave_no_state() {
    let mut seats = Seats::default();
    for user in 0..1000 {
        let user = ticket(seats.arrive(flow(Level::GlobalDefault, &user.to_string()), NOW));
        seats.leave(&user, NOW);
    }
    assert!(!format!("{seats:?}").contains("999"), "{seats:?}");
}

#[test]
fn writes_that_hang_in_some_namespaces_leave_seats_for_the_others() {
    let mut seats = Seats::default();
    let mut write = |controller: &str, namespace: &str| {
        let request = ResourceRequest {
            verb: "create",
            resource: "pods",
            namespace,
            ..ResourceRequest::default()
        };
        let user = User::new(
            controller,
            vec!["system:serviceaccounts:kube-system".to_owned()],
        );
        seats.arrive(
            classify(&user, &Attributes::Resource(request)).unwrap(),
            NOW,
        )
    };
    for (controller, namespace) in [("sets", "slow"), ("jobs", "slow"), ("jobs", "slower")] {
        while !matches!(write(controller, namespace), Outcome::Refused { .. }) {}
    }
    let mut running = Vec::new();
    let waiting = loop {
        match write("sets", "other") {
            Outcome::Run(ticket) => running.push(ticket),
            other => break ticket(other),
        }
    };
    assert_eq!(running.len(), 5);
    // It does not queue behind the same controller's writes to the slow namespace.
    assert!(seats.leave(&running[0], NOW).contains(&waiting.number()));
}
