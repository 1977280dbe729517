use expect_test::expect;

use super::Role::{Agent, Server};
use super::*;
use crate::upgrade::message::{Progress, ServiceId};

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
        },
    };
    change(&mut description);
    surveyed(role, name, Reply::Described(Box::new(description)))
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

    let plan = Plan::new(replies, &new()).unwrap();

    let output = format!("{plan}{}{}", plan.conclusion(), plan.manual_steps());
    expect![[r#"
        MACHINE          FROM   PLAN
        old              0.5.0  upgrade
        shared           0.5.0  leave out: it opts out
        done             -      nothing: it runs this program
        not-restarted    0.5.0  upgrade
        half-configured  0.5.0  upgrade
        on-trial         0.5.0  resume the upgrade
        fedora           0.5.0  leave out: rpm owns its program
        ancient          -      leave out: it runs release 0.4.0 or earlier
        kubelet          -      leave out: it runs another kubelet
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

    let refusal = Plan::new(vec![busy], &new()).err().unwrap();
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
    let plan = Plan::new(replies.into(), &new()).unwrap();

    let mut waiting = plan.machines_with(&Course::Upgrade);
    let order = ["a", "c", "c", "c"].map(|leader| &take_next(&mut waiting, Some(leader)).name);
    assert_eq!(order, ["b", "a", "worker", "c"]);
    assert!(waiting.is_empty());
}
