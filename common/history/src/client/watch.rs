//! Turns the responses of a watch stream into deliveries.

use futures::channel::mpsc;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::watch_request::RequestUnion;
use tonic::Streaming;

use crate::Delivery;
use crate::names::{Names, revision};

#[derive(Debug)]
pub(super) struct Stream {
    pub requests: mpsc::UnboundedSender<pb::WatchRequest>,
    pub responses: Streaming<pb::WatchResponse>,
    pub names: Names,
}

impl Stream {
    /// `None` for a response that only creates or cancels a watch.
    fn delivery(&self, response: &pb::WatchResponse) -> Option<Delivery> {
        if response.compact_revision != 0 {
            return Some(Delivery::Compacted(response.compact_revision));
        }
        if !response.events.is_empty() {
            let events = response.events.iter().map(|event| self.names.event(event));
            return Some(Delivery::Events(events.collect()));
        }

        let is_progress = !response.created && !response.canceled;
        is_progress.then(|| Delivery::Progress(revision(response.header)))
    }
}

pub(super) fn enqueue(requests: &mpsc::UnboundedSender<pb::WatchRequest>, request: RequestUnion) {
    // It fails only if the stream has ended, which the responses show.
    let _ = requests.unbounded_send(pb::WatchRequest {
        request_union: Some(request),
    });
}

fn ends_watch(response: &pb::WatchResponse) -> bool {
    response.canceled || response.compact_revision != 0
}

/// An open watch. Dropping it closes the stream.
#[derive(Debug)]
pub struct Watching {
    stream: Stream,
    previous_values: bool,
    /// The second delivery of the last response.
    pending: Option<Delivery>,
    ended: bool,
}

impl Watching {
    pub(super) fn new(stream: Stream, previous_values: bool) -> Self {
        Self {
            stream,
            previous_values,
            pending: None,
            ended: false,
        }
    }

    /// The next delivery, or `None` once the watch has ended or failed. Cancel-safe.
    pub async fn next(&mut self) -> Option<Delivery> {
        if let Some(pending) = self.pending.take() {
            return Some(pending);
        }

        while !self.ended {
            let Ok(Some(response)) = self.stream.responses.message().await else {
                break;
            };
            self.ended = ends_watch(&response);
            let Some(delivery) = self.stream.delivery(&response) else {
                continue;
            };

            if self.previous_values && matches!(delivery, Delivery::Events(_)) {
                let events = response.events.iter();
                let previous = events.filter_map(|event| self.stream.names.previous(event));
                self.pending = Some(Delivery::Previous(previous.collect()));
            }
            return Some(delivery);
        }
        self.ended = true;
        None
    }

    /// Asks for a [`Delivery::Progress`]. A member ignores this while the watch lags.
    pub fn request_progress(&self) {
        enqueue(
            &self.stream.requests,
            RequestUnion::ProgressRequest(pb::WatchProgressRequest {}),
        );
    }
}

/// Several watches that share a stream, and so its flow control. Dropping it closes them all.
#[derive(Debug)]
pub struct Multiplexed {
    stream: Stream,
    is_open: Vec<bool>,
}

impl Multiplexed {
    pub(super) fn new(stream: Stream, count: u16) -> Self {
        Self {
            stream,
            is_open: vec![true; count.into()],
        }
    }

    /// The id 0 would ask the member to choose one.
    pub(super) fn watch_id(index: u16) -> i64 {
        i64::from(index) + 1
    }

    /// The next delivery with the index of its watch, or `None` once all watches have ended or the
    /// stream has failed. Cancel-safe.
    pub async fn next(&mut self) -> Option<(usize, Delivery)> {
        while self.is_open.contains(&true) {
            let response = self.stream.responses.message().await.ok()??;
            let index = usize::try_from(response.watch_id.saturating_sub(1)).ok()?;
            *self.is_open.get_mut(index)? &= !ends_watch(&response);

            if let Some(delivery) = self.stream.delivery(&response) {
                return Some((index, delivery));
            }
        }
        None
    }
}
