//! Keeps several appends to one follower in flight, and reports their responses to openraft.
//!
//! openraft takes an acknowledged log id for the response to every append that ends there,
//! including later ones without entries, which only carry the commit index. So the time at which
//! it believes a follower to have answered can be a round trip too late. That is good enough for
//! timeouts, but not for reads, which `read_quorum` confirms.

use std::future::ready;
use std::sync::Arc;

use futures::{Stream, StreamExt as _, TryFutureExt as _};
use openraft::errors::RPCError;
use openraft::raft::{AppendError, AppendResult};
use tokio::sync::Semaphore;

use super::types::{AppendEntriesRequest, AppendEntriesResponse, LogId, Payload, Types};
use crate::limits::{PEER_APPEND_BYTES_IN_FLIGHT, PEER_APPENDS_IN_FLIGHT};

pub(super) type Reported = Result<AppendResult<Types>, RPCError<Types>>;

/// Ends after the first response that is not a full success.
pub(super) fn pipeline<F>(
    requests: impl Stream<Item = AppendEntriesRequest>,
    mut send: impl FnMut(AppendEntriesRequest) -> F,
) -> impl Stream<Item = Reported>
where
    F: Future<Output = Result<AppendEntriesResponse, RPCError<Types>>>,
{
    let window = Arc::new(Semaphore::new(PEER_APPEND_BYTES_IN_FLIGHT));
    let admitted = requests.then(move |request| {
        let bytes = command_bytes(&request).min(PEER_APPEND_BYTES_IN_FLIGHT);
        let permit = window.clone().acquire_many_owned(bytes as u32);
        async move { (request, permit.await) }
    });

    let responses = admitted.map(move |(request, permit)| {
        let span = Span::of(&request);
        send(request).map_ok(|response| {
            drop(permit);
            span.result(response)
        })
    });

    responses
        .buffered(PEER_APPENDS_IN_FLIGHT)
        .scan(true, |continues, response| {
            ready(continues.then(|| {
                *continues = matches!(response, Ok((_, true)));
                response.map(|(result, _)| result)
            }))
        })
}

fn command_bytes(request: &AppendEntriesRequest) -> usize {
    let sizes = request.entries.iter().map(|entry| match &entry.payload {
        Payload::Normal(command) => command.0.len(),
        Payload::Blank | Payload::Membership(_) => 0,
    });
    sizes.sum()
}

/// The log ids around the entries of an append, which its response does not repeat.
pub(super) struct Span {
    previous: Option<LogId>,
    last: Option<LogId>,
}

impl Span {
    pub(super) fn of(request: &AppendEntriesRequest) -> Self {
        let last = request
            .entries
            .last()
            .map(|entry| entry.log_id)
            .or(request.prev_log_id);
        Self {
            previous: request.prev_log_id,
            last,
        }
    }

    /// The result for openraft's stream, and whether the stream continues after it.
    pub(super) fn result(self, response: AppendEntriesResponse) -> (AppendResult<Types>, bool) {
        let Self { previous, last } = self;
        match response {
            AppendEntriesResponse::Success => (Ok(last), true),
            AppendEntriesResponse::PartialSuccess(upto) => (Ok(upto), upto == last),
            AppendEntriesResponse::Conflict => match previous {
                Some(log_id) => (Err(AppendError::Conflict { log_id, hint: None }), false),
                // Nothing precedes the first entry, so nothing can conflict.
                None => (Ok(None), false),
            },
            AppendEntriesResponse::HigherVote(vote) => (Err(AppendError::HigherVote(vote)), false),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use futures::FutureExt as _;
    use openraft::entry::RaftEntry as _;
    use tokio::sync::oneshot;

    use super::*;
    use crate::consensus::types::{CommandBytes, Entry, LeaderId, Vote};
    use crate::ids::MemberId;

    fn id(index: u64) -> LogId {
        LogId::new(
            LeaderId {
                term: 1,
                node_id: MemberId(1),
            },
            index,
        )
    }

    /// Sends appends with so many entries each, then responds in order. Returns what Raft learns
    /// after each response.
    fn reported(appends: &[(u64, AppendEntriesResponse)]) -> Vec<String> {
        let (mut requests, mut last) = (Vec::new(), 0);
        for (count, _) in appends {
            requests.push(AppendEntriesRequest {
                vote: Vote::new_committed(1, MemberId(1)),
                prev_log_id: Some(id(last)),
                entries: (last + 1..=last + count)
                    .map(|index| Entry::new_blank(id(index)))
                    .collect(),
                leader_commit: None,
            });
            last += count;
        }
        let (followers, mut responses): (Vec<_>, VecDeque<_>) =
            appends.iter().map(|_| oneshot::channel()).unzip();
        let send = |_| {
            responses
                .pop_front()
                .unwrap()
                .map(|response| Ok(response.unwrap()))
        };
        let mut results = Box::pin(pipeline(futures::stream::iter(requests), send));
        assert!(results.next().now_or_never().is_none());
        let respond =
            |(follower, (_, response)): (oneshot::Sender<_>, &(u64, AppendEntriesResponse))| {
                follower.send(response.clone()).unwrap();
                match results.next().now_or_never() {
                    Some(None) => "ended".to_owned(),
                    Some(Some(Ok(Ok(matching)))) => matching.unwrap().index.to_string(),
                    Some(Some(Ok(Err(AppendError::HigherVote(_))))) => "deposed".to_owned(),
                    other => format!("{other:?}"),
                }
            };
        followers.into_iter().zip(appends).map(respond).collect()
    }

    #[test]
    fn no_acknowledgement_waits_for_a_later_append() {
        let appends = [2, 1, 0, 0, 1].map(|count| (count, AppendEntriesResponse::Success));
        assert_eq!(reported(&appends), ["2", "3", "3", "3", "4"]);
    }

    #[test]
    fn large_appends_fill_the_window_sooner_than_small_ones() {
        let quarter = PEER_APPEND_BYTES_IN_FLIGHT / 4;
        for (size, in_flight) in [(1, PEER_APPENDS_IN_FLIGHT), (quarter, 4)] {
            let request = AppendEntriesRequest {
                vote: Vote::new_committed(1, MemberId(1)),
                prev_log_id: None,
                entries: vec![Entry {
                    log_id: id(0),
                    payload: Payload::Normal(CommandBytes(vec![0; size].into())),
                }],
                leader_commit: None,
            };

            let mut sent = 0;
            let results = pipeline(futures::stream::repeat(request), |_| {
                sent += 1;
                std::future::pending()
            });
            assert!(results.count().now_or_never().is_none());
            assert_eq!(sent, in_flight);
        }
    }

    #[test]
    fn the_stream_ends_when_the_follower_has_moved_on() {
        let higher = AppendEntriesResponse::HigherVote(Vote::new(2, MemberId(2)));
        assert_eq!(
            reported(&[(1, higher), (0, AppendEntriesResponse::Success)]),
            ["deposed", "ended"]
        );
    }
}
