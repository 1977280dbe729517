//! Asks a follower which entries of an append it has already, before they are sent.
//!
//! openraft finds the end of a follower's log by bisection, and each of its probes carries a full
//! append. On a slow link, those would cost more than the entries that the follower lacks. An
//! append without entries asks the same question.

use futures::future::try_join3;
use openraft::errors::RPCError;

use super::types::{AppendEntriesRequest, AppendEntriesResponse, Types};

/// Why the entries need not be sent.
pub(super) enum Pointless {
    Answered(AppendEntriesResponse),
    Failed(RPCError<Types>),
}

/// Removes the entries that the follower has from `request`.
///
/// # Errors
/// When the follower would not take the request.
pub(super) async fn remove<F>(
    request: &mut AppendEntriesRequest,
    send: &impl Fn(AppendEntriesRequest) -> F,
) -> Result<(), Pointless>
where
    F: Future<Output = Result<AppendEntriesResponse, RPCError<Types>>>,
{
    let known = count_known(request, send).await?;
    if let Some(last) = request.entries.drain(..known).next_back() {
        request.prev_log_id = Some(last.log_id);
    }
    Ok(())
}

async fn count_known<F>(
    request: &AppendEntriesRequest,
    send: &impl Fn(AppendEntriesRequest) -> F,
) -> Result<usize, Pointless>
where
    F: Future<Output = Result<AppendEntriesResponse, RPCError<Types>>>,
{
    let has = |count| has(send(question(request, count)));
    let all = request.entries.len();

    // One round trip decides the usual cases.
    match try_join3(has(0), has(1), has(all)).await? {
        (_, _, true) => return Ok(all),
        (false, ..) => return Err(Pointless::Answered(AppendEntriesResponse::Conflict)),
        (true, false, false) => return Ok(0),
        (true, true, false) => {}
    }

    let mut known = 1;
    let mut lacking = all;
    while known + 1 < lacking {
        let middle = known.midpoint(lacking);
        if has(middle).await? {
            known = middle;
        } else {
            lacking = middle;
        }
    }
    Ok(known)
}

/// Succeeds on a follower whose log includes the first `count` entries of `request`.
fn question(request: &AppendEntriesRequest, count: usize) -> AppendEntriesRequest {
    let last = request.entries[..count].last().map(|entry| entry.log_id);
    AppendEntriesRequest {
        vote: request.vote,
        prev_log_id: last.or(request.prev_log_id),
        entries: Vec::new(),
        leader_commit: None,
    }
}

async fn has(
    response: impl Future<Output = Result<AppendEntriesResponse, RPCError<Types>>>,
) -> Result<bool, Pointless> {
    match response.await.map_err(Pointless::Failed)? {
        AppendEntriesResponse::Success => Ok(true),
        AppendEntriesResponse::Conflict => Ok(false),
        other => Err(Pointless::Answered(other)),
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use futures::FutureExt as _;
    use openraft::entry::RaftEntry as _;

    use super::*;
    use crate::consensus::types::{Entry, LeaderId, LogId, Vote};
    use crate::ids::MemberId;

    /// What is left of the entries 11 to 20 for a follower whose log ends at `last`.
    fn left_for(last: u64) -> Option<(u64, usize)> {
        let leader = LeaderId {
            term: 1,
            node_id: MemberId(1),
        };
        let id = |index| LogId::new(leader, index);
        let mut request = AppendEntriesRequest {
            vote: Vote::new_committed(1, MemberId(1)),
            prev_log_id: Some(id(10)),
            entries: (11..=20).map(|index| Entry::new_blank(id(index))).collect(),
            leader_commit: None,
        };

        let follower = |question: AppendEntriesRequest| {
            assert!(question.entries.is_empty());
            ready(Ok(if question.prev_log_id <= Some(id(last)) {
                AppendEntriesResponse::Success
            } else {
                AppendEntriesResponse::Conflict
            }))
        };
        remove(&mut request, &follower).now_or_never()?.ok()?;
        Some((request.prev_log_id?.index, request.entries.len()))
    }

    #[test]
    fn only_the_entries_that_a_follower_lacks_are_left() {
        assert_eq!(left_for(9), None);
        for last in 10..=20 {
            assert_eq!(left_for(last), Some((last, 20 - last as usize)));
        }
        assert_eq!(left_for(99), Some((20, 0)));
    }
}
