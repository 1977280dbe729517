use std::time::{Duration, SystemTime};

use expect_test::expect;

use super::Role::{Agent, Server};
use super::*;
use crate::upgrade::message::{Progress, ServiceId};
use crate::upgrade::previous::Previous;

fn digest(digit: &str) -> Digest {
    Digest::parse(&digit.repeat(64)).unwrap()
}

fn new() -> Digest {
    digest("1")
}

fn surveyed(role: Role, name: &str, reply: Reply) -> Surveyed {
    let part = Part {
        role,
        name: name.to_owned(),
    };
    Surveyed { part, reply }
}

/// A part of the service in `dir`, which runs the old program unless `change` says otherwise.
fn reply(role: Role, name: &str, dir: &str, change: impl Fn(&mut Description)) -> Surveyed {
    let mut description = Description {
        installation: Installation {
            host_name: name.to_owned(),
            boot_id: String::new(),
            program: "/usr/bin/kontiki".into(),
        },
        service: ServiceId(dir.into()),
        version: "0.5.0".to_owned(),
        installed: digest("0"),
        owner: None,
        exemption: None,
        on_trial: None,
        progress: Progress {
            runs: Runs::Installed,
            is_guarded: false,
            is_installing: false,
            failure: None,
            waits_for: None,
            pid: Some(1),
        },
        previous: None,
        has_both_parts: dir == "up",
    };
    change(&mut description);
    surveyed(role, name, Reply::Described(Box::new(description)))
}

fn upgrade(replies: Vec<Surveyed>) -> Result<Plan> {
    Plan::new(replies, Some(&new()), &Choice::default())
}

/// An agent that runs release 0.`installed`.0, and has kept 0.`kept`.0 since `second`.
fn keeping(name: &str, installed: &str, kept: &str, second: u64) -> Surveyed {
    reply(Agent, name, "agent", |it| {
        it.installed = digest(installed);
        it.version = format!("0.{installed}.0");
        it.previous = Some(Previous {
            program: digest(kept),
            version: format!("0.{kept}.0"),
            replaced_at: SystemTime::UNIX_EPOCH + Duration::from_secs(second),
        });
    })
}

