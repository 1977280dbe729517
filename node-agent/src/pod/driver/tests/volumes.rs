//! Pods that wait for their volumes and API objects.

use super::*;

#[tokio::test]
async fn a_pod_waits_for_a_missing_config_map() {
    let spec = json!({"containers": [{"name": "c", "image": "debian:12", "volumeMounts": [{"name": "v", "mountPath": "/v"}]}],
                      "volumes": [{"name": "v", "configMap": {"name": "m"}}]});
    let fixture = fixture(spec);
    fixture
        .fakes
        .wait_for("event FailedMount: MountVolume.SetUp failed for volume \"v\" : configmap \"m\" not found")
        .await;
    fixture.fakes.assert_never("start");
    let map: ConfigMap = serde_json::from_value(json!({"data": {"k": "v"}})).unwrap();
    fixture.fakes.config_maps.lock().insert("m".to_owned(), map);
    fixture.fakes.wait_for("start c 0").await;
    let path = fixture
        .files
        .volume_dir("u1", "kubernetes.io~configmap", "v")
        .join("k");

    assert_eq!(std::fs::read_to_string(path).unwrap(), "v");
}

#[tokio::test]
async fn a_claims_volume_is_mounted_once_the_claim_is_bound() {
    let source = json!({"claimName": "disk", "readOnly": true});
    let mounts = json!([{"name": "v", "mountPath": "/v"}]);
    let spec = json!({"containers": [{"name": "c", "image": "debian:12", "volumeMounts": mounts}],
                      "volumes": [{"name": "v", "persistentVolumeClaim": source}]});
    let fixture = fixture(spec);
    let failed = "event FailedMount: MountVolume.SetUp failed for volume \"v\" : error processing PVC ns/disk: ";
    fixture
        .fakes
        .wait_for(&format!("{failed}persistentvolumeclaim \"disk\" not found"))
        .await;
    let claim = |annotations: Value| {
        let claim = json!({"metadata": {"uid": "u", "annotations": annotations}, "spec": {"volumeName": "pvc-u"}});
        serde_json::from_value(claim).unwrap()
    };
    fixture
        .fakes
        .claims
        .lock()
        .insert("disk".to_owned(), claim(json!({})));
    fixture
        .fakes
        .wait_for(&format!("{failed}PVC is not bound"))
        .await;

    fixture.files.make_directories().unwrap();
    let path = fixture.files.persistent_dir().join("pvc-u");
    let volume = json!({"metadata": {"name": "pvc-u"}, "spec": {"claimRef": {"uid": "u"}, "local": {"path": path}}});
    fixture
        .fakes
        .volumes
        .lock()
        .insert("pvc-u".to_owned(), serde_json::from_value(volume).unwrap());
    fixture.fakes.claims.lock().insert(
        "disk".to_owned(),
        claim(json!({"pv.kubernetes.io/bind-completed": "yes"})),
    );
    fixture.fakes.wait_for("start c 0").await;
    let plans = fixture.fakes.plans.lock();
    let mount = plans[0]
        .mounts
        .iter()
        .find(|mount| mount.destination == Path::new("/v"))
        .unwrap();
    assert_eq!(
        (&mount.source, mount.read_only),
        (&MountSource::Bind(path.clone()), true)
    );
    assert!(path.is_dir());
}

#[tokio::test]
async fn a_volume_whose_directory_is_gone_is_not_mounted_until_it_is_back() {
    let used = json!({"name": "pvc-u", "annotations": {"kontiki/used": "true"}});
    for metadata in [used, json!({"name": "made-by-hand"})] {
        let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "disk"}}]);
        let fixture = fixture(
            json!({"containers": [{"name": "c", "image": "debian:12"}], "volumes": volumes}),
        );
        fixture.files.make_directories().unwrap();
        let name = metadata["name"].as_str().unwrap();
        let path = fixture.files.persistent_dir().join(name);
        let volume = json!({"metadata": metadata, "spec": {"claimRef": {"uid": "u"}, "local": {"path": path}}});
        fixture
            .fakes
            .volumes
            .lock()
            .insert(name.to_owned(), serde_json::from_value(volume).unwrap());
        let bound = json!({"uid": "u", "annotations": {"pv.kubernetes.io/bind-completed": "yes"}});
        let claim = json!({"metadata": bound, "spec": {"volumeName": name}});
        fixture
            .fakes
            .claims
            .lock()
            .insert("disk".to_owned(), serde_json::from_value(claim).unwrap());
        fixture
            .fakes
            .wait_for(&format!(
                "the volume's directory {} does not exist",
                path.display()
            ))
            .await;
        assert!(
            !path.exists() && !fixture.fakes.log().contains("start c"),
            "{}",
            fixture.fakes.log()
        );
        std::fs::create_dir(path).unwrap();
        fixture.fakes.wait_for("start c 0").await;
    }
}

/// CVE-2024-10220, CVE-2025-1767: the kubelet ran git in a directory chosen by the pod, and git ran
/// hooks from there.
#[tokio::test]
async fn volumes_that_would_run_programs_on_the_node_are_not_supported() {
    let git = json!({"repository": "https://git.example/r.git", "revision": "main", "directory": "g/.git"});
    let spec = json!({"containers": [{"name": "c", "image": "debian:12"}], "volumes": [{"name": "v", "gitRepo": git}]});
    let fixture = fixture(spec);
    fixture.fakes.wait_for("event FailedMount: MountVolume.SetUp failed for volume \"v\" : volume \"v\" has a type that this node does not support").await;
    fixture.fakes.assert_never("start");
}
