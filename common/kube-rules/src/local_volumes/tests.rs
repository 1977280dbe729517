use k8s_openapi::api::core::v1::PersistentVolume;
use serde_json::json;

use super::*;

const NOW: Timestamp = Timestamp::constant(1_800_000_000, 0);
const EPOCH: u64 = 2;
const FIRST: &str = "pvc-a";
const MOVED: &str = "pvc-a-0000000b";

fn copy(file_name: &str, record: Option<Record>) -> VolumeCopy {
    VolumeCopy {
        record,
        ..VolumeCopy::parse(file_name).unwrap()
    }
}

fn exported(epoch: u64) -> Option<Record> {
    let to = Move {
        node: "other".into(),
        directory: MOVED.into(),
    };
    Some(Record::Exported { to, epoch })
}

/// The volume `pvc-a`, which is this directory.
fn volume(directory: &str, is_here: bool) -> Reference {
    Reference {
        volume: FIRST.into(),
        path: format!("/data/volumes/{directory}"),
        is_here,
        is_managed: true,
        is_used: true,
        ..Reference::default()
    }
}

fn survey(copies: &[VolumeCopy], references: &[Reference]) -> Survey {
    Survey {
        copies: copies.to_vec(),
        references: references.to_vec(),
        epoch: EPOCH,
        ..Survey::default()
    }
}

#[test]
fn a_copy_is_judged_by_its_record_and_its_volume() {
    use Conflict::{SetAside, Superseded, Unnamed};
    use Verdict::{InUse, Kept, Unclaimed};

    let kept = "pvc-a.kept-1";
    let named = || vec![volume(FIRST, true)];
    let elsewhere = || vec![volume("pvc-a-0000000c", false)];
    let deleted = || Some(Record::Deleted);
    let imported = |epoch| Some(Record::Imported { epoch });

    for (copy, references, expected) in [
        (copy(FIRST, None), named(), InUse),
        (copy(FIRST, None), vec![], Unclaimed),
        (copy(FIRST, None), elsewhere(), Verdict::Conflict(Unnamed)),
        (copy(FIRST, exported(EPOCH)), named(), InUse),
        (
            copy(FIRST, exported(1)),
            named(),
            Verdict::Conflict(Superseded),
        ),
        (copy(FIRST, exported(1)), vec![volume(MOVED, false)], Kept),
        (
            copy(FIRST, exported(1)),
            elsewhere(),
            Verdict::Conflict(Unnamed),
        ),
        (copy(MOVED, imported(EPOCH)), elsewhere(), Kept),
        (
            copy(MOVED, imported(1)),
            elsewhere(),
            Verdict::Conflict(Unnamed),
        ),
        (copy(kept, deleted()), vec![], Kept),
        (copy(kept, deleted()), named(), InUse),
        (
            copy(kept, deleted()),
            elsewhere(),
            Verdict::Conflict(Unnamed),
        ),
        (
            copy(kept, exported(1)),
            named(),
            Verdict::Conflict(Superseded),
        ),
        // 0.5.0 has set these aside.
        (copy(kept, None), vec![], Kept),
        (copy(kept, None), elsewhere(), Kept),
        (copy(kept, None), named(), Verdict::Conflict(SetAside)),
        (
            copy(kept, None),
            vec![volume(FIRST, false)],
            Verdict::Conflict(Unnamed),
        ),
        (copy(kept, None), vec![volume(kept, true)], InUse),
    ] {
        let survey = survey(std::slice::from_ref(&copy), &references);
        assert_eq!(survey.judge(&copy), expected, "{copy:?} {references:?}");

        let is_removed = survey.settle(NOW) == [Change::Remove(copy.clone())];
        assert_eq!(is_removed, expected == Kept && copy.form != Form::Plain);
    }
}

