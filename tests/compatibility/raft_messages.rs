//! Release 0.5.0 exported openraft's messages. Those of our own keep their methods.

use kontiki_store::consensus::types::{LogId, TransferLeaderRequest, Vote, VoteResponse};
use kontiki_store::ids::MemberId;

#[test]
fn raft_messages_keep_the_methods_of_release_0_5_0() {
    let vote = Vote::new_committed(7, MemberId(1));
    let last = LogId::new(vote.leader_id, 9);

    let transfer = TransferLeaderRequest::new(vote, MemberId(2), Some(last));
    assert_eq!(transfer.from_leader(), &vote);
    assert_eq!(transfer.to_node_id(), &MemberId(2));
    assert_eq!(transfer.last_log_id(), Some(&last));

    let granted = VoteResponse::new(vote, None, true);
    assert!(granted.is_granted_to(&vote));
    assert!(!granted.is_granted_to(&Vote::new(7, MemberId(2))));
    assert!(!VoteResponse::new(vote, None, false).is_granted_to(&vote));
}
