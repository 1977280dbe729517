//! Watch streams: requests on one stream, concurrent writes, and all responses in order.

use std::time::Duration;

use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::watch_client::WatchClient;
use pb::watch_request::RequestUnion;

use super::call::{Call, Server, strip};
use super::script::{delete, put, range};

/// A step of a case.
#[derive(Clone, Debug)]
pub enum Step {
    /// Sends a request on the stream.
    Send(RequestUnion),
    /// Closes the sending side.
    HalfClose,
    /// Sends a unary request.
    Call(Call),
    /// Waits for this many responses.
    Receive(usize),
}

pub struct Case {
    pub name: &'static str,
    pub requests: Vec<Step>,
}

/// Time to wait for unexpected responses at the end.
const QUIET: Duration = Duration::from_millis(300);

/// Runs a case, and returns the responses as text.
pub async fn run(server: &Server, case: &Case) -> Vec<String> {
    let (sender, requests) = tokio::sync::mpsc::channel(16);
    let mut sender = Some(sender);
    let requests = tokio_stream::wrappers::ReceiverStream::new(requests);
    let mut client = WatchClient::new(server.channel());
    // Opened concurrently, because response headers arrive only with the first response.
    let opening = tokio::spawn(async move { client.watch(requests).await.unwrap().into_inner() });
    let mut opening = Some(opening);
    let mut stream: Option<tonic::Streaming<pb::WatchResponse>> = None;
    let mut responses = Vec::new();
    for step in &case.requests {
        match step {
            Step::Send(request) => {
                let sender = sender.as_ref().expect("the stream is open");
                sender
                    .send(pb::WatchRequest {
                        request_union: Some(request.clone()),
                    })
                    .await
                    .unwrap();
            }
            Step::HalfClose => sender = None,
            Step::Call(call) => responses.push(server.answer(call).await),
            Step::Receive(count) => {
                for _ in 0..*count {
                    if let Some(opening) = opening.take() {
                        stream = Some(opening.await.unwrap());
                    }
                    let next = stream.as_mut().unwrap().message();
                    let next = tokio::time::timeout(super::TIMEOUT, next).await;
                    let next = next.unwrap_or_else(|_| {
                        panic!("{}: no response from {}", case.name, server.name)
                    });
                    responses.push(response(next.unwrap()));
                }
            }
        }
    }
    let further = tokio::time::timeout(QUIET, stream.as_mut().unwrap().message()).await;
    responses.extend(
        further
            .ok()
            .map(|further| format!("unexpected: {}", response(further.unwrap()))),
    );
    responses
}

fn response(response: Option<pb::WatchResponse>) -> String {
    match response {
        Some(mut response) => {
            strip(&mut response.header);
            format!("{response:?}")
        }
        None => "end of stream".to_owned(),
    }
}

fn create(key: &'static str, end: &'static str) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        key: key.into(),
        range_end: end.into(),
        ..Default::default()
    }
}

fn watch(request: pb::WatchCreateRequest) -> Step {
    Step::Send(RequestUnion::CreateRequest(request))
}

fn cancel(watch_id: i64) -> Step {
    Step::Send(RequestUnion::CancelRequest(pb::WatchCancelRequest {
        watch_id,
    }))
}

fn progress() -> Step {
    Step::Send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}))
}

fn write(key: &'static str, value: &'static str) -> Step {
    Step::Call(Call::Put(put(key, value)))
}

fn remove(key: &'static str, end: &'static str) -> Step {
    Step::Call(Call::DeleteRange(delete(key, end)))
}

/// Each case uses separate keys. Revisions continue from one case to the next.
/// Requests that 3.4 handles differently.
pub fn cases_of_3_7() -> Vec<Case> {
    let negative = pb::WatchCreateRequest {
        start_revision: -1,
        ..create("n", "")
    };
    vec![Case {
        name: "a negative start revision",
        requests: vec![watch(negative), Step::Receive(1)],
    }]
}

pub fn cases() -> Vec<Case> {
    vec![
        Case {
            name: "events of one key",
            requests: vec![
                watch(create("a", "")),
                Step::Receive(1),
                write("a", "1"),
                Step::Receive(1),
                write("b", "other"),
                write("a", "2"),
                Step::Receive(1),
                remove("a", ""),
                Step::Receive(1),
                remove("a", ""),
            ],
        },
        Case {
            name: "a half-closed stream still watches",
            requests: vec![
                watch(create("half", "")),
                Step::Receive(1),
                Step::HalfClose,
                write("half", "1"),
                Step::Receive(1),
                remove("half", ""),
                Step::Receive(1),
            ],
        },
        Case {
            name: "watch IDs are assigned or requested",
            requests: vec![
                watch(pb::WatchCreateRequest {
                    watch_id: 1,
                    ..create("i", "")
                }),
                Step::Receive(1),
                watch(create("i", "")),
                watch(create("i", "")),
                watch(pb::WatchCreateRequest {
                    watch_id: 1,
                    ..create("i", "")
                }),
                watch(pb::WatchCreateRequest {
                    watch_id: 7,
                    ..create("i", "")
                }),
                Step::Receive(4),
                cancel(7),
                Step::Receive(1),
                cancel(7),
                cancel(99),
                watch(create("i", "")),
                Step::Receive(1),
            ],
        },
        Case {
            name: "rejected at creation",
            requests: vec![
                watch(create("z", "y")),
                watch(create("z", "z")),
                Step::Receive(2),
            ],
        },
        Case {
            name: "filters and previous values",
            requests: vec![
                watch(pb::WatchCreateRequest {
                    filters: vec![0],
                    prev_kv: true,
                    ..create("f", "")
                }),
                Step::Receive(1),
                watch(pb::WatchCreateRequest {
                    filters: vec![1],
                    prev_kv: true,
                    ..create("f/other", "")
                }),
                Step::Receive(1),
                write("f", "1"),
                write("f", "2"),
                remove("f", ""),
                Step::Receive(1),
                write("f/other", "1"),
                Step::Receive(1),
                remove("f/other", ""),
                write("f/other", "2"),
                Step::Receive(1),
            ],
        },
        Case {
            name: "history followed by new events",
            requests: vec![
                write("h/1", "1"),
                write("h/2", "1"),
                write("h/1", "2"),
                remove("h/", "h0"),
                write("h/1", "3"),
                write("elsewhere", "2"),
                watch(pb::WatchCreateRequest {
                    start_revision: 1,
                    prev_kv: true,
                    ..create("h/", "h0")
                }),
                Step::Receive(2),
                write("h/3", "1"),
                Step::Receive(1),
            ],
        },
        Case {
            name: "progress on demand",
            requests: vec![
                watch(create("p", "")),
                Step::Receive(1),
                progress(),
                Step::Receive(1),
                write("elsewhere", "1"),
                progress(),
                Step::Receive(1),
            ],
        },
        Case {
            name: "a start revision in the future",
            requests: vec![
                Step::Call(Call::Range(range("u", ""))),
                watch(pb::WatchCreateRequest {
                    start_revision: 1_000_000,
                    ..create("u", "")
                }),
                Step::Receive(1),
                write("u", "early"),
            ],
        },
        Case {
            name: "a compacted start revision",
            requests: vec![
                write("c", "1"),
                Step::Call(Call::Compact(pb::CompactionRequest {
                    revision: 20,
                    physical: true,
                })),
                watch(pb::WatchCreateRequest {
                    start_revision: 3,
                    ..create("c", "")
                }),
                Step::Receive(2),
            ],
        },
    ]
}
