//! Keeps several appends to one follower in flight, and reports their responses to openraft.
//!
//! openraft takes an acknowledged log id for the response to every append that ends there,
//! including later ones without entries, which only carry the commit index. So the time at which
//! it believes a follower to have answered can be a round trip too late. That is good enough for
//! timeouts, but not for reads, which `read_quorum` confirms.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::Either;
use futures::{FutureExt as _, Stream, StreamExt as _};
use openraft::errors::RPCError;
use openraft::raft::{AppendError, AppendResult};
use tokio::sync::Semaphore;

use super::overlap::{self, Pointless};
use super::types::{AppendEntriesRequest, AppendEntriesResponse, LogId, Payload, Types};
use crate::limits::{
    APPEND_UNASKED_BYTES_MAX, PEER_APPENDS_IN_FLIGHT, WRITE_WINDOW_MAX, WRITE_WINDOW_MIN,
};

pub(super) type Reported = Result<AppendResult<Types>, RPCError<Types>>;

/// Ends after the first response that is not a full success.
pub(super) fn pipeline<F>(
    requests: impl Stream<Item = AppendEntriesRequest>,
    send: impl Fn(AppendEntriesRequest) -> F,
) -> impl Stream<Item = Reported>
where
    F: Future<Output = Result<AppendEntriesResponse, RPCError<Types>>>,
{
    let window = Arc::new(Window::default());
    let taken = window.clone();

    let sent = async_stream::stream! {
        // Until entries have been sent, the follower may have them, or lack those before them.
        let mut is_searching = true;
        for await mut request in requests {
            is_searching &= command_bytes(&request) > APPEND_UNASKED_BYTES_MAX;
            if is_searching {
                if let Err(pointless) = overlap::remove(&mut request, &send).await {
                    let response = match pointless {
                        Pointless::Answered(response) => Ok(response),
                        Pointless::Failed(error) => Err(error),
                    };
                    yield Either::Left(ready((Span::of(&request), Share(0), response)));
                    return;
                }
                is_searching = request.entries.is_empty();
            }

            let share = taken.take(command_bytes(&request)).await;
            let span = Span::of(&request);
            yield Either::Right(send(request).map(|response| (span, share, response)));
        }
    };

    // Shares return in order, so that a follower which delays one response delays the stream.
    let responses = sent.buffered(PEER_APPENDS_IN_FLIGHT);
    responses.scan(true, move |continues, (span, share, response)| {
        ready(continues.then(|| {
            let result = response.map(|response| span.result(response));
            *continues = matches!(result, Ok((_, true)));
            if *continues {
                window.give_back(share);
            }
            result.map(|(result, _)| result)
        }))
    })
}

/// Bounds the bytes of a stream's unanswered appends. What a failed stream has queued still crosses
/// the link, so the window starts small, and grows by what the follower has taken.
struct Window {
    free: Semaphore,
    size: AtomicUsize,
}

/// The bytes of the window that an append uses.
struct Share(usize);

impl Default for Window {
    fn default() -> Self {
        Self {
            free: Semaphore::new(WRITE_WINDOW_MIN),
            size: AtomicUsize::new(WRITE_WINDOW_MIN),
        }
    }
}

impl Window {
    async fn take(&self, bytes: usize) -> Share {
        let bytes = bytes.min(self.size.load(Ordering::Relaxed));
        let taken = self.free.acquire_many(bytes as u32).await;
        taken.expect("nothing closes the semaphore").forget();
        Share(bytes)
    }

    fn give_back(&self, Share(bytes): Share) {
        let growth = bytes.min(WRITE_WINDOW_MAX - self.size.load(Ordering::Relaxed));
        self.size.fetch_add(growth, Ordering::Relaxed);
        self.free.add_permits(bytes + growth);
    }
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
    use std::cell::{Cell, RefCell};
    use std::collections::VecDeque;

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
        let (followers, responses): (Vec<_>, VecDeque<_>) =
            appends.iter().map(|_| oneshot::channel()).unzip();
        let responses = RefCell::new(responses);
        let send = |_| {
            responses
                .borrow_mut()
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

    /// The appends of `size` bytes that are in flight once the follower has taken `answered`.
    fn in_flight(size: usize, answered: usize) -> usize {
        let request = AppendEntriesRequest {
            vote: Vote::new_committed(1, MemberId(1)),
            prev_log_id: None,
            entries: vec![Entry {
                log_id: id(0),
                payload: Payload::Normal(CommandBytes(vec![0; size].into())),
            }],
            leader_commit: None,
        };

        let sent = Cell::new(0);
        let results = pipeline(futures::stream::repeat(request), |_| {
            if sent.replace(sent.get() + 1) < answered {
                Either::Left(ready(Ok(AppendEntriesResponse::Success)))
            } else {
                Either::Right(std::future::pending())
            }
        });

        // A poll may yield before all appends are sent.
        let mut count = Box::pin(results.count());
        assert!((0..100).all(|_| count.as_mut().now_or_never().is_none()));
        sent.get() - answered
    }

    #[test]
    fn the_window_grows_with_what_the_follower_takes() {
        let size = APPEND_UNASKED_BYTES_MAX;
        assert_eq!(in_flight(size, 0), WRITE_WINDOW_MIN / size);
        assert_eq!(in_flight(size, 10), WRITE_WINDOW_MIN / size + 10);
        assert_eq!(in_flight(size, 1000), WRITE_WINDOW_MAX / size);
        assert_eq!(in_flight(1, 0), PEER_APPENDS_IN_FLIGHT);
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
