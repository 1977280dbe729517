use expect_test::expect;

use crate::catalog::kind;
use crate::catalog::testing::{context, created_value, invalid, invalid_update, object, row, yaml};

const DISK: &str =
    "{metadata: {name: disk}, spec: {capacity: {storage: 1024Mi}, accessModes: [ReadWriteOnce],
    hostPath: {path: /data}}}";

#[test]
fn a_new_volume_is_pending() {
    expect![[r#"
        metadata:
          name: disk
        spec:
          capacity:
            storage: 1Gi
          accessModes:
          - ReadWriteOnce
          hostPath:
            path: /data
            type: ""
          persistentVolumeReclaimPolicy: Retain
          volumeMode: Filesystem
        status:
          phase: Pending
          lastPhaseTransitionTime: "2026-01-01T00:05:00Z"
    "#]]
    .assert_eq(&yaml(&created_value(kind("", "persistentvolumes"), DISK)));
}

#[test]
fn a_change_of_phase_is_timed() {
    let strategy = &kind("", "persistentvolumes").strategy;
    let old = object("{status: {phase: Pending, lastPhaseTransitionTime: t}}");
    let time = |phase: &str| {
        let mut new = object(&format!("{{status: {{phase: {phase}}}}}"));
        strategy.prepare_for_status_update(&mut new, &old, &context());
        new["status"]["lastPhaseTransitionTime"].clone()
    };
    assert_eq!(
        (time("Pending"), time("Bound")),
        ("t".into(), context().now.into())
    );
}

#[test]
fn the_spec_is_validated() {
    assert_eq!(invalid(kind("", "persistentvolumes"), DISK), "");
    expect![[r#"
        spec.accessModes: Required value
        spec.capacity: Required value
        spec.capacity: Unsupported value: null: supported values: "storage"
        spec: Required value: must specify a volume type"#]]
    .assert_eq(&invalid(kind("", "persistentvolumes"), "{spec: {}}"));
    expect![[r#"
        spec.capacity[storage]: Invalid value: "0": must be greater than zero
        spec.persistentVolumeReclaimPolicy: Unsupported value: "Burn": supported values: "Delete", "Recycle", "Retain"
        spec.nodeAffinity: Required value: Local volume requires node affinity
        spec.csi: Forbidden: may not specify more than 1 volume type"#]]
    .assert_eq(&invalid(
        kind("", "persistentvolumes"),
        "{spec: {capacity: {storage: 0}, accessModes: [ReadWriteOnce], persistentVolumeReclaimPolicy: Burn,
          local: {path: /data}, csi: {driver: d, volumeHandle: h}}}",
    ));
}

#[test]
fn the_source_is_immutable() {
    let volumes = kind("", "persistentvolumes");
    assert_eq!(
        invalid_update(volumes, &DISK.replace("1024Mi", "2Gi"), DISK),
        ""
    );
    expect![[r#"
        spec.persistentvolumesource: Forbidden: spec.persistentvolumesource is immutable after creation
        - hostPath.path: "/data"
        + hostPath.path: "/other"
    "#]]
    .assert_eq(&invalid_update(volumes, &DISK.replace("/data", "/other"), DISK));
}

#[test]
fn the_row_shows_the_claim() {
    let bound = "{metadata: {name: disk}, spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOncePod],
        persistentVolumeReclaimPolicy: Delete, claimRef: {namespace: d, name: data}}, status: {phase: Bound}}";
    assert_eq!(
        row(kind("", "persistentvolumes"), bound),
        "disk | 1Gi | RWOP | Delete | Bound | d/data |  | <unset> |  | <unknown> | <unset>"
    );
}

#[test]
fn a_node_affinity_may_only_move_from_a_beta_label_to_its_successor() {
    let volume = |key: &str| {
        let term = format!("{{matchExpressions: [{{key: {key}, operator: Exists}}]}}");
        format!("{{spec: {{nodeAffinity: {{required: {{nodeSelectorTerms: [{term}]}}}}}}}}")
    };
    let errors = |new: &str, old: &str| {
        invalid_update(kind("", "persistentvolumes"), &volume(new), &volume(old))
    };
    assert_eq!(errors("kubernetes.io/os", "beta.kubernetes.io/os"), "");
    assert!(errors("beta.kubernetes.io/os", "kubernetes.io/os").contains("field is immutable"));
    assert!(errors("kubernetes.io/arch", "beta.kubernetes.io/os").contains("field is immutable"));
}

#[test]
fn no_spelling_of_the_root_is_recycled() {
    let volume = "spec: {persistentVolumeReclaimPolicy: Recycle, hostPath: {path: //.}}";
    assert!(invalid(kind("", "persistentvolumes"), volume).ends_with("hostPath mount of '/'"));
}

#[test]
fn a_local_path_has_no_backsteps() {
    let volume = DISK.replace("hostPath: {path: /data}", "local: {path: /data/../etc}");
    expect![[r#"
        spec.local.path: Invalid value: "/data/../etc": must not contain '..'
        spec.nodeAffinity: Required value: Local volume requires node affinity"#]]
    .assert_eq(&invalid(kind("", "persistentvolumes"), &volume));
}

#[test]
fn the_secret_of_an_azure_share_is_in_the_namespace_of_its_claim() {
    let spec =
        serde_json::json!({"claimRef": {"namespace": "a"}, "azureFile": {"secretName": "b"}});
    let strategy = &crate::catalog::kind("", "persistentvolumes").strategy;
    assert_eq!(
        strategy.claims(&serde_json::json!({"spec": spec})),
        [super::Claim::Secret("a/b".into())]
    );
}
