//! Downloads a layer, and resumes where a connection broke.

use std::io;
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use futures::{Stream, StreamExt as _};
use http::StatusCode;
use http_body_util::BodyDataStream;
use hyper::body::Incoming;

use super::PullError;
use super::limits::{RESUMES_MAX, STALL_TIMEOUT};
use super::registry::Session;

struct Download {
    session: Arc<Session>,
    digest: String,
    body: BodyDataStream<Incoming>,
    received: u64,
    /// Bytes at the start of `body` that were received before.
    repeated: u64,
    /// Since the last new data.
    resumes: usize,
}

/// The bytes of a blob, which the caller verifies.
pub(crate) async fn download(
    session: Arc<Session>,
    digest: String,
) -> Result<impl Stream<Item = io::Result<Bytes>>, PullError> {
    let body = BodyDataStream::new(session.blob(&digest, 0).await?.into_body());
    let download = Download {
        session,
        digest,
        body,
        received: 0,
        repeated: 0,
        resumes: 0,
    };
    Ok(futures::stream::try_unfold(download, Download::next))
}

impl Download {
    async fn next(mut self) -> io::Result<Option<(Bytes, Self)>> {
        loop {
            let error = match tokio::time::timeout(STALL_TIMEOUT, self.body.next()).await {
                Ok(None) => return Ok(None),
                Ok(Some(Ok(mut bytes))) => {
                    let known = self.repeated.min(bytes.len() as u64);
                    self.repeated -= known;
                    bytes.advance(known as usize);
                    if bytes.is_empty() {
                        continue;
                    }

                    self.received += bytes.len() as u64;
                    // The limit counts only consecutive attempts without progress.
                    self.resumes = 0;
                    return Ok(Some((bytes, self)));
                }
                Ok(Some(Err(error))) => io::Error::other(error),
                Err(_) => io::Error::other(format!(
                    "the registry sent no data for {} s",
                    STALL_TIMEOUT.as_secs()
                )),
            };

            if self.resumes == RESUMES_MAX {
                return Err(error);
            }
            self.resumes += 1;

            let Ok(rest) = self.session.blob(&self.digest, self.received).await else {
                return Err(error);
            };
            // A registry without support for ranges starts over.
            let is_partial = rest.status() == StatusCode::PARTIAL_CONTENT;
            self.repeated = if is_partial { 0 } else { self.received };
            self.body = BodyDataStream::new(rest.into_body());
        }
    }
}
