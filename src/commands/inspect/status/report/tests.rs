use std::time::Duration;

use expect_test::{Expect, expect};
use kontiki_admin::text::size;
use kontiki_store::cluster::join::ListedMember;
use kontiki_store::ids::{LogIndex, MemberId};
use kontiki_store::member::Overview;
use serde_json::json;

use super::servers::DAY_S;
use super::*;
use crate::commands::inspect::status::stall::Stall;
use crate::commands::inspect::status::text;

const NOW_S: i64 = 1_800_000_000;

/// Healthy servers `a`, `b` and so on, of which `a` leads.
fn servers(count: u64) -> Vec<SurveyedMember> {
    let listed = |n: u64| ListedMember {
        id: MemberId(n),
        name: char::from(b'a' + u8::try_from(n).unwrap() - 1).to_string(),
        peer_urls: vec![format!("https://10.0.0.{n}:2380")],
    };
    let overview = |n: u64| Overview {
        id: MemberId(n),
        leader: Some(MemberId(1)),
        committed: LogIndex(50_000),
        applied: LogIndex(50_001 - n),
        voters: (1..=count).map(MemberId).collect(),
        size_bytes: 12_000_000,
        quota_bytes: Some(100_000_000),
        note: json!({
            "release": "10.0.0",
            "started_unix_s": NOW_S - DAY_S,
            "backup": {"newest_unix_s": NOW_S - 7200, "interval_s": DAY_S / 2},
            "certificate": {"unix_s": NOW_S + 300 * DAY_S, "file": "member.pem"},
            "authority": {"unix_s": NOW_S + 3000 * DAY_S, "file": "ca.crt"},
        }),
        ..Overview::default()
    };
    (1..=count)
        .map(|n| SurveyedMember {
            member: listed(n),
            answer: Answer::Overview(Box::new(overview(n))),
            stall: None,
            round_trip: Duration::ZERO,
        })
        .collect()
}

fn overview(asked: &mut SurveyedMember) -> &mut Overview {
    let Answer::Overview(overview) = &mut asked.answer else {
        panic!("it is silent")
    };
    overview
}

fn node(name: &str, ready: &str, release: &str) -> Node {
    let status = json!({
        "conditions": [{"type": "Ready", "status": ready}],
        "addresses": [{"type": "InternalIP", "address": "10.0.0.9"}],
        "nodeInfo": {"containerRuntimeVersion": format!("kontiki://{release}")},
    });
    serde_json::from_value(json!({"metadata": {"name": name}, "status": status})).unwrap()
}

fn check(
    asked: &[SurveyedMember],
    nodes: Result<Vec<Node>, String>,
    status: Severity,
    expected: &Expect,
) {
    let now = Timestamp::from_second(NOW_S).unwrap();
    let report = Report::new(asked, nodes, None, now);
    expected.assert_eq(&text::report(&report, now));
    assert_eq!(report.status, status);
}

