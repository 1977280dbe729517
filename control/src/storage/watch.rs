//! A watch on the store: a bidirectional stream that carries a single watcher.

use bytes::Bytes;
use kontiki_api::etcdserverpb::watch_client::WatchClient;
use kontiki_api::{etcdserverpb as pb, mvccpb};
use pb::watch_request::RequestUnion;
use tokio::sync::mpsc;

use super::endpoints::requiring_leader;
use super::{Storage, StoreFailure, Transport, prefix_end};
use crate::limits;

/// A response on the watch stream.
#[derive(Debug)]
pub struct WatchBatch {
    pub events: Vec<mvccpb::Event>,
    /// All events up to this revision have been delivered. `None` in the middle of a fragmented
    /// revision.
    pub complete_to: Option<i64>,
    /// A response to [`StoreWatch::request_progress`], or a periodic progress notification.
    pub is_progress: bool,
    /// The first response, which confirms the watch.
    pub is_created: bool,
}

/// What the store has said about itself in the last response.
#[derive(Clone, Copy, Debug, Default)]
pub struct StorePosition {
    pub cluster_id: u64,
    /// Of the member that answered, which may lag.
    pub revision: i64,
}

/// Why a watch ended.
#[derive(Debug, thiserror::Error)]
pub enum WatchError {
    /// The start revision has been compacted: list again. Carries the compaction revision.
    #[error("compacted at revision {0}")]
    Compacted(i64),
    /// The stream broke. Resume after the last revision seen.
    #[error("watch ended: {0}")]
    Ended(String),
}

impl Storage {
    /// Moves on from the endpoint of a broken watch, unless calls have left it already. All watches
    /// of a member break together, and would otherwise lead back to it in turn.
    pub(crate) fn leave_endpoint_of(&self, watch: &StoreWatch) {
        self.inner.endpoints.leave(watch.endpoint);
    }

    /// Whether the store holds back a progress notification until it has sent all earlier events.
    pub(crate) async fn orders_progress(&self) -> Result<bool, StoreFailure> {
        let status = self.inner.endpoints.call(|mut endpoint| {
            Box::pin(async move { endpoint.maintenance.status(pb::StatusRequest {}).await })
        });

        match status.await {
            Ok(status) => Ok(orders_progress(&status.version)),
            Err(outage @ StoreFailure::Unavailable(_)) => Err(outage),
            // With authentication, etcd may keep its status from this user.
            Err(_) => Ok(false),
        }
    }
}

/// etcd has done so since 3.4.25 and 3.5.8.
fn orders_progress(version: &str) -> bool {
    let numbers = version
        .split(['.', '-'])
        .map_while(|part| part.parse().ok());
    let version: Vec<u32> = numbers.collect();
    matches!(version[..], [3, 4, (25..)]) || version[..] >= [3, 5, 8][..]
}

/// Cancelled on drop.
pub struct StoreWatch {
    requests: mpsc::Sender<pb::WatchRequest>,
    responses: tonic::Streaming<pb::WatchResponse>,
    pub position: StorePosition,
    /// The index of its endpoint.
    endpoint: usize,
}

impl StoreWatch {
    pub(super) async fn open(
        client: &mut WatchClient<Transport>,
        endpoint: usize,
        prefix: &str,
        start_revision: i64,
        prev_kv: bool,
    ) -> Result<Self, StoreFailure> {
        let (requests, outgoing) = mpsc::channel(16);
        let create = pb::WatchCreateRequest {
            key: Bytes::from(prefix.to_owned()),
            range_end: prefix_end(prefix.as_bytes()),
            start_revision,
            progress_notify: true,
            prev_kv,
            ..Default::default()
        };
        let create = pb::WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        // Servers may withhold their headers until they have the first request.
        requests.try_send(create).expect("a new channel has room");

        // Without a leader, the watch would go silent.
        let request = requiring_leader(tokio_stream::wrappers::ReceiverStream::new(outgoing));

        let opening = tokio::time::timeout(limits::STORE_ATTEMPT_TIMEOUT, client.watch(request));
        let opened = opening
            .await
            .map_err(|_| StoreFailure::Unavailable("the watch was not opened in time".into()))?;
        Ok(Self {
            requests,
            responses: opened?.into_inner(),
            position: StorePosition::default(),
            endpoint,
        })
    }

    /// Requests a progress notification. If the queue is full, an earlier request is still pending.
    pub fn request_progress(&self) {
        let request = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
        let _ = self.requests.try_send(pb::WatchRequest {
            request_union: Some(request),
        });
    }

    /// Waits for the next response.
    ///
    /// # Errors
    /// When the watch has ended.
    pub async fn next(&mut self) -> Result<WatchBatch, WatchError> {
        let response = match self.responses.message().await {
            Ok(Some(response)) => response,
            Ok(None) => return Err(WatchError::Ended("the stream was closed".into())),
            Err(status) => return Err(WatchError::Ended(status.message().to_owned())),
        };

        if response.canceled {
            if response.compact_revision > 0 {
                return Err(WatchError::Compacted(response.compact_revision));
            }
            return Err(WatchError::Ended(response.cancel_reason));
        }

        let revision = response.header.as_ref().map_or(0, |h| h.revision);
        self.position = StorePosition {
            cluster_id: response.header.as_ref().map_or(0, |h| h.cluster_id),
            revision,
        };

        if response.created {
            // The header's revision may be ahead of events that are still being replayed.
            return Ok(WatchBatch {
                events: Vec::new(),
                complete_to: None,
                is_progress: false,
                is_created: true,
            });
        }
        if response.events.is_empty() {
            let complete_to = Some(revision);
            return Ok(WatchBatch {
                events: Vec::new(),
                complete_to,
                is_progress: true,
                is_created: false,
            });
        }

        // A replayed batch reaches up to its last event, not to the header's revision.
        let last = response
            .events
            .last()
            .and_then(|e| e.kv.as_ref())
            .map_or(0, |kv| kv.mod_revision);
        let complete_to = (!response.fragment).then_some(last);
        Ok(WatchBatch {
            events: response.events,
            complete_to,
            is_progress: false,
            is_created: false,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_fixed_releases_of_etcd_order_their_progress() {
        for version in ["3.4.25", "3.5.8", "3.6.0-rc.1", "3.10.0"] {
            assert!(orders_progress(version), "{version}");
        }
        for version in ["3.3.27", "3.4.23", "3.5.7", "", "unknown"] {
            assert!(!orders_progress(version), "{version}");
        }
    }
}
