//! Keeps several appends to one follower in flight, and reports their responses to openraft.
//!
//! openraft takes an acknowledged log id for the response to every append that ends there,
//! including later ones without entries, which only carry the commit index. It would believe that
//! the follower still followed when the last of those was sent, and a deposed leader would confirm
//! a linearizable read. So such an append is acknowledged in place of the one before it.

use std::collections::VecDeque;
use std::future::ready;
use std::sync::Arc;

use futures::{Stream, StreamExt as _, TryFutureExt as _};
use openraft::errors::RPCError;
use openraft::raft::{StreamAppendError, StreamAppendResult};
use parking_lot::Mutex;

use super::types::{AppendEntriesRequest, AppendEntriesResponse, LogId, Types};
use crate::limits::PEER_APPENDS_IN_FLIGHT;

pub(super) type AppendResult = Result<StreamAppendResult<Types>, RPCError<Types>>;

/// Ends after the first response that is not a full success.
pub(super) fn pipeline<F>(
    requests: impl Stream<Item = AppendEntriesRequest>,
    mut send: impl FnMut(AppendEntriesRequest) -> F,
) -> impl Stream<Item = AppendResult>
where
    F: Future<Output = Result<AppendEntriesResponse, RPCError<Types>>>,
{
    // Whether each append in flight is empty.
    let in_flight = Arc::new(Mutex::new(VecDeque::new()));
    let sent = in_flight.clone();
    let responses = requests.map(move |request| {
        let span = Span::of(&request);
        sent.lock().push_back(request.entries.is_empty());
        send(request).map_ok(|response| span.result(response))
    });

    let results =
        responses
            .buffered(PEER_APPENDS_IN_FLIGHT)
            .scan(true, move |continues, response| {
                ready(continues.then(|| {
                    let mut in_flight = in_flight.lock();
                    in_flight
                        .pop_front()
                        .expect("every response belongs to an append in flight");
                    *continues = matches!(response, Ok((_, true)));
                    let is_superseded = *continues && in_flight.front() == Some(&true);
                    (!is_superseded).then(|| response.map(|(result, _)| result))
                }))
            });
    results.filter_map(ready)
}

/// The log ids around the entries of an append, which its response does not repeat.
struct Span {
    previous: Option<LogId>,
    last: Option<LogId>,
}

impl Span {
    fn of(request: &AppendEntriesRequest) -> Self {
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
    fn result(self, response: AppendEntriesResponse) -> (StreamAppendResult<Types>, bool) {
        let Self { previous, last } = self;
        match response {
            AppendEntriesResponse::Success => (Ok(last), true),
            AppendEntriesResponse::PartialSuccess(upto) => (Ok(upto), upto == last),
            AppendEntriesResponse::Conflict => match previous {
                Some(previous) => (Err(StreamAppendError::Conflict(previous)), false),
                // Nothing precedes the first entry, so nothing can conflict.
                None => (Ok(None), false),
            },
            AppendEntriesResponse::HigherVote(vote) => {
                (Err(StreamAppendError::HigherVote(vote)), false)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use openraft::entry::RaftEntry as _;
    use tokio::sync::oneshot;

    use super::*;
    use crate::consensus::types::{Entry, LeaderId, Vote};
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
                    None => "nothing".to_owned(),
                    Some(Some(Ok(Ok(matching)))) => matching.unwrap().index.to_string(),
                    Some(Some(Ok(Err(StreamAppendError::HigherVote(_))))) => "deposed".to_owned(),
                    other => format!("{other:?}"),
                }
            };
        followers.into_iter().zip(appends).map(respond).collect()
    }

    #[test]
    fn no_acknowledgement_covers_an_append_that_is_still_in_flight() {
        let appends = [2, 1, 0, 0, 1].map(|count| (count, AppendEntriesResponse::Success));
        assert_eq!(reported(&appends), ["2", "nothing", "nothing", "3", "4"]);
    }

    #[test]
    fn a_follower_that_has_moved_on_confirms_nothing() {
        let higher = AppendEntriesResponse::HigherVote(Vote::new(2, MemberId(2)));
        assert_eq!(
            reported(&[(1, AppendEntriesResponse::Success), (0, higher)]),
            ["nothing", "deposed"]
        );
    }
}
