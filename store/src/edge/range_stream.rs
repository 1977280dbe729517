//! RangeStream: a range of any size in chunks, at one revision and with bounded memory.
//!
//! The chunks add up to the response of Range; header, count and `more` come with the last one.
//! Between two chunks only the position is kept, so slow clients cost nothing. A compaction ends
//! the stream with an error. Only a sorted range is held whole, as for Range.

use std::pin::Pin;

use bytes::Bytes;
use futures::Stream;
use futures::stream::unfold;
use kontiki_api::etcdserverpb as pb;
use pb::range_request::{SortOrder, SortTarget};
use prost::Message;
use tonic::Status;

use super::Edge;
use super::access::Sender;
use crate::auth::{AuthState, Caller};
use crate::error::StoreError;
use crate::io::offload::offload_if;
use crate::limits::{RANGE_PART_KEYS_FIRST, RANGE_PART_KEYS_MAX};
use crate::state::check;

/// The chunks of one range.
pub(super) type Parts = Pin<Box<dyn Stream<Item = Result<pb::RangeStreamResponse, Status>> + Send>>;

/// Starts a streamed range, after the read barrier unless it is serializable.
pub(super) async fn start(
    edge: Edge,
    sender: Sender,
    request: pb::RangeRequest,
) -> Result<Parts, Status> {
    check::range(&request)?;
    is_streamable(&request)?;
    if !request.serializable {
        edge.member.read_barrier().await?;
    }

    if request.sort_order() == SortOrder::Descend || request.sort_target() != SortTarget::Key {
        let mut whole = edge.read_for(&sender, &request, &request).await?;
        whole.header = edge.complete(whole.header);
        let chunks = divide(whole, edge.config.max_request_bytes);
        return Ok(Box::pin(tokio_stream::iter(chunks.map(part).map(Ok))));
    }

    // Counting first also fixes the revision of all chunks.
    let count = pb::RangeRequest {
        count_only: true,
        limit: 0,
        ..request.clone()
    };
    let counted = edge.read_for(&sender, &request, &count).await?;
    let current = counted.header.as_ref().map_or(0, |header| header.revision);
    if request.count_only {
        let answer = pb::RangeResponse {
            header: edge.complete(counted.header),
            ..counted
        };
        return Ok(Box::pin(tokio_stream::once(Ok(part(answer)))));
    }

    let revision = if request.revision > 0 {
        request.revision
    } else {
        current
    };
    // A limit of zero or less means no limit.
    let keys_left = usize::try_from(request.limit)
        .ok()
        .filter(|limit| *limit > 0);
    let range = Progress {
        next: request.key.clone(),
        revision,
        current,
        count: counted.count,
        keys_left,
        part_keys: RANGE_PART_KEYS_FIRST,
        edge,
        sender,
        request,
    };

    Ok(Box::pin(unfold(Some(range), |range| async move {
        let mut range = range?;
        match range.read().await {
            Ok((answer, true)) => Some((Ok(part(answer)), None)),
            Ok((answer, false)) => Some((Ok(part(answer)), Some(range))),
            Err(error) => Some((Err(error.into()), None)),
        }
    })))
}

/// Chunks of at most `bytes_max`, or of a single key.
fn divide(
    mut whole: pb::RangeResponse,
    bytes_max: usize,
) -> impl Iterator<Item = pb::RangeResponse> {
    let mut rest = std::mem::take(&mut whole.kvs).into_iter().peekable();
    let mut last = Some(whole);

    std::iter::from_fn(move || {
        let mut kvs = Vec::new();
        let mut bytes = 0;
        while let Some(kv) =
            rest.next_if(|kv| kvs.is_empty() || bytes + kv.encoded_len() <= bytes_max)
        {
            bytes += kv.encoded_len();
            kvs.push(kv);
        }

        let fields = match rest.peek() {
            Some(_) => pb::RangeResponse::default(),
            None => last.take()?,
        };
        Some(pb::RangeResponse { kvs, ..fields })
    })
}

/// Refuses filters, as etcd does.
fn is_streamable(request: &pb::RangeRequest) -> Result<(), Status> {
    let bounds = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    if bounds == [0; 4] {
        Ok(())
    } else {
        Err(Status::unimplemented(
            "RangeStream does not support revision filters",
        ))
    }
}

fn part(answer: pb::RangeResponse) -> pb::RangeStreamResponse {
    pb::RangeStreamResponse {
        range_response: Some(answer),
    }
}

/// The position of a streamed range.
struct Progress {
    edge: Edge,
    sender: Sender,
    request: pb::RangeRequest,
    next: Bytes,
    /// The revision that is read, and the current one when the stream started.
    revision: i64,
    current: i64,
    count: i64,
    /// `None` without a limit.
    keys_left: Option<usize>,
    part_keys: usize,
}

impl Progress {
    /// Reads the next chunk; true if it is the last.
    async fn read(&mut self) -> Result<(pb::RangeResponse, bool), StoreError> {
        let keys = self
            .keys_left
            .map_or(self.part_keys, |left| left.min(self.part_keys));
        let page = pb::RangeRequest {
            key: self.next.clone(),
            revision: self.revision,
            limit: i64::try_from(keys).unwrap_or(i64::MAX),
            ..self.request.clone()
        };
        let pb::RangeResponse { kvs, more, .. } = self
            .edge
            .read_for(&self.sender, &self.request, &page)
            .await?;

        self.adapt(&kvs);
        if let Some(left) = &mut self.keys_left {
            *left -= kvs.len();
        }
        let is_last = !more || self.keys_left == Some(0);
        if let Some(last) = kvs.last() {
            // The next key in byte order.
            self.next = [&last.key[..], &[0]].concat().into();
        }

        let answer = if is_last {
            pb::RangeResponse {
                header: Some(self.edge.header(self.current)),
                kvs,
                more,
                count: self.count,
            }
        } else {
            pb::RangeResponse {
                kvs,
                ..Default::default()
            }
        };
        Ok((answer, is_last))
    }

    /// Sizes the next chunk so that, with keys like these, it fills a message of the maximum
    /// request size.
    fn adapt(&mut self, kvs: &[kontiki_api::mvccpb::KeyValue]) {
        let bytes: usize = kvs.iter().map(Message::encoded_len).sum();
        if let Some(fitting) = self
            .edge
            .config
            .max_request_bytes
            .saturating_mul(kvs.len())
            .checked_div(bytes)
        {
            self.part_keys = fitting.clamp(1, RANGE_PART_KEYS_MAX);
        }
    }
}

impl Edge {
    /// Reads a page of `whole`. The sender needs permission for the whole range.
    async fn read_for(
        &self,
        sender: &Sender,
        whole: &pb::RangeRequest,
        page: &pb::RangeRequest,
    ) -> Result<pb::RangeResponse, StoreError> {
        let may =
            |auth: &AuthState, caller: &Caller| auth.may_read(caller, &whole.key, &whole.range_end);
        let reader = self.member.reader().clone();
        let page = page.clone();
        let read = async {
            offload_if(
                reader.is_heavy_range(&page),
                async move { reader.range(&page) },
            )
            .await
        };
        self.read_as(sender, may, read).await
    }
}