#[test]
fn a_rollback_undoes_only_the_latest_upgrade() {
    let replies = vec![
        keeping("upgraded", "8", "7", 20),
        keeping("not-reached", "7", "6", 10),
        keeping("further-behind", "6", "5", 1),
        surveyed(Agent, "dead", Reply::Silent),
    ];

    let plan = Plan::new(replies, None, &Choice::default()).unwrap();

    expect![[r#"
        MACHINE         FROM   TO     PLAN
        upgraded        0.8.0  0.7.0  roll back
        not-reached     0.7.0  -      nothing: it runs this program
        further-behind  0.6.0  -      leave out: it has not kept that program
        dead            -      -      leave out: it does not answer
    "#]]
    .assert_eq(&plan.to_string());
}

#[test]
fn a_rollback_does_not_guess_after_a_downgrade_to_a_release_that_keeps_nothing() {
    let downgraded = reply(Agent, "downgraded", "agent", |it| it.progress.pid = None);
    let replies = vec![keeping("other", "8", "7", 20), downgraded];

    let refusal = Plan::new(replies, None, &Choice::default()).err().unwrap();

    assert!(refusal.to_string().contains("or --skip downgraded"));
}

#[test]
fn a_repeated_rollback_goes_no_further() {
    let replies = vec![
        keeping("rolled-back", "7", "7", 30),
        keeping("not-reached", "7", "6", 10),
    ];

    let plan = Plan::new(replies, None, &Choice::default()).unwrap();

    assert_eq!(plan.machines_with(&Course::Done).len(), 2);
}

#[test]
fn either_name_of_a_machine_chooses_or_skips_all_of_it() {
    let on_host = |host: &str| {
        let host = host.to_owned();
        move |it: &mut Description| it.installation.host_name.clone_from(&host)
    };
    let replies = vec![
        reply(Server, "a", "server", on_host("a")),
        reply(Server, "b", "server", on_host("b")),
        reply(Server, "c", "up", on_host("c")),
        reply(Agent, "node-a", "agent", on_host("a")),
        reply(Agent, "node-b", "agent", on_host("b")),
        surveyed(Agent, "c", Reply::Silent),
        surveyed(Agent, "dead", Reply::Silent),
    ];
    let choice = Choice {
        only: vec!["node-a".to_owned(), "b".to_owned()],
        skip: vec!["node-b".to_owned()],
    };

    let plan = Plan::new(replies, Some(&new()), &choice).unwrap();

    let output = format!("{plan}{}{}", plan.conclusion(), plan.manual_steps());
    expect![[r#"
        MACHINE  FROM   TO  PLAN
        a        0.5.0  -   upgrade
        b        0.5.0  -   skip
        c        0.5.0  -   skip
        dead     -      -   skip
        1 of 4 machines run the new program.
    "#]]
    .assert_eq(&output);
}

#[test]
fn each_machine_gets_the_course_that_its_state_asks_for() {
    let replies = vec![
        reply(Server, "old", "up", |_| {}),
        reply(Server, "shared", "server", |_| {}),
        surveyed(Server, "ancient", Reply::Older),
        reply(Agent, "old", "up", |_| {}),
        reply(Agent, "shared", "agent", |it| {
            it.exemption = Some("it opts out".to_owned())
        }),
        surveyed(Agent, "ancient", Reply::Older),
        surveyed(Agent, "kubelet", Reply::Foreign),
        reply(Agent, "done", "agent", |it| it.installed = new()),
        reply(Agent, "not-restarted", "agent", |it| {
            it.installed = new();
            it.progress.runs = Runs::Other;
        }),
        reply(Agent, "half-configured", "agent", |it| {
            it.installed = new();
            it.progress.is_installing = true;
        }),
        reply(Agent, "on-trial", "agent", |it| it.on_trial = Some(new())),
        reply(Agent, "fedora", "agent", |it| {
            it.owner = Some(Owner::Other {
                manager: "rpm".to_owned(),
            })
        }),
    ];

    let mut plan = upgrade(replies).unwrap();
    plan.release = Some("0.6.0".to_owned());

    let output = format!("{plan}{}{}", plan.conclusion(), plan.manual_steps());
    expect![[r#"
        MACHINE          FROM   TO     PLAN
        old              0.5.0  0.6.0  upgrade
        shared           0.5.0  -      leave out: it opts out
        done             0.5.0  -      nothing: it runs this program
        not-restarted    0.5.0  0.6.0  upgrade
        half-configured  0.5.0  0.6.0  upgrade
        on-trial         0.5.0  0.6.0  resume the upgrade
        fedora           0.5.0  -      leave out: rpm owns its program
        ancient          -      -      leave out: it runs release 0.4.0 or earlier
        kubelet          -      -      leave out: it runs another kubelet
        5 of 9 machines run the new program.

        Upgrade these by hand: shared, fedora, ancient, kubelet. On one of them at a time, servers first:
          1. Install the package: `dpkg --install FILE.deb`, or `install.sh FILE.tar.gz`, or replace the program.
          2. Restart Kontiki, unless dpkg has: `systemctl try-restart kontiki kontiki-server kontiki-node-agent`.
          3. Go on once `kontiki status` reports no problem but version skew.
    "#]].assert_eq(&output);
}

#[test]
fn the_trial_of_another_program_stops_the_upgrade() {
    let busy = reply(Agent, "busy", "agent", |it| it.on_trial = Some(digest("2")));

    let refusal = upgrade(vec![busy]).err().unwrap();
    assert!(refusal.to_string().contains("another program"));
}

#[test]
fn the_current_leader_comes_last() {
    let replies = [
        (Server, "a"),
        (Server, "b"),
        (Server, "c"),
        (Agent, "a"),
        (Agent, "worker"),
    ];
    let replies = replies.map(|(role, name)| reply(role, name, "up", |_| {}));
    let plan = upgrade(replies.into()).unwrap();

    let mut waiting = plan.machines_with(&Course::Upgrade);
    let order = ["a", "c", "c", "c"].map(|leader| &take_next(&mut waiting, Some(leader)).name);
    assert_eq!(order, ["b", "a", "worker", "c"]);
    assert!(waiting.is_empty());
}
