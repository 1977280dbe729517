use kontiki_api::etcdserverpb as pb;

use crate::command::Command;
use crate::ids::{LogIndex, MemberId};
use crate::state::testing::{Harness, pairs, range};
use crate::state::{State, StateOptions};

fn everything(harness: &Harness) -> String {
    pairs(&harness.reader().range(&range("\0", "\0")).unwrap().kvs).join(" ")
}

#[test]
#[allow(clippy::disallowed_methods, reason = "damages files")]
fn a_lost_or_garbled_current_file_is_damage_and_deletes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let installed = dir.path().join("db.2");
    std::fs::create_dir(&installed).unwrap();
    let refusal = || {
        State::open(dir.path(), StateOptions::default())
            .err()
            .unwrap()
    };

    assert!(refusal().is_damage());
    std::fs::write(dir.path().join("current"), "x").unwrap();
    assert!(refusal().is_damage());
    assert!(installed.exists());
}

#[test]
fn committed_changes_survive_a_restart() {
    let mut harness = Harness::new();
    harness.put("a", "1");
    harness.put("b", "1");
    harness.delete("a", "");
    harness.compact(3).unwrap();
    let mark = harness.state.applied().clone();
    let harness = harness.reopen();

    assert_eq!(everything(&harness), "b=1");
    assert_eq!(
        (harness.revision(), harness.reader().compact_revision().0),
        (4, 3)
    );
    assert_eq!(*harness.state.applied(), mark);
    assert_eq!(harness.reader().applied_index(), mark.index);
}

#[test]
fn a_crash_reverts_to_the_last_flush_and_its_position() {
    let mut harness = Harness::new();
    harness.put("a", "1");
    harness.put("b", "1");
    let durable = harness.state.flush().unwrap();
    assert_eq!(durable, *harness.state.applied());

    harness.put("a", "2");
    harness.delete("b", "");
    let crashed = harness.crashed();
    assert_eq!(*crashed.state.applied(), durable);
    assert_eq!(
        (everything(&crashed).as_str(), crashed.revision()),
        ("a=1 b=1", 3)
    );
}

#[test]
fn a_crash_at_any_time_keeps_exactly_the_commands_up_to_the_watermark() {
    // The values are large enough to make the database flush on its own.
    let mut harness = Harness::new();
    harness.grant(1, 60).unwrap();
    let filler = "x".repeat(40_000);
    let mut marks = Vec::new();
    for n in 0..150_u64 {
        harness.put(&format!("k{}", n % 10), &format!("{n} {filler}"));
        harness.put_leased(&format!("l{}", n % 3), 1).unwrap();
        if n % 37 == 0 {
            let crashed = harness.crashed();
            let mark = crashed.state.applied().index.0;
            marks.push(mark);
            if mark > 0 {
                // The first command grants the lease and uses no revision; revisions start at 1.
                assert_eq!(crashed.revision(), 1 + i64::try_from(mark).unwrap() - 1);
                let newest = crashed.reader().range(&range("\0", "\0")).unwrap();
                let newest = newest.kvs.iter().map(|kv| kv.mod_revision).max();
                assert_eq!(newest.unwrap_or(1), crashed.revision());
            } else {
                assert_eq!(crashed.revision(), 1);
            }
        }
    }

    assert!(marks.is_sorted(), "{marks:?}");
    assert!(
        *marks.last().unwrap() > 0,
        "the database must have flushed on its own: {marks:?}"
    );
}

#[test]
fn replaying_the_log_after_a_crash_restores_the_same_state() {
    let mut harness = Harness::new();
    let commands: Vec<Command> = (0..40)
        .map(|n| match n % 4 {
            3 => Command::DeleteRange(crate::state::testing::delete(&format!("k{}", n % 7), "")),
            _ => Command::Put(crate::state::testing::put(
                &format!("k{}", n % 7),
                &n.to_string(),
            )),
        })
        .collect();
    for (n, command) in commands.iter().enumerate() {
        harness.run(command).unwrap();
        if n == 25 {
            harness.state.flush().unwrap();
        }
    }
    let mut crashed = harness.crashed();
    assert_eq!(crashed.state.applied().index, LogIndex(26));

    for command in &commands[26..] {
        crashed.run(command).unwrap();
    }
    assert_eq!(everything(&crashed), everything(&harness));
    assert_eq!(crashed.state.applied(), harness.state.applied());

    let hash = |harness: &Harness| harness.reader().hash_kv(crate::ids::Revision(0)).unwrap();
    assert_eq!(hash(&crashed), hash(&harness));
}

#[test]
fn a_checkpoint_transfers_the_state_to_another_member() {
    let mut leader = Harness::new();
    leader.grant(5, 60).unwrap();
    leader.put_leased("a", 5).unwrap();
    leader.put("b", "1");
    let member = pb::Member {
        id: 7,
        name: "m".to_owned(),
        ..pb::Member::default()
    };
    leader.run(&Command::PublishMember(member)).unwrap();
    let applied = leader.state.checkpoint(&leader.path("copy")).unwrap();
    assert_eq!(applied, *leader.state.applied());
    leader.put("b", "after the checkpoint");

    let mut follower = Harness::new();
    follower.put("stale", "1");
    let reader = follower.reader();
    follower.state.install(&leader.path("copy")).unwrap();
    assert_eq!(*follower.state.applied(), applied);
    assert_eq!(everything(&follower), "a=leased b=1");
    assert_eq!(reader.revision().0, 3);
    assert_eq!(reader.lease_keys(crate::ids::LeaseId(5)).unwrap().1, ["a"]);
    assert_eq!(
        reader.member_attributes(MemberId(7)),
        Some(("m".to_owned(), vec![]))
    );

    assert_eq!(follower.put("b", "2"), 4);
    drop(reader);
    let follower = follower.reopen();
    assert_eq!(everything(&follower), "a=leased b=2");
    assert!(follower.path("state").join("db.2").exists());
    assert!(
        !follower.path("state").join("db.1").exists(),
        "the replaced database is removed"
    );
}

#[test]
fn a_damaged_checkpoint_leaves_the_state_unchanged() {
    let mut harness = Harness::new();
    harness.put("a", "1");
    let bad = harness.path("bad");
    std::fs::create_dir(&bad).unwrap();
    std::fs::write(bad.join("CURRENT"), "nonsense").unwrap();
    let refusal = harness.state.install(&bad).unwrap_err().to_string();
    assert!(refusal.contains("Corruption"), "{refusal}");
    assert_eq!(everything(&harness), "a=1");
    assert_eq!(harness.put("a", "2"), 3);
    assert_eq!(everything(&harness.reopen()), "a=2");
}
