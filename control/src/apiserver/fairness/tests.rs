//! Floods of requests, and who gets the seats.

use std::sync::LazyLock;
use std::time::Duration;

use kontiki_auth::authentication::user::MASTERS;
use kontiki_auth::authorization::{Attributes, ResourceRequest};
use kontiki_kinds::catalog::User;
use serde_json::{Value, json};

use super::*;
use crate::limits;

const NOW: Duration = Duration::from_secs(100);

static DEFAULTS: LazyLock<Configuration> = LazyLock::new(Configuration::default);

fn levels() -> impl Iterator<Item = &'static str> {
    DEFAULTS.levels.keys().map(|name| &**name)
}

fn classify(user: &User, request: &Attributes<'_>) -> Option<Flow> {
    DEFAULTS.classify(user, request).flow(user, request)
}

fn flow(level: &str, user: &str) -> Flow {
    Flow {
        level: DEFAULTS.levels[level].clone(),
        id: FlowId {
            distinguisher: Some(user.into()),
            schema: level.into(),
        },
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
            Some("catch-all"),
        ),
        (
            "system:node:a",
            &["system:nodes", "system:authenticated"],
            &lease,
            Some("node-high"),
        ),
        (
            "system:node:a",
            &["system:nodes", "system:authenticated"],
            &node,
            Some("node-high"),
        ),
        (
            "system:node:a",
            &["system:nodes", "system:authenticated"],
            &pods,
            Some("system"),
        ),
        (
            "system:kube-scheduler",
            &["system:authenticated"],
            &lease,
            Some("leader-election"),
        ),
        (
            "system:kube-scheduler",
            &["system:authenticated"],
            &pods,
            Some("workload-high"),
        ),
        (
            "system:serviceaccount:kube-system:job-controller",
            &[
                "system:serviceaccounts",
                "system:serviceaccounts:kube-system",
            ],
            &pods,
            Some("workload-high"),
        ),
        (
            "system:serviceaccount:default:robot",
            &["system:serviceaccounts", "system:serviceaccounts:default"],
            &lease,
            Some("workload-low"),
        ),
        (
            "ada",
            &["system:authenticated"],
            &pods,
            Some("global-default"),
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
            Some("workload-high"),
        ),
    ] {
        let user = User::new(name, groups.iter().map(|g| (*g).to_owned()).collect());
        assert_eq!(
            classify(&user, request)
                .map(|flow| flow.level.name.clone())
                .as_deref(),
            expected,
            "{name} {request:?}"
        );
    }
}

#[test]
fn a_flood_in_one_level_leaves_seats_in_the_others() {
    let mut seats = Seats::default();
    while !matches!(
        seats.arrive(flow("catch-all", "stranger"), NOW),
        Outcome::Refused { .. }
    ) {}
    for level in levels().filter(|level| *level != "catch-all") {
        assert!(
            matches!(seats.arrive(flow(level, "somebody"), NOW), Outcome::Run(_)),
            "{level:?}"
        );
    }
}

/// Takes all seats that one user may have.
fn take_all(seats: &mut Seats, level: &str, user: &str) -> Vec<Ticket> {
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
    for level in levels() {
        let mut seats = Seats::default();
        assert!(take_all(&mut seats, level, "flood").len() < DEFAULTS.levels[level].seats);
        assert!(
            matches!(seats.arrive(flow(level, "ada"), NOW), Outcome::Run(_)),
            "{level:?}"
        );
    }
}