#[test]
fn a_healthy_cluster_has_no_problems() {
    check(
        &servers(3),
        Ok(vec![node("a", "True", "10.0.0")]),
        Severity::Ok,
        &expect![[r#"
            SERVER  ID  ADDRESS                STATE     LAG  RELEASE  DATABASE
            a       1   https://10.0.0.1:2380  leader    0    10.0.0   12 MB
            b       2   https://10.0.0.2:2380  follower  1    10.0.0   12 MB
            c       3   https://10.0.0.3:2380  follower  2    10.0.0   12 MB

            NODE  ADDRESS   STATE  RELEASE
            a     10.0.0.9  Ready  10.0.0

            Servers:              3 of 3 up; the cluster survives 1 more failure
            Nodes:                1 of 1 ready
            Last backup:          2027-01-15T06:00:00Z (2 h ago)
            Certificates expire:  the servers' on 2027-11-11, the CA's on 2035-04-03

            Not checked: DNS, Ingresses, Services and the container runtime of a, whose release does not report on them.

            No problems.
        "#]],
    );
}

#[test]
fn the_leader_says_what_fills_the_store() {
    let mut asked = servers(3);
    let usage =
        json!({"growthBytes": -2_000_000, "prefixes": [{"name": "/a\u{1b}/", "bytes": 9_000_000}]});
    overview(&mut asked[0]).usage = serde_json::from_value(usage).unwrap();

    let now = Timestamp::from_second(NOW_S).unwrap();
    let text = text::report(&Report::of_servers(&asked, None, now), now);
    let has_row = |title: &str, cell: &str| {
        text.lines()
            .any(|line| line.starts_with(title) && line.ends_with(cell))
    };
    assert!(
        has_row("Growth", &format!("-{}", size(2_000_000))),
        "{text}"
    );
    assert!(
        has_row("Below /a", &size(9_000_000)) && !text.contains('\u{1b}'),
        "{text}"
    );
}

#[test]
fn a_cluster_survives_the_failures_that_leave_a_majority() {
    let survived = |count| Quorum::of(&Member::all(&servers(count))).survives_failures;
    assert_eq!([1, 2, 3, 4, 5].map(survived), [0, 0, 1, 1, 2]);
}

#[test]
fn a_stalled_server_does_not_count() {
    let now = Timestamp::from_second(NOW_S).unwrap();
    let verdict = |asked: &[SurveyedMember]| {
        let text = text::report(&Report::new(asked, Ok(Vec::new()), None, now), now);
        let starts = ["Servers:", "CRITICAL", "WARNING", "  Fix"];
        text.split_inclusive('\n')
            .filter(|line| starts.iter().any(|start| line.starts_with(start)))
            .collect::<String>()
    };
    let mut asked = servers(3);

    asked[1].stall = Some(Stall::Replication(Duration::from_secs(3)));
    expect![[r#"
        Servers:              3 of 3 up, 1 stalled; the cluster survives no further failure
        WARNING: server b is behind, and has stored no entry within 3s
          Fix: run `kontiki check` there, which tests its disk and the path MTU; wait if the leader logs that it is sending a snapshot
    "#]].assert_eq(&verdict(&asked));

    asked[0].stall = Some(Stall::Disk(Duration::from_secs(25)));
    expect![[r#"
        Servers:              3 of 3 up, 2 stalled; no quorum
        CRITICAL: no quorum: 1 of 3 servers store entries, and writes need 2
          Fix: mend one of the servers below
        WARNING: the disk of server a hangs: a write has waited for 25 s
          Fix: read `dmesg` there, and mend the disk
        WARNING: server b is behind, and has stored no entry within 3s
          Fix: run `kontiki check` there, which tests its disk and the path MTU; wait if the leader logs that it is sending a snapshot
    "#]].assert_eq(&verdict(&asked));
}

#[test]
fn a_leader_that_only_refuses_new_connections_still_leads() {
    for (silence, has_quorum) in [(Silence::Clock, true), (Silence::Stopped, false)] {
        let mut asked = servers(3);
        asked[0].answer = Answer::Silent(silence, String::new());

        let quorum = Quorum::of(&Member::all(&asked));
        assert_eq!(quorum.has_quorum, has_quorum);
        assert_eq!(quorum.survives_failures, 0);
    }
}

#[test]
fn a_leader_without_followers_is_no_quorum() {
    let mut asked = servers(3);
    asked[1..]
        .iter_mut()
        .for_each(|one| one.answer = Answer::Silent(Silence::Stopped, "refused".to_owned()));
    check(
        &asked,
        Err("timed out".to_owned()),
        Severity::Critical,
        &expect![[r#"
        SERVER  ID  ADDRESS                STATE   LAG  RELEASE  DATABASE
        a       1   https://10.0.0.1:2380  leader  0    10.0.0   12 MB
        b       2   https://10.0.0.2:2380  down    -    -        -
        c       3   https://10.0.0.3:2380  down    -    -        -

        Servers:              1 of 3 up; no quorum
        Nodes:                unknown
        Last backup:          2027-01-15T06:00:00Z (2 h ago)
        Certificates expire:  the servers' on 2027-11-11, the CA's on 2035-04-03

        CRITICAL: no quorum: 1 of 3 servers answer, and writes need 2
          Fix: start the others; if they are lost for good, run `kontiki recover`
        WARNING: server b at https://10.0.0.2:2380 does not answer: refused
          Fix: start it
        WARNING: server c at https://10.0.0.3:2380 does not answer: refused
          Fix: start it
    "#]],
    );
}

/// The remedies for three servers, of which the last are silent.
fn remedies(silences: &[Silence], nodes: Vec<Node>) -> String {
    let mut asked = servers(3);
    for (one, silence) in asked.iter_mut().rev().zip(silences) {
        one.answer = Answer::Silent(*silence, String::new());
    }

    let report = Report::new(
        &asked,
        Ok(nodes),
        None,
        Timestamp::from_second(NOW_S).unwrap(),
    );
    report.problems.into_iter().map(|it| it.remedy).collect()
}

#[test]
fn recovery_is_advised_only_if_the_others_cannot_have_a_quorum() {
    use Silence::*;

    let all = [Stopped, Unreachable, Hung, Clock, Foreign];
    for pair in all.into_iter().flat_map(|b| all.map(|c| [b, c])) {
        let remedies = remedies(&pair, Vec::new());
        assert_eq!(
            remedies.contains("recover"),
            pair == [Stopped; 2],
            "{pair:?}"
        );
        assert!(!remedies.contains("remove"), "{pair:?}");
    }
}

#[test]
fn removal_is_not_advised_for_a_server_with_signs_of_life() {
    for (silence, ready, is_advised) in [
        (Silence::Stopped, "True", true),
        (Silence::Unreachable, "Unknown", true),
        (Silence::Unreachable, "True", false),
        (Silence::Hung, "Unknown", false),
        (Silence::Clock, "Unknown", false),
    ] {
        let remedies = remedies(&[silence], vec![node("c", ready, "10.0.0")]);
        assert_eq!(remedies.contains("member remove"), is_advised, "{remedies}");
    }
}

#[test]
fn certificates_that_are_out_of_date_point_to_the_clock() {
    use rustls::CertificateError::{ExpiredContext, NotValidYetContext, UnknownIssuer};

    let of = |error: rustls::Error| Silence::of_failure(&error.to_string());
    let time = rustls::pki_types::UnixTime::since_unix_epoch(Duration::ZERO);
    for error in [
        ExpiredContext {
            time,
            not_after: time,
        }
        .into(),
        NotValidYetContext {
            time,
            not_before: time,
        }
        .into(),
        rustls::Error::AlertReceived(rustls::AlertDescription::CertificateExpired),
    ] {
        assert_eq!(of(error), Silence::Clock);
    }
    assert_eq!(of(UnknownIssuer.into()), Silence::Foreign);
}

#[test]
fn each_problem_has_its_remedy() {
    let mut asked = servers(5);
    asked[1].answer = Answer::Older;
    asked[2].answer = Answer::Silent(Silence::Stopped, "\x1b[2Jrefused".to_owned());
    let lagging = overview(&mut asked[3]);
    (lagging.applied, lagging.size_bytes) = (LogIndex(1), 90_000_000);
    lagging.note["certificate"]["unix_s"] = (NOW_S + 3 * DAY_S).into();
    lagging.note["backup"]["last_error"] = "disk full".into();
    for at in [0, 3, 4] {
        overview(&mut asked[at]).note["backup"]["newest_unix_s"] = (NOW_S - 2 * DAY_S).into();
    }
    let nodes = vec![node("b", "True", "9.0.0"), node("c", "Unknown", "10.0.0")];
    check(
        &asked,
        Ok(nodes),
        Severity::Warning,
        &expect![[r#"
            SERVER  ID  ADDRESS                STATE     LAG    RELEASE  DATABASE
            a       1   https://10.0.0.1:2380  leader    0      10.0.0   12 MB
            b       2   https://10.0.0.2:2380  follower  -      older    -
            c       3   https://10.0.0.3:2380  down      -      -        -
            d       4   https://10.0.0.4:2380  follower  49999  10.0.0   90 MB
            e       5   https://10.0.0.5:2380  follower  4      10.0.0   12 MB

            NODE  ADDRESS   STATE     RELEASE
            b     10.0.0.9  Ready     9.0.0
            c     10.0.0.9  NotReady  10.0.0

            Servers:              4 of 5 up; the cluster survives 1 more failure
            Nodes:                1 of 2 ready
            Last backup:          2027-01-13T08:00:00Z (2 days ago)
            Certificates expire:  the servers' on 2027-01-18, the CA's on 2035-04-03

            Not checked: DNS, Ingresses, Services and the container runtime of b, whose release does not report on them.

            WARNING: server c at https://10.0.0.3:2380 does not answer: \u001b[2Jrefused
              Fix: start it; if it is lost, run `kontiki member remove c`
            WARNING: server d is 49999 entries behind
              Fix: check its disk and network
            WARNING: the database of d is at 90 % of its quota
              Fix: delete objects, or restart the servers with a larger --quota-backend-bytes
            WARNING: the certificate member.pem expires in 3 days
              Fix: read the log of d, which could not renew it
            WARNING: a backup of d has failed: disk full
              Fix: run `kontiki backup save` on d once the cause is fixed
            WARNING: the scheduled backups are overdue
              Fix: run `kontiki backup save`
            WARNING: nodes that are not ready: c
              Fix: start the machine, or run `kontiki check` there; if it is lost, run `kubectl delete node NAME`
            WARNING: version skew: a release before 10.0.0 runs on b
              Fix: install the new release there and restart it, one machine at a time
        "#]],
    );
}

#[test]
fn a_node_that_evicts_pods_is_a_problem() {
    let mut full = serde_json::to_value(node("a", "True", "10.0.0")).unwrap();
    full["status"]["conditions"] = json!([
        {"type": "Ready", "status": "True"},
        {"type": "DiskPressure", "status": "True"},
        {"type": "MemoryPressure", "status": "False"},
    ]);
    let nodes = vec![
        serde_json::from_value(full).unwrap(),
        node("b", "True", "10.0.0"),
    ];

    let report = Report::new(
        &servers(3),
        Ok(nodes),
        None,
        Timestamp::from_second(NOW_S).unwrap(),
    );
    let messages = Vec::from_iter(
        report
            .problems
            .iter()
            .map(|problem| problem.message.as_str()),
    );
    assert_eq!(
        messages,
        ["nodes that evict pods for lack of disk space: a"]
    );
    assert_eq!(report.status, Severity::Warning);
}

#[test]
fn a_cluster_with_a_quorum_may_still_be_broken() {
    let mut asked = servers(5);
    asked[4].answer = Answer::Restored;
    overview(&mut asked[0]).note["encryption"] = "".into();
    overview(&mut asked[1]).note["encryption"] = "digest".into();
    overview(&mut asked[2]).note["undecryptable"] = json!(["cannot read /registry/pods/a/b"]);
    overview(&mut asked[3]).note["disk_free_bytes"] = 30_000_000.into();

    let report = Report::new(
        &asked,
        Ok(Vec::new()),
        None,
        Timestamp::from_second(NOW_S).unwrap(),
    );
    let lines = report
        .problems
        .iter()
        .map(|problem| format!("{:?}: {}\n", problem.severity, problem.message));
    expect![[r#"
        Critical: server c cannot read /registry/pods/a/b
        Critical: the cluster was restored on e at https://10.0.0.5:2380, and this server is from before that
        Warning: the disk of server d has only 30 MB free
        Warning: the servers differ in --encryption-provider-config
    "#]]
    .assert_eq(&String::from_iter(lines));
}

#[test]
fn every_disk_needs_room_for_the_largest_state_and_its_growth() {
    let problems = |needs_and_free_mb: &[(u64, Option<u64>)]| {
        let mut asked = servers(needs_and_free_mb.len() as u64);
        for (server, (needs_mb, free_mb)) in asked.iter_mut().zip(needs_and_free_mb) {
            let usage = &mut overview(server).usage;
            usage.snapshot_needs_bytes = needs_mb * 1_000_000;
            usage.disk_free_bytes = free_mb.map(|free| free * 1_000_000);
        }

        let report = Report::of_servers(&asked, None, Timestamp::from_second(NOW_S).unwrap());
        let lines = |problem: &Problem| format!("{}\n{}\n", problem.message, problem.remedy);
        report.problems.iter().map(lines).collect::<String>()
    };

    // The third is of a release that reports neither.
    expect![[r#"
        server b is running out of room to catch up after an outage: a snapshot needs 400 MB of its disk, which has 599 MB free
        free or add more than 1.0 MB of disk space there, or delete objects
    "#]]
    .assert_eq(&problems(&[(400, Some(600)), (10, Some(599)), (0, None)]));
    expect![[r#"
        server b has no room to catch up when it is far behind: a snapshot needs 400 MB of its disk, which has 399 MB free
        free or add more than 201 MB of disk space there, or delete objects
    "#]]
    .assert_eq(&problems(&[(400, Some(600)), (10, Some(399)), (0, None)]));
    assert_eq!(problems(&[(400, Some(200))]), "");
}

fn skew_between(a: &str, b: &str) -> Option<String> {
    let nodes = [node("a", "True", a), node("b", "True", b)];
    skew(&[], &nodes.each_ref().map(NodeRow::of), Some(VERSION)).map(|problem| problem.message)
}

#[test]
fn version_skew_names_the_older_release() {
    for (older, newer) in [
        // What release 0.3.0 reports.
        ("0.2.0", VERSION),
        ("10.0.0-dev+ffffffff", "10.0.0+00000000"),
        ("10.0.9+ffffffff", "10.0.10+00000000"),
        ("10.0.0", "10.1.0-dev"),
    ] {
        let expected = format!("version skew: a release before {newer} runs on b");
        assert_eq!(skew_between(newer, older), Some(expected));
    }
}

#[test]
fn builds_of_one_release_are_skewed_only_if_their_commits_differ() {
    assert_eq!(skew_between("10.0.0+00000000", "10.0.0+00000000"), None);
    assert_eq!(skew_between("10.0.0+00000000", "10.0.0"), None);
    assert_eq!(
        skew_between("10.0.0-dev+ffffffff", "10.0.0-dev+00000000").unwrap(),
        "version skew: a build other than 10.0.0-dev+00000000 runs on a"
    );
}
