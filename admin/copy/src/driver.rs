//! All requests of a copy: [`read`] of both clusters, [`try_creations`] in the target, and
//! [`write()`] to it.

mod reading;
mod trial;
mod writing;

use anyhow::Context as _;
use futures::{StreamExt as _, stream};
use serde::de::DeserializeOwned;

pub(crate) use self::reading::read;
pub(crate) use self::trial::try_creations;
pub(crate) use self::writing::write;
use crate::limits::{REQUEST_TIMEOUT, REQUESTS_AT_ONCE};

/// Runs [`REQUESTS_AT_ONCE`] writes at a time, and returns their results in order.
async fn concurrently<F: Future>(writes: impl IntoIterator<Item = F>) -> Vec<F::Output> {
    stream::iter(writes)
        .buffered(REQUESTS_AT_ONCE)
        .collect()
        .await
}

/// Sends a request and parses its answer. If the server refuses, [`refusal`] finds its `Status` in
/// the error.
async fn send<T: DeserializeOwned>(
    client: &kube::Client,
    request: http::Request<Vec<u8>>,
) -> anyhow::Result<T> {
    let answer = tokio::time::timeout(REQUEST_TIMEOUT, client.request_text(request)).await;
    match answer.context("the server does not answer")? {
        Ok(text) => Ok(serde_json::from_str(&text)?),
        Err(kube::Error::Api(status)) => Err(Refusal(*status).into()),
        Err(error) => Err(error.into()),
    }
}

async fn get<T: DeserializeOwned>(client: &kube::Client, path: &str) -> anyhow::Result<T> {
    send(client, http::Request::get(path).body(Vec::new())?).await
}

fn refusal(error: &anyhow::Error) -> Option<&kube::core::Status> {
    error.downcast_ref().map(|Refusal(status)| status)
}

/// A server's refusal. It shows only the message, where kube's error would add the whole `Status`.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.message.trim())]
struct Refusal(kube::core::Status);