#[test]
fn free_seats_go_to_the_user_with_the_fewest() {
    let mut seats = Seats::default();
    let level = "catch-all";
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
    let level = "catch-all";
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
    let level = "catch-all";
    let running = take_all(&mut seats, level, "a");
    let fill = |seats: &mut Seats| {
        let mut waiting = 0;
        loop {
            match seats.arrive(flow(level, "a"), NOW) {
                Outcome::Refused { retry_after_s, .. } => return (waiting, retry_after_s),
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
        let user = ticket(seats.arrive(flow("global-default", &user.to_string()), NOW));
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

fn stored_level(name: &str, shares: u32, response: &Value) -> Value {
    let limited = json!({"nominalConcurrencyShares": shares, "limitResponse": response});
    json!({"metadata": {"name": name}, "spec": {"type": "Limited", "limited": limited}})
}

/// Matches every request.
fn stored_schema(name: &str, precedence: i64, level: &str) -> Value {
    let catch_all = defaults::schemas().pop().unwrap();
    json!({"metadata": {"name": name}, "spec": {
        "matchingPrecedence": precedence, "priorityLevelConfiguration": {"name": level},
        "rules": catch_all["spec"]["rules"],
    }})
}

fn list(configuration: &Configuration, group: &str, namespace: &str) -> Option<Flow> {
    let user = User::new("ada", vec![group.to_owned()]);
    let request = Attributes::Resource(ResourceRequest {
        verb: "list",
        namespace,
        ..ResourceRequest::default()
    });
    configuration
        .classify(&user, &request)
        .flow(&user, &request)
}

/// Lists until it is refused. Returns how many requests run, how many wait, and the reason.
fn flood(
    seats: &mut Seats,
    configuration: &Configuration,
    namespace: &str,
) -> (usize, usize, Rejection) {
    let mut running = 0;
    let mut waiting = 0;
    loop {
        match seats.arrive(list(configuration, "team", namespace).unwrap(), NOW) {
            Outcome::Run(_) => running += 1,
            Outcome::Wait(_) => waiting += 1,
            Outcome::Refused { reason, .. } => return (running, waiting, reason),
        }
    }
}

#[test]
fn the_lowest_precedence_wins_then_the_name_and_never_a_dangling_schema() {
    let schemas = vec![
        stored_schema("a", 7, "system"),
        stored_schema("c", 6, "system"),
        stored_schema("b", 6, "system"),
        stored_schema("d", 5, "missing"),
    ];
    let configuration = DEFAULTS.successor(schemas, Vec::new());
    assert_eq!(&*list(&configuration, "team", "").unwrap().id.schema, "b");
}

#[test]
fn no_configuration_makes_administrators_wait() {
    let schemas = ["a", "exempt"].map(|name| stored_schema(name, 0, "jail"));
    let levels = ["jail", "exempt"].map(|name| stored_level(name, 0, &json!({"type": "Reject"})));
    let configuration = DEFAULTS.successor(schemas.into(), levels.into());

    assert_eq!(list(&configuration, MASTERS, ""), None);
    let others = flood(&mut Seats::default(), &configuration, "");
    assert_eq!(others, (1, 0, Rejection::ConcurrencyLimit));
}

#[test]
fn a_default_changes_only_once_a_user_has_taken_it_over() {
    for (name, updates, seats) in [
        ("system", "true", limits::SYSTEM_SEATS),
        ("system", "false", 2),
        ("catch-all", "false", limits::CATCH_ALL_SEATS),
    ] {
        let mut level = stored_level(name, 2, &json!({"type": "Reject"}));
        level["metadata"]["annotations"] = json!({"apf.kubernetes.io/autoupdate-spec": updates});
        let configuration = DEFAULTS.successor(Vec::new(), vec![level]);
        assert_eq!(configuration.levels[name].seats, seats, "{name} {updates}");
    }
}

#[test]
fn a_level_in_use_follows_its_configuration() {
    let with_shares = |shares| {
        let mut schema = stored_schema("team", 5, "team");
        schema["spec"]["distinguisherMethod"] = json!({"type": "ByNamespace"});
        let queuing = json!({"queues": 2, "handSize": 1, "queueLengthLimit": 5});
        let level = stored_level(
            "team",
            shares,
            &json!({"type": "Queue", "queuing": queuing}),
        );
        DEFAULTS.successor(vec![schema], vec![level])
    };
    let mut seats = Seats::default();
    let four = with_shares(4);
    assert_eq!(flood(&mut seats, &four, "a"), (3, 5, Rejection::QueueFull));
    let running = ticket(seats.arrive(list(&four, "team", "b").unwrap(), NOW));
    assert_eq!(flood(&mut seats, &four, "b"), (0, 5, Rejection::QueueFull));
    assert_eq!(flood(&mut seats, &four, "c"), (0, 0, Rejection::QueueFull));

    assert!(seats.configure(&with_shares(1), NOW).is_empty());
    assert_eq!(seats.configure(&with_shares(8), NOW).len(), 4);

    // A deleted level drains.
    assert!(seats.configure(&DEFAULTS, NOW).is_empty());
    assert_eq!(seats.leave(&running, NOW).len(), 1);
}
