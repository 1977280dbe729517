//! Stories of members that change while others are down or catch up.

use std::rc::Rc;
use std::time::Duration;

use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::kv_client::KvClient;
use kontiki_api::outcome::is_not_applied;

use super::campaign::calm;
use super::cluster::{Cluster, Machine};
use super::plan::Plan;
use super::replacement::{Death, NO_QUORUM, Replacement, from_leader};
use super::stories::{MOMENT, assert_ends_well, write};
use super::time::sleep;
use super::timeline::{self, Timeline};
use super::{Bug, executor, operator, planted};
use crate::error::StoreError;
use crate::ids::MemberId;
use crate::limits::MEMBER_STABLE;
use crate::member::Tuning;

const STRICT: bool = true;
const LAX: bool = false;
/// Longer than any story.
const HANG: Duration = Duration::from_secs(60);

/// The log is never purged, so a newcomer needs every entry.
fn tell(is_strict: bool, story: impl AsyncFnOnce(&Rc<Cluster>) + 'static) -> Timeline {
    let calm = calm(0);
    let plan = Plan {
        changes_members: true,
        is_strict,
        tuning: Tuning {
            keep_entries: 1000,
            keep_bytes: 1 << 30,
            ..calm.tuning.clone()
        },
        ..calm
    };

    let whole = async move {
        let cluster = Cluster::start(plan);
        operator::await_founders(&cluster).await;
        story(&cluster).await;
    };
    timeline::record(|| executor::run(0, whole)).1
}

fn replace(is_strict: bool, removed: usize, dead: usize, death: Death) -> Timeline {
    let replacement = Replacement {
        removed,
        dead,
        death,
    };
    tell(is_strict, async move |cluster| {
        replacement.check(cluster).await;
    })
}

async fn remove(through: &Machine, id: MemberId) -> Result<(), StoreError> {
    let call = through.call(async move |serving| serving.member.remove_member(id).await);
    call.unwrap().await.unwrap()
}

async fn promote(through: &Machine, id: MemberId) -> Result<(), StoreError> {
    let call = through.call(async move |serving| serving.member.promote_member(id).await);
    call.unwrap().await.unwrap()
}

/// Adds a learner that has the whole log, of which one more entry is less than a tenth.
async fn add_learner(cluster: &Rc<Cluster>) -> (MemberId, Rc<Machine>) {
    operator::add_learner(cluster).await;
    let learner = cluster.machines().pop().unwrap();
    for _ in 0..20 {
        assert!(write(&from_leader(cluster)[0], 1).await);
    }

    sleep(MOMENT).await;
    (operator::id_of(cluster, &learner).await, learner)
}

/// The member still answers heartbeats.
async fn leave_behind(member: &Machine, leader: &Machine) {
    member.disk.hang(HANG);
    assert!(write(leader, 1).await);
    sleep(2 * MOMENT).await;
}

#[test]
fn a_newcomer_without_a_vote_does_not_stand_in_for_a_dead_voter() {
    assert_ends_well(&replace(STRICT, 1, 2, Death::Before));
}

#[test]
fn a_death_right_after_a_removal_costs_no_quorum() {
    assert_ends_well(&replace(STRICT, 1, 2, Death::After(MOMENT)));
}

#[test]
fn an_unchecked_removal_waits_for_the_newcomer() {
    assert_ends_well(&replace(LAX, 1, 2, Death::Before));
}

#[test]
fn the_successor_of_a_removed_leader_waits_for_the_newcomer() {
    let story = || replace(LAX, 0, 2, Death::After(MOMENT));
    assert_ends_well(&story());

    let hasty = planted::with(Some(Bug::DemotionBeforePromotion), story);
    assert_eq!(hasty.failure.as_deref(), Some(NO_QUORUM));
}

#[test]
fn a_voter_that_lags_does_not_count_for_a_removal() {
    assert_ends_well(&tell(STRICT, async |cluster| {
        sleep(MEMBER_STABLE).await;
        let members = from_leader(cluster);
        let id = operator::id_of(cluster, &members[1]).await;
        leave_behind(&members[2], &members[0]).await;

        let answer = remove(&members[0], id).await;

        assert_eq!(answer, Err(StoreError::UnhealthyCluster));
    }));
}

#[test]
fn a_repeated_removal_does_not_report_a_voter_as_gone() {
    assert_ends_well(&tell(LAX, async |cluster| {
        sleep(MOMENT).await;
        let members = from_leader(cluster);
        let id = operator::id_of(cluster, &members[1]).await;

        let removals = async {
            sleep(MOMENT).await;
            assert_eq!(remove(&members[0], id).await, Err(StoreError::Timeout));
            assert!(write(&members[0], 1).await);
            assert_eq!(remove(&members[0], id).await, Err(StoreError::Timeout));
        };
        members[2].hold(removals).await;

        let answer = remove(&members[0], id).await;
        assert_eq!(answer, Err(StoreError::MemberNotFound));
    }));
}

#[test]
fn a_learner_that_lags_is_not_promoted() {
    assert_ends_well(&tell(LAX, async |cluster| {
        let (id, learner) = add_learner(cluster).await;
        let leader = &from_leader(cluster)[0];
        leave_behind(&learner, leader).await;

        assert_eq!(promote(leader, id).await, Err(StoreError::LearnerNotReady));
    }));
}

#[test]
fn a_promotion_that_raft_does_not_follow_times_out() {
    assert_ends_well(&tell(LAX, async |cluster| {
        let (id, learner) = add_learner(cluster).await;
        let members = from_leader(cluster);

        // The learner dies after the check, and before the promotion is committed.
        members[1].disk.hang(MOMENT / 2);
        members[2].disk.hang(MOMENT / 2);
        let promotion = async {
            assert_eq!(promote(&members[0], id).await, Err(StoreError::Timeout));
        };
        let death = async {
            sleep(MOMENT / 10).await;
            operator::retire(&learner);
        };
        futures::future::join(promotion, death).await;
    }));
}

#[test]
fn a_learner_says_that_a_refused_write_is_not_applied() {
    assert_ends_well(&tell(LAX, async |cluster| {
        operator::add_learner(cluster).await;
        let learner = cluster.machines().pop().unwrap();

        let put = pb::PutRequest {
            key: "k".into(),
            ..Default::default()
        };
        let call = learner.call(async |serving| KvClient::new(serving.routes).put(put).await);
        let refusal = call.unwrap().await.unwrap().unwrap_err();

        assert_eq!(
            refusal.message(),
            StoreError::NotSupportedForLearner.to_string()
        );
        assert!(is_not_applied(&refusal));
    }));
}
