//! `/containerLogs`: the log of a container.

#![allow(clippy::disallowed_methods)]

use std::collections::HashMap;
use std::str::FromStr;

use axum::body::Body;
use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::StreamExt as _;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;

use super::Served;
use crate::io::files::Files;
use crate::io::spawn_blocking;
use crate::limits::LOG_CHUNKS_IN_FLIGHT;
use crate::pod::log_file;
use crate::pod::log_file::{Instance, LogOptions};
use crate::spec::all_containers;

/// The WebSocket protocols.
const BINARY: &str = "binary.k8s.io";
const BASE64: &str = "base64.binary.k8s.io";
/// Clients send no data, only control frames.
const CLIENT_MESSAGE_BYTES_MAX: usize = 1024;

type LogPath = (String, String, String);

#[derive(Debug)]
struct LogQuery {
    options: LogOptions,
    /// Whether to read the log of the previous instance.
    previous: bool,
}

#[derive(Debug, thiserror::Error)]
#[error("invalid value for \"{name}\": {text:?}")]
struct InvalidParameter {
    name: &'static str,
    text: String,
}

pub(crate) async fn read(
    State(served): State<Served>,
    Path((namespace, name, container)): Path<LogPath>,
    Query(query): Query<HashMap<String, String>>,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
) -> Response {
    let Some((pod, status)) = served.pod_table.find(&namespace, &name) else {
        return (StatusCode::NOT_FOUND, format!("pod \"{name}\" not found")).into_response();
    };
    let LogQuery { options, previous } = match parse_query(&query, Timestamp::now()) {
        Ok(query) => query,
        Err(error) => return (StatusCode::BAD_REQUEST, error.to_string()).into_response(),
    };

    let attempt = attempt(&status.borrow(), &name, &container, previous);
    let response = match attempt {
        Ok(attempt) => {
            stream(
                &served.files,
                &pod,
                Instance { container, attempt },
                options,
                status,
            )
            .await
        }
        Err(error) => (StatusCode::BAD_REQUEST, error.to_string()).into_response(),
    };

    // An error stays a plain HTTP response, so that the client sees its status.
    match upgrade {
        Ok(upgrade) if response.status() == StatusCode::OK => {
            let upgrade = upgrade
                .protocols([BINARY, BASE64])
                .max_message_size(CLIENT_MESSAGE_BYTES_MAX);
            upgrade
                .max_frame_size(CLIENT_MESSAGE_BYTES_MAX)
                .on_upgrade(|socket| relay(response.into_body(), socket))
        }
        _ => response,
    }
}

/// Sends the log until it ends or the client leaves.
async fn relay(log: Body, mut socket: WebSocket) {
    let is_base64 = socket.protocol().is_some_and(|protocol| protocol == BASE64);
    let mut chunks = log.into_data_stream();
    loop {
        let message = tokio::select! {
            chunk = chunks.next() => match chunk {
                Some(Ok(chunk)) if is_base64 => Message::text(STANDARD.encode(chunk)),
                Some(Ok(chunk)) => Message::Binary(chunk),
                Some(Err(_)) | None => Message::Close(None),
            },
            received = socket.recv() => match received {
                Some(Ok(_)) => continue,
                Some(Err(_)) | None => return,
            },
        };
        let is_last = matches!(message, Message::Close(_));
        if socket.send(message).await.is_err() || is_last {
            return;
        }
    }
}

async fn stream(
    files: &Files,
    pod: &Pod,
    instance: Instance,
    options: LogOptions,
    status: watch::Receiver<PodStatus>,
) -> Response {
    let path = files.log(
        pod,
        &instance.container,
        u32::try_from(instance.attempt).unwrap_or(0),
    );
    let probed = path.clone();
    if !spawn_blocking(move || probed.exists())
        .await
        .unwrap_or(false)
    {
        let text = format!(
            "failed to try resolving symlinks in path \"{}\": no such file or directory",
            path.display()
        );
        return (StatusCode::INTERNAL_SERVER_ERROR, text).into_response();
    }

    let (sink, chunks) = mpsc::channel(LOG_CHUNKS_IN_FLIGHT);
    tokio::spawn(log_file::read(path, options, instance, status, sink));
    (
        [("content-type", "text/plain")],
        Body::from_stream(ReceiverStream::new(chunks)),
    )
        .into_response()
}

fn parse_query(
    query: &HashMap<String, String>,
    now: Timestamp,
) -> Result<LogQuery, InvalidParameter> {
    let flag = |name: &str| {
        query
            .get(name)
            .is_some_and(|value| matches!(value.as_str(), "true" | "1" | ""))
    };
    let number = |name| {
        let text = query.get(name).filter(|text| !text.is_empty());
        text.map(|text| parameter::<u64>(name, text)).transpose()
    };

    let since_time = query
        .get("sinceTime")
        .map(|text| parameter("sinceTime", text));
    let since = match (number("sinceSeconds")?, since_time.transpose()?) {
        // A time before the earliest timestamp selects the whole log.
        (Some(seconds), _) => now
            .checked_sub(SignedDuration::from_secs(
                i64::try_from(seconds).unwrap_or(i64::MAX),
            ))
            .ok(),
        (None, time) => time,
    };

    let options = LogOptions {
        follow: flag("follow"),
        tail_lines: number("tailLines")?,
        since,
        timestamps: flag("timestamps"),
        limit_bytes: number("limitBytes")?,
    };
    Ok(LogQuery {
        options,
        previous: flag("previous"),
    })
}

