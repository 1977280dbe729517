//! What becomes of a panic in a request and in a background task. The store's transport causes
//! them.

use std::sync::Arc;

use kontiki_control::server::{ControlConfig, ControlPlane, TaskFailure};
use kontiki_control::storage::Storage;
use kontiki_eventually::eventually;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::watch;
use tower::ServiceExt as _;

use crate::support::world::{TIMEOUT, call, start_etcd};

tokio::task_local! {
    /// Set in the task of the request that is to panic.
    static IS_DOOMED: ();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_panic_in_a_request_is_an_event_and_one_in_a_watch_cache_fails_the_server() {
    let etcd = start_etcd();
    let channel = tonic::transport::Endpoint::from_shared(etcd.client_url(0))
        .unwrap()
        .connect_lazy();
    // The end of the path of the call that panics next.
    let trap = Arc::new(Mutex::new(None::<&str>));
    let set = trap.clone();
    let transport = channel.map_request(move |request: http::Request<tonic::body::Body>| {
        let is_meant = |end: &mut &str| {
            request.uri().path().ends_with(*end) && (*end == "Watch" || IS_DOOMED.try_get().is_ok())
        };
        let sprung = set.lock().take_if(is_meant);
        assert_eq!(sprung, None, "a bug");
        request
    });
    let mut config = ControlConfig::new(([127, 0, 0, 1], 0).into(), etcd.path().join("control"));
    config.run_controllers = false;
    let (_leadership, leads) = watch::channel(false);
    let running = ControlPlane::start(config, Storage::new(transport), leads)
        .await
        .unwrap();
    let admin = &running.client();
    let maps = "/api/v1/namespaces/default/configmaps";
    let create = async || {
        call(admin, "POST", maps, json!({"metadata": {"name": "odd"}}))
            .await
            .0
            == 201
    };
    eventually("the namespace exists", create).await;

    *trap.lock() = Some("Txn");
    let path = format!("{maps}/odd");
    assert_eq!(
        IS_DOOMED
            .scope((), call(admin, "DELETE", &path, Value::Null))
            .await
            .0,
        500
    );
    let (_, events) = call(
        admin,
        "GET",
        "/api/v1/namespaces/default/events",
        Value::Null,
    )
    .await;
    let (event, map) = (
        &events["items"][0],
        call(admin, "GET", &path, Value::Null).await.1,
    );
    assert_eq!(
        (&event["reason"], &event["involvedObject"]["uid"]),
        (&json!("InternalError"), &map["metadata"]["uid"])
    );

    *trap.lock() = Some("Watch");
    let failure = tokio::select! {
        failure = tokio::time::timeout(TIMEOUT, running.failed()) => failure.unwrap(),
        reply = call(admin, "GET", "/api/v1/podtemplates", Value::Null) => panic!("answered without a cache: {reply:?}"),
    };
    assert_eq!(failure, TaskFailure::Panicked("watch cache"));
    running.shutdown().await;
}
