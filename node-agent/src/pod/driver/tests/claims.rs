//! Pods with ResourceClaims.

use prost::Message as _;
use tokio::sync::Semaphore;

use super::*;
use crate::client::recorder::recorder;
use crate::device::Devices;
use crate::io::grpc_server::{self, Call, Reply, unary};
use crate::pod::machine::Restored;

/// `PluginInfo`, and a prepared `Device`.
#[derive(Clone, PartialEq, prost::Message)]
struct Described(
    #[prost(string, tag = "1")] String,
    #[prost(string, tag = "2")] String,
    #[prost(string, repeated, tag = "4")] Vec<String>,
);

#[derive(Clone, PartialEq, prost::Message)]
struct Results(#[prost(btree_map = "string, bytes", tag = "1")] BTreeMap<String, Vec<u8>>);

pub(super) fn allocated(name: &str) -> ResourceClaim {
    let allocation = json!({"devices": {"results": [{"driver": "d"}]}});
    let status = json!({"allocation": allocation, "reservedFor": [{"uid": "u1"}]});
    serde_json::from_value(json!({"metadata": {"name": name, "uid": "c1"}, "status": status}))
        .unwrap()
}

/// The driver `d` and its registrar. It unprepares once the `gate` has a permit.
async fn driver(call: Call, fakes: Arc<Fakes>, gate: Arc<Semaphore>) -> Reply {
    let method = call.uri().path().rsplit('/').next().unwrap().to_owned();
    fakes.push_log(&method);

    let result = match method.as_str() {
        "GetInfo" => {
            let info = Described("DRAPlugin".into(), "d".into(), vec!["v1.DRAPlugin".into()]);
            return unary(call, |()| std::future::ready(Ok(info.clone()))).await;
        }
        "NodePrepareResources" => {
            let device = Described("request".into(), "pool".into(), Vec::new());
            // Bytes encode as field 1, which has the devices.
            device.encode_to_vec().encode_to_vec()
        }
        "NodeUnprepareResources" => gate.acquire().await.map(|_| Vec::new()).unwrap(),
        _ => Vec::new(),
    };
    let results = Results([("c1".to_owned(), result)].into());
    unary(call, |()| std::future::ready(Ok(results.clone()))).await
}

#[tokio::test]
async fn a_claim_is_prepared_before_the_sandbox_and_unprepared_before_the_pod_ends() {
    let mut spec = with_claim();
    spec["resourceClaims"] = json!([{"name": "gpu", "resourceClaimName": "gpu"}]);
    let fixture = fixture(spec);
    let Fixture {
        fakes,
        files,
        context,
        ..
    } = &fixture;
    let is_on_disk = || Devices::open(files).unwrap().claims.holds("u1");
    let gate = Arc::new(Semaphore::new(0));

    let story = async {
        fakes.wait_for("status Running running").await;
        assert!(fakes.index_of("NodePrepareResources") < fakes.index_of("sandbox p"));
        let status = json!(*fakes.statuses.lock()).to_string();
        assert!(status.contains("claim:gpu"), "{status}");

        fixture.delete().await;
        fakes.wait_for("stop c").await;
        fixture.exit(0).await;
        fakes.wait_for("NodeUnprepareResources").await;
        assert!(fakes.index_of("remove sandbox") < fakes.index_of("NodeUnprepareResources"));
        assert!(is_on_disk());
        fakes.assert_never("status Succeeded");
        fakes.assert_never("delete u1");

        gate.add_permits(1);
        fakes.wait_for("delete u1").await;
        assert!(fakes.index_of("status Succeeded") < fakes.index_of("delete u1"));
        assert!(!is_on_disk());
    };

    let registry = files.kubelet_dir().join("plugins_registry");
    let (recorder, _) = recorder(client_without_server(), "node".to_owned());
    let route = {
        let fakes = fakes.clone();
        let gate = gate.clone();
        move |call| driver(call, fakes.clone(), gate.clone())
    };
    tokio::select! {
        () = story => {}
        () = context.csi.follow_drivers(&recorder, &context.devices) => unreachable!(),
        ended = grpc_server::serve(&registry, route) => panic!("{ended:?}"),
    }
}

fn with_claim() -> Value {
    let mut spec = debian("Always");
    spec["resourceClaims"] = json!([{"name": "gpu", "resourceClaimTemplateName": "gpu"}]);
    spec["containers"][0]["resources"] = json!({"claims": [{"name": "gpu"}]});
    spec
}

#[tokio::test]
async fn a_pod_gets_no_sandbox_before_its_claims_and_can_be_deleted_meanwhile() {
    let fixture = fixture(with_claim());
    let fakes = &fixture.fakes;
    fakes.wait_for("event FailedPrepareDynamicResources").await;

    fixture.delete().await;
    fakes.wait_for("delete u1").await;
    fakes.assert_never("sandbox p");
}

#[tokio::test]
async fn a_pod_that_an_older_release_ran_without_devices_returns_after_a_reboot() {
    let dir = tempfile::tempdir().unwrap();
    let fakes = Arc::new(Fakes::default());
    let now = Timestamp::now();
    let mut machine = Machine::new(Arc::new(pod(with_claim())), now);
    let restored = Restored {
        log_attempts: [("c".to_owned(), 0)].into(),
        ..Restored::default()
    };
    machine.restore(&restored, now);

    let (_inbox, messages) = mpsc::channel(8);
    tokio::spawn(Worker::new(context(&fakes, dir.path()), machine, messages, now).run());
    fakes.wait_for("start c 1").await;
}