fn parameter<T: FromStr>(name: &'static str, text: &str) -> Result<T, InvalidParameter> {
    text.parse().map_err(|_| InvalidParameter {
        name,
        text: text.to_owned(),
    })
}

/// Why a container has no such log, worded as by the kubelet.
#[derive(Debug, thiserror::Error)]
enum NoLog<'a> {
    #[error(r#"container "{container}" in pod "{pod}" is not available"#)]
    Unknown { pod: &'a str, container: &'a str },
    #[error(r#"previous terminated container "{container}" in pod "{pod}" not found"#)]
    NoPrevious { pod: &'a str, container: &'a str },
    #[error(r#"container "{container}" in pod "{pod}" is waiting to start: {reason}"#)]
    Waiting {
        pod: &'a str,
        container: &'a str,
        reason: String,
    },
}

/// Selects the attempt whose log to read.
fn attempt<'a>(
    status: &PodStatus,
    pod: &'a str,
    container: &'a str,
    previous: bool,
) -> Result<i32, NoLog<'a>> {
    let Some(own) = all_containers(status).find(|status| status.name == container) else {
        return Err(NoLog::Unknown { pod, container });
    };

    let has_last = own
        .last_state
        .as_ref()
        .is_some_and(|state| state.terminated.is_some());
    let waiting = own.state.as_ref().and_then(|state| state.waiting.as_ref());
    match (waiting, previous, has_last) {
        (_, true, false) => Err(NoLog::NoPrevious { pod, container }),
        // While the next instance is waiting, the last one is current.
        (Some(_), _, true) => Ok(own.restart_count),
        (None, true, true) => Ok(own.restart_count - 1),
        (None, false, _) => Ok(own.restart_count),
        (Some(waiting), false, false) => {
            let reason = match waiting.reason.as_deref().unwrap_or_default() {
                "ErrImagePull" => "image can't be pulled",
                "ImagePullBackOff" => "trying and failing to pull image",
                reason => reason,
            };
            Err(NoLog::Waiting {
                pod,
                container,
                reason: reason.to_owned(),
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn check(container: serde_json::Value, previous: bool) -> Result<i32, String> {
        let status: PodStatus =
            serde_json::from_value(json!({"containerStatuses": [container]})).unwrap();
        attempt(&status, "p", "c", previous).map_err(|error| error.to_string())
    }

    fn container(
        restarts: i32,
        state: serde_json::Value,
        last: serde_json::Value,
    ) -> serde_json::Value {
        json!({"name": "c", "image": "i", "imageID": "", "ready": false, "restartCount": restarts, "state": state, "lastState": last})
    }

    #[test]
    fn the_attempt_depends_on_the_container_state() {
        let ended = json!({"terminated": {"exitCode": 1}});
        assert_eq!(
            check(container(0, json!({"running": {}}), json!({})), false),
            Ok(0)
        );
        assert_eq!(
            check(container(2, json!({"running": {}}), ended.clone()), true),
            Ok(1)
        );
        assert_eq!(
            check(
                container(
                    2,
                    json!({"waiting": {"reason": "CrashLoopBackOff"}}),
                    ended.clone()
                ),
                false
            ),
            Ok(2)
        );
        assert_eq!(
            check(
                container(
                    2,
                    json!({"waiting": {"reason": "CrashLoopBackOff"}}),
                    ended.clone()
                ),
                true
            ),
            Ok(2)
        );
        assert_eq!(
            check(container(0, ended, json!({})), true),
            Err("previous terminated container \"c\" in pod \"p\" not found".into())
        );

        let creating = container(
            0,
            json!({"waiting": {"reason": "ContainerCreating"}}),
            json!({}),
        );
        assert_eq!(
            check(creating, false),
            Err("container \"c\" in pod \"p\" is waiting to start: ContainerCreating".into())
        );
    }

    #[test]
    fn query_parameters_are_parsed() {
        let query = |text: &str| {
            text.split('&')
                .map(|pair| pair.split_once('=').unwrap())
                .map(|(key, value)| (key.into(), value.into()))
                .collect()
        };
        let now: Timestamp = "2026-01-01T00:01:00Z".parse().unwrap();
        let LogQuery {
            options: found,
            previous,
        } = parse_query(
            &query("follow=true&tailLines=5&sinceSeconds=60&timestamps=true&previous=true"),
            now,
        )
        .unwrap();
        let since = Some("2026-01-01T00:00:00Z".parse().unwrap());

        assert_eq!(
            found,
            LogOptions {
                follow: true,
                tail_lines: Some(5),
                since,
                timestamps: true,
                limit_bytes: None
            }
        );
        assert!(previous);
        assert_eq!(
            parse_query(&query("tailLines=x"), now)
                .unwrap_err()
                .to_string(),
            "invalid value for \"tailLines\": \"x\""
        );
    }

    #[test]
    fn failed_pulls_are_worded_as_by_the_kubelet() {
        for (reason, text) in [
            ("ErrImagePull", "image can't be pulled"),
            ("ImagePullBackOff", "trying and failing to pull image"),
        ] {
            let waiting = container(0, json!({"waiting": {"reason": reason}}), json!({}));
            let error = check(waiting, false).unwrap_err();
            assert!(error.ends_with(text), "{reason}: {error}");
        }
    }
}