#[test]
fn a_last_copy_is_deleted_neither_by_the_timer_nor_for_room() {
    let unconfirmed = Reference {
        is_unconfirmed: true,
        ..volume(MOVED, false)
    };

    for (epoch, beside, volume, is_last) in [
        (EPOCH, None, Some(volume(MOVED, false)), false),
        (EPOCH, None, Some(unconfirmed), true),
        // The volume has come back to this node.
        (EPOCH, Some(MOVED), Some(volume(MOVED, true)), false),
        (EPOCH, None, Some(volume(MOVED, true)), true),
        // The volume was deleted, or a restore has forgotten it.
        (EPOCH, None, None, false),
        (EPOCH - 1, None, None, true),
    ] {
        let mut copies = vec![copy("pvc-a.kept-1", exported(epoch))];
        copies.extend(beside.map(|name| copy(name, None)));
        let survey = survey(&copies, volume.as_slice());

        assert_eq!(survey.settle(NOW).is_empty(), is_last, "{survey:?}");
        assert_eq!(survey.expendable(|_| 1).is_none(), is_last, "{survey:?}");
    }
}

#[test]
fn a_deleted_volume_leaves_the_directory_that_another_volume_names() {
    let copies = [copy(FIRST, None)];
    let owner = volume(FIRST, true);
    let intruder = Reference {
        volume: "pvc-x".into(),
        is_being_deleted: true,
        ..owner.clone()
    };

    let late = survey(&copies, std::slice::from_ref(&owner)).delete(FIRST, Disposal::Remove);
    let shared = survey(&copies, &[intruder, owner]).delete(FIRST, Disposal::Remove);

    assert_eq!(late, Err(Refusal::Held(FIRST.into(), FIRST.into())));
    assert_eq!(shared, Ok(Vec::new()));
}

#[test]
fn a_kept_twin_of_the_volume_is_set_aside_under_another_name() {
    let twin = copy("pvc-a.kept-1", None);
    let survey = survey(&[copy(FIRST, None), twin.clone()], &[volume(FIRST, true)]);
    let dismiss = |file_name| survey.dismiss(file_name, FIRST, MOVED, Disposal::KeepSince(NOW));

    assert_eq!(survey.judge(&twin), Verdict::Conflict(Conflict::SetAside));
    assert!(matches!(dismiss(FIRST), Err(Refusal::Held(..))));
    assert_eq!(
        dismiss("pvc-a.kept-1").unwrap(),
        [
            Change::Record(MOVED.into(), Some(Record::Replaced)),
            Change::Rename {
                from: twin,
                to: Box::new(copy(MOVED, None).with(Form::Kept(NOW)))
            }
        ]
    );
}

#[test]
fn the_namespace_with_the_most_kept_bytes_pays_first() {
    let of = |claim: &str, file_name| VolumeCopy {
        claim: Some(claim.into()),
        ..copy(file_name, None)
    };
    let copies = [
        of("bank/ledger", "pvc-b.kept-1"),
        of("ci/job", "pvc-c.kept-5"),
        of("ci/job", "pvc-d.kept-4"),
        of("shop/db", "pvc-a.kept-2"),
    ];
    let weight = |copy: &VolumeCopy| match copy.name.as_str() {
        FIRST => 1000,
        "pvc-b" => 15,
        _ => 10,
    };

    let survey = survey(&copies, &[volume(FIRST, true)]);

    assert_eq!(survey.expendable(weight), Some(&copies[2]));
}

#[test]
fn a_volume_switches_only_to_the_verified_copy_of_its_move() {
    let switches = |hold: &str, verified: &str, directory: &str| {
        let annotations = json!({
            PROVISIONED_BY: PROVISIONER,
            VOLUME_USED: "true",
            MOVE: json!({"node": "n", "directory": hold}).to_string(),
            MOVE_VERIFIED: verified,
        });
        let volume: PersistentVolume = serde_json::from_value(json!({
            "metadata": {"name": FIRST, "annotations": annotations},
            "spec": {"local": {"path": "/volumes/pvc-a"}},
        }))
        .unwrap();
        may_switch(&volume, &format!("/volumes/{directory}"))
    };

    assert!(switches(MOVED, MOVED, MOVED));
    assert!(!switches(MOVED, "pvc-a-0000000c", MOVED));
    assert!(!switches(MOVED, MOVED, "pvc-bank"));
    assert!(!switches("pvc-bank", "pvc-bank", "pvc-bank"));
}
