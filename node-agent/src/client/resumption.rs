//! Makes a watcher list again if the cluster may have been restored from a snapshot.
//!
//! kube-runtime resumes at its last resource version until it gets 410. After a restore, that
//! version is either ahead of the store, for which the server sends another error, or the store has
//! reached it again through other changes. No server can notice the latter, but it says for how
//! long it has followed the store. If it began after this watcher's last request, a restore is
//! possible. This costs little: a server that has restarted mostly answers 410 anyway.

#![allow(clippy::disallowed_methods)]

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full};
use kontiki_rules::HISTORY_AGE_HEADER;
use kube::Client;
use kube::client::Body;
use parking_lot::Mutex;
use tokio::time::Instant;

const GONE: &str = concat!(
    r#"{"type":"ERROR","object":{"kind":"Status","apiVersion":"v1","status":"Failure","reason":"Expired","code":410,"#,
    r#""message":"the cluster may have been restored"}}"#,
    "\n"
);

/// When the last request that succeeded was sent.
type LastSuccess = Arc<Mutex<Option<Instant>>>;

/// A client for the lists and watches of a single watcher.
pub(super) fn for_watcher(client: &Client) -> Client {
    let client = client.clone();
    let last = LastSuccess::default();

    let service = tower::service_fn(move |request| send(client.clone(), last.clone(), request));
    Client::new(service, "default")
}

async fn send(
    client: Client,
    last: LastSuccess,
    request: Request<Body>,
) -> Result<Response<UnsyncBoxBody<Bytes, kube::Error>>, kube::Error> {
    let sent = Instant::now();
    let response = client.send(request).await?;

    let silence = last.lock().map(|last| last.elapsed());
    if history_age(&response)
        .zip(silence)
        .is_some_and(|(age, silence)| age < silence)
    {
        let gone = Full::new(Bytes::from_static(GONE.as_bytes()));
        return Ok(Response::new(
            gone.map_err(|never| match never {}).boxed_unsync(),
        ));
    }

    if response.status().is_success() {
        *last.lock() = Some(sent);
    }
    Ok(response.map(expire_if_too_large))
}

fn history_age(response: &Response<Body>) -> Option<Duration> {
    response
        .headers()
        .get(HISTORY_AGE_HEADER)?
        .to_str()
        .ok()?
        .parse()
        .ok()
        .map(Duration::from_millis)
}

/// The error is the whole body of its response.
fn expire_if_too_large(body: Body) -> UnsyncBoxBody<Bytes, kube::Error> {
    let expire = |data: Bytes| {
        let is_error = data.starts_with(br#"{"type":"ERROR""#);
        let is_too_large =
            is_error && String::from_utf8_lossy(&data).contains("ResourceVersionTooLarge");
        if is_too_large {
            Bytes::from_static(GONE.as_bytes())
        } else {
            data
        }
    };
    body.map_frame(move |frame| frame.map_data(expire))
        .boxed_unsync()
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures::StreamExt as _;
    use k8s_openapi::api::core::v1::Pod;
    use kube::Api;
    use kube::runtime::watcher::{self, Event, watcher};

    use super::*;

    const ADDED: &str =
        r#"{"type":"ADDED","object":{"metadata":{"name":"a","resourceVersion":"6"}}}"#;
    const TOO_LARGE: &str = r#"{"type":"ERROR","object":{"code":504,"details":{"causes":[{"reason":"ResourceVersionTooLarge"}]}}}"#;

    /// What a watcher does after its first list, if each watch gets this answer.
    async fn next_step(event: &'static str, age_ms: u64) -> Event<Pod> {
        let server = tower::service_fn(move |request: Request<Body>| async move {
            let is_watch = request
                .uri()
                .query()
                .is_some_and(|query| query.contains("watch=true"));
            let body = if is_watch {
                event
            } else {
                r#"{"metadata":{"resourceVersion":"5"},"items":[]}"#
            };
            let mut response = Response::new(Body::from(body.as_bytes().to_vec()));
            if is_watch {
                response
                    .headers_mut()
                    .insert(HISTORY_AGE_HEADER, age_ms.into());
            }
            Ok::<_, Infallible>(response)
        });
        let pods = Api::<Pod>::all(for_watcher(&Client::new(server, "default")));
        let events = watcher(pods, watcher::Config::default())
            .take(4)
            .filter_map(async |event| event.ok());
        std::pin::pin!(events.skip(2))
            .next()
            .await
            .expect("the watcher is stuck")
    }

    #[tokio::test]
    async fn a_watcher_lists_again_unless_the_server_continues_its_history() {
        const DAY_MS: u64 = 86_400_000;
        assert!(matches!(next_step(ADDED, DAY_MS).await, Event::Apply(_)));
        assert!(matches!(next_step(ADDED, 0).await, Event::Init));
        assert!(matches!(next_step(TOO_LARGE, DAY_MS).await, Event::Init));
    }
}
