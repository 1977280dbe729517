use std::convert::Infallible;
use std::time::Duration;

use http::{Request, Response};
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::jiff::Timestamp;
use kube::client::Body;
use serde_json::json;

use super::*;

/// Records the same Event about a pod in each of `namespaces`, and returns the first `count`
/// requests. `answer` gives the status for a method, or `None` to hang.
async fn requests(
    source: Source,
    namespaces: &[&str],
    answer: fn(&str) -> Option<u16>,
    count: usize,
) -> Vec<String> {
    let (sent, mut seen) = mpsc::unbounded_channel();
    let api = tower::service_fn(move |request: Request<Body>| {
        let namespace = request.uri().path().split('/').nth(4).unwrap();
        let _ = sent.send(format!("{} {namespace}", request.method()));
        async move {
            let Some(code) = answer(request.method().as_str()) else {
                return std::future::pending().await;
            };
            let status = json!({"status": "", "message": "", "reason": "", "code": code});
            let body = Body::from(status.to_string().into_bytes());
            Ok::<_, Infallible>(Response::builder().status(code).body(body).unwrap())
        }
    });

    let (queue, records) = queue();
    let recorder = EventRecorder::new(Client::new(api, "default"), &queue);
    for namespace in namespaces {
        let about = ObjectReference {
            name: Some("pod".to_owned()),
            namespace: Some((*namespace).to_owned()),
            uid: Some((*namespace).to_owned()),
            ..ObjectReference::default()
        };
        recorder.record(EventRecord {
            about,
            component: "c",
            warning: false,
            reason: "R",
            message: String::new(),
        });
    }
    tokio::spawn(write_queued(source, Timestamp::now, records));

    let mut requests = Vec::new();
    for _ in 0..count {
        let next = tokio::time::timeout(Duration::from_secs(60), seen.recv());
        requests.push(next.await.unwrap().unwrap());
    }
    requests
}

#[tokio::test]
async fn events_that_hang_in_one_namespace_hold_up_no_other() {
    let namespaces = ["slow", "slow", "slow", "other"];
    let mut both = requests(Source::ControlPlane, &namespaces, |_| None, 2).await;
    both.sort();
    assert_eq!(both, ["POST other", "POST slow"]);
}

#[tokio::test]
async fn the_repetition_of_an_expired_event_creates_a_new_one() {
    let answer = |method: &str| Some(if method == "PATCH" { 404 } else { 201 });
    let sent = requests(Source::ControlPlane, &["a", "a"], answer, 3).await;
    assert_eq!(sent, ["POST a", "PATCH a", "POST a"]);
}

#[tokio::test]
async fn an_event_that_could_not_be_created_is_not_patched() {
    let sent = requests(Source::ControlPlane, &["a", "a"], |_| Some(403), 2).await;
    assert_eq!(sent, ["POST a", "POST a"]);
}

#[tokio::test]
async fn the_events_of_a_node_are_not_throttled() {
    let count = limits::EVENT_BURST_MAX as usize + 1;
    let node = Source::Node("n".to_owned());
    let sent = requests(node, &vec!["a"; count], |_| Some(200), count).await;
    assert_eq!(sent[0], "POST a");
    assert_eq!(sent[1..], vec!["PATCH a"; count - 1]);
}

#[tokio::test]
async fn a_warning_is_written_although_normal_events_overflow() {
    let (sent, mut bodies) = mpsc::unbounded_channel();
    let (open, is_open) = tokio::sync::watch::channel(false);
    let api = tower::service_fn(move |request: Request<Body>| {
        let (sent, mut is_open) = (sent.clone(), is_open.clone());
        async move {
            is_open.wait_for(|it| *it).await.unwrap();
            sent.send(request.into_body().collect_bytes().await.unwrap())
                .unwrap();
            Ok::<_, Infallible>(Response::new(Body::empty()))
        }
    });
    let (queue, records) = queue();
    let recorder = EventRecorder::new(Client::new(api, "default"), &queue);
    let flood_and_warn = |round: usize| {
        let count = 2 * limits::EVENT_QUEUE_MAX;
        for number in 0..=count {
            recorder.record(EventRecord {
                about: ObjectReference::default(),
                component: "c",
                warning: number == count,
                reason: "R",
                message: format!("{round}-{number}"),
            });
        }
    };

    // The first flood fills the channel, and the second the writer's own queue.
    flood_and_warn(0);
    tokio::spawn(write_queued(
        Source::Node("n".into()),
        Timestamp::now,
        records,
    ));
    let drained = || queue.reserve_many(queue.max_capacity());
    drop(drained().await);
    flood_and_warn(1);
    drop(drained().await);
    open.send_replace(true);

    let (mut written, mut warnings) = (0, 0);
    while warnings < 2 {
        let next = tokio::time::timeout(Duration::from_secs(60), bodies.recv());
        let event: serde_json::Value =
            serde_json::from_slice(&next.await.unwrap().unwrap()).unwrap();
        written += 1;
        warnings += usize::from(event["type"] == "Warning");
    }
    assert_eq!(written, limits::EVENT_QUEUE_MAX + warnings);
}
