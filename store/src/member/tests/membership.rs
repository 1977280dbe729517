//! Membership changes under load: members join, leave, move, fail and are replaced.
//!
//! xtask: slow, guard

use std::collections::BTreeMap;

use kontiki_eventually::{eventually, wait_until};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::{Cluster, free_ports, get, put, run, within};
use crate::cluster::MembershipOptions;
use crate::cluster::voters::{Condition, Conditions};
use crate::engine;
use crate::error::StoreError;
use crate::ids::{ClusterId, MemberId};
use crate::member::{Member, MemberConfig, Peer, StartError, Tuning, member_file};
use crate::url::Url;

mod peer_port;

/// Disables the checks, which require members to be active for five seconds.
const LAX: MembershipOptions = MembershipOptions {
    strict_reconfig_check: false,
    max_learners: 1,
};

fn new_url() -> String {
    format!("http://127.0.0.1:{}", free_ports(1)[0])
}

impl Cluster {
    async fn lax(count: u64) -> Self {
        let mut cluster = Self::layout(count);
        cluster.membership = LAX;
        for id in 1..=count {
            cluster.start_member(MemberId(id)).await;
        }
        cluster
    }

    /// The configuration of a joining member with `url`. Like on the command line, it has names and
    /// URLs but no real ids.
    fn joining(&self, url: &str) -> MemberConfig {
        let members = self.any().members();
        let listed = members
            .into_iter()
            .map(|member| member.peer_ur_ls)
            .enumerate();
        let name = url.rsplit_once(':').unwrap().1;
        let peer = |(at, peer_urls)| {
            (
                MemberId(1000 + at as u64),
                Peer {
                    name: format!("p{at}"),
                    peer_urls,
                },
            )
        };
        let peers: BTreeMap<MemberId, Peer> = listed.map(peer).collect();
        let own = peers
            .iter()
            .find(|(_, peer)| peer.peer_urls == [url])
            .map(|(id, _)| *id);
        MemberConfig {
            id: own.unwrap_or(MemberId(999)),
            cluster_id: ClusterId(0xbad),
            name: format!("joined-{name}"),
            data_dir: self.dir.path().join(name),
            peer_listen: vec![Url::parse(url).unwrap().bind().unwrap()],
            existing: true,
            peers,
            ..self.config(MemberId(1))
        }
    }

    async fn join(&mut self, url: &str) -> MemberId {
        let member = Member::start(self.joining(url)).await.unwrap();
        let id = member.status().id;
        self.members.insert(id, member);
        id
    }

    async fn add(&mut self, url: &str, is_learner: bool) -> MemberId {
        MemberId(
            within(self.any().add_member(&[url.to_owned()], is_learner))
                .await
                .unwrap()
                .id,
        )
    }

    /// Waits until `id` is a voter on every running member.
    async fn await_voter(&self, id: MemberId) {
        for member in self.members.values() {
            wait_until("the new member is a voter", || voters(member).contains(&id)).await;
        }
    }

    /// Waits until `count` members have published their names.
    async fn await_names(&self, count: usize) {
        let named = || {
            self.any()
                .members()
                .iter()
                .filter(|member| !member.name.is_empty())
                .count()
        };
        wait_until("all names are published", || named() == count).await;
    }

    async fn stop_all(&self) {
        for member in self.members.values() {
            member.shutdown().await;
        }
    }
}

fn voters(member: &Member) -> Vec<MemberId> {
    member
        .parts
        .replica
        .raft
        .state()
        .committed_membership
        .voter_ids()
        .collect()
}

/// Writes sequentially through one member until stopped. Every write must succeed.
struct Load {
    stop: CancellationToken,
    writer: JoinHandle<u64>,
}

impl Load {
    fn on(member: &Member) -> Self {
        let (stop, member) = (CancellationToken::new(), member.clone());
        let stopped = stop.clone();
        let writer = tokio::spawn(async move {
            let mut written = 0;
            while !stopped.is_cancelled() {
                within(member.propose(put(&format!("load-{written}"), "v")))
                    .await
                    .unwrap();
                written += 1;
            }
            written
        });
        Self { stop, writer }
    }

    /// Stops, and checks that `members` have every acknowledged write.
    async fn verify<'a>(self, members: impl Iterator<Item = &'a Member>) {
        self.stop.cancel();
        let written = within(self.writer).await.unwrap();
        assert!(written > 0);
        for member in members {
            within(member.read_barrier()).await.unwrap();
            for number in 0..written {
                assert_eq!(
                    get(member, &format!("load-{number}")).as_deref(),
                    Some("v"),
                    "{number} of {written}"
                );
            }
        }
    }
}

#[test]
fn a_cluster_grows_to_three_members_and_shrinks_back_under_load() {
    run(async {
        let mut cluster = Cluster::lax(1).await;
        let first = MemberId(1);
        let load = Load::on(&cluster.members[&first]);
        let mut joined = Vec::new();
        for _ in 0..2 {
            let url = new_url();
            let id = cluster.add(&url, false).await;
            let listed = cluster
                .any()
                .members()
                .into_iter()
                .find(|member| member.id == id.0)
                .unwrap();
            assert_eq!(
                (
                    listed.name.as_str(),
                    listed.is_learner,
                    &listed.peer_ur_ls[0]
                ),
                ("", false, &url)
            );
            // The new member does not run yet, but writes still succeed.
            within(cluster.any().propose(put("while it is away", "v")))
                .await
                .unwrap();
            assert_eq!(cluster.join(&url).await, id);
            cluster.await_voter(id).await;
            assert!(!cluster.members[&id].status().is_learner);
            joined.push(id);
        }
        cluster.await_names(3).await;
        within(cluster.members[&joined[1]].propose(put("through the newest", "v")))
            .await
            .unwrap();
        for id in joined {
            within(cluster.members[&id].remove_member(id))
                .await
                .unwrap();
            within(cluster.members[&id].removed()).await;
            cluster.stop_member(id).await;
        }
        assert_eq!(voters(cluster.any()), [first]);

        load.verify(cluster.members.values()).await;
        assert_eq!(cluster.any().members().len(), 1);
        assert_eq!(
            cluster.any().remove_member(first).await,
            Err(StoreError::NotEnoughStartedMembers)
        );
        cluster.stop_all().await;
    });
}

#[test]
fn a_removed_leader_transfers_leadership_and_stops() {
    run(async {
        let mut cluster = Cluster::lax(3).await;
        let leader = cluster.leader().await;
        let other = *cluster.members.keys().find(|id| **id != leader).unwrap();
        let load = Load::on(&cluster.members[&other]);
        within(cluster.members[&other].propose(put("k", "v")))
            .await
            .unwrap();
        within(cluster.members[&leader].remove_member(leader))
            .await
            .unwrap();
        within(cluster.members[&leader].removed()).await;
        cluster.stop_member(leader).await;
        assert!(!voters(&cluster.members[&other]).contains(&leader));
        assert_eq!(
            cluster.any().remove_member(leader).await,
            Err(StoreError::MemberNotFound)
        );

        load.verify(cluster.members.values()).await;
        // Started again, the member learns of its removal from its data or, without data, from the
        // other members.
        let back = Member::start(cluster.config(leader)).await.unwrap();
        within(back.removed()).await;
        back.shutdown().await;
        drop(back);
        std::fs::remove_dir_all(cluster.config(leader).data_dir).unwrap();
        match Member::start(cluster.config(leader)).await {
            Err(StartError::Removed(id)) => assert_eq!(id, leader),
            Err(other) => panic!("{other}"),
            Ok(_) => panic!("it started"),
        }
        cluster.stop_all().await;
    });
}

#[test]
fn a_member_that_was_down_when_it_was_removed_learns_of_it_later() {
    run(async {
        let mut cluster = Cluster::lax(3).await;
        let url = new_url();
        let learner = cluster.add(&url, true).await;
        cluster.join(&url).await;
        wait_until("the learner joins", || {
            cluster.members[&MemberId(1)]
                .reader()
                .member_attributes(learner)
                .is_some()
        })
        .await;
        let joining = cluster.joining(&url);
        let voter = MemberId(3);
        for id in [voter, learner] {
            cluster.stop_member(id).await;
            within(cluster.any().remove_member(id)).await.unwrap();
        }
        let gone = |id| {
            move |member: &Member| {
                member
                    .parts
                    .replica
                    .raft
                    .state()
                    .membership
                    .membership()
                    .get_node(&id)
                    .is_none()
            }
        };
        for member in cluster.members.values() {
            wait_until("both are removed from raft's configuration", || {
                gone(voter)(member) && gone(learner)(member)
            })
            .await;
        }
        for config in [cluster.config(voter), joining] {
            let back = Member::start(config).await.unwrap();
            within(back.removed()).await;
            back.shutdown().await;
        }
        cluster.stop_all().await;
    });
}

#[test]
fn a_failed_member_can_be_replaced() {
    run(async {
        let mut cluster = Cluster::lax(3).await;
        let dead = cluster.leader().await;
        within(cluster.members[&dead].propose(put("before", "v")))
            .await
            .unwrap();
        let other = *cluster.members.keys().find(|id| **id != dead).unwrap();
        let load = Load::on(&cluster.members[&other]);
        cluster.stop_member(dead).await;
        within(cluster.any().remove_member(dead)).await.unwrap();
        let url = new_url();
        let id = cluster.add(&url, false).await;

        // Truncate the logs, so that the new member needs a snapshot.
        for member in cluster.members.values() {
            let raft = &member.parts.replica.raft;
            raft.snapshot().await;
            wait_until("the state is flushed", || raft.snapshot_end() > 3).await;
            raft.purge_log(raft.snapshot_end() - 1).await;
            wait_until("the log is truncated", || {
                member.parts.replica.log.bounds().0.is_some()
            })
            .await;
        }
        assert_eq!(cluster.join(&url).await, id);

        cluster.await_voter(id).await;
        within(cluster.members[&id].propose(put("through it", "v")))
            .await
            .unwrap();
        load.verify(cluster.members.values()).await;
        assert_eq!(get(&cluster.members[&id], "before").as_deref(), Some("v"));

        // Started with the flags of its first start, the member takes its ids from its data.
        let again = cluster.joining(&url);
        cluster.stop_member(id).await;
        let member = Member::start(MemberConfig {
            existing: false,
            ..again.clone()
        })
        .await
        .unwrap();
        assert_eq!(
            (member.status().id, member.status().cluster_id),
            (id, ClusterId(0xc))
        );

        within(member.read_barrier()).await.unwrap();
        member.shutdown().await;

        // Without its data, it could vote twice.
        std::fs::remove_dir_all(&again.data_dir).unwrap();
        let Err(StartError::Config(reason)) = Member::start(again).await else {
            panic!("it started")
        };
        assert!(reason.contains("has already been bootstrapped"), "{reason}");
        cluster.stop_all().await;
    });
}

#[test]
fn a_learner_becomes_a_voter_once_it_is_promoted() {
    run(async {
        let mut cluster = Cluster::lax(1).await;
        within(cluster.any().propose(put("k", "v"))).await.unwrap();
        let url = new_url();
        let id = cluster.add(&url, true).await;
        let leader = cluster.members[&MemberId(1)].clone();
        assert_eq!(
            leader.add_member(&[new_url()], true).await,
            Err(StoreError::TooManyLearners)
        );
        assert_eq!(
            leader.add_member(&[new_url(), url.clone()], false).await,
            Err(StoreError::PeerUrlExists)
        );
        assert_eq!(
            leader.promote_member(id).await,
            Err(StoreError::LearnerNotReady)
        );
        assert_eq!(
            leader.promote_member(MemberId(1)).await,
            Err(StoreError::MemberNotLearner)
        );
        assert_eq!(
            leader.promote_member(MemberId(77)).await,
            Err(StoreError::MemberNotFound)
        );
        assert_eq!(cluster.join(&url).await, id);

        let learner = cluster.members[&id].clone();
        wait_until("the learner has the data", || get(&learner, "k").is_some()).await;
        assert!(learner.status().is_learner);

        eventually("the learner is in sync", || async {
            leader.promote_member(id).await.is_ok()
        })
        .await;
        wait_until("the learner votes", || voters(&leader).contains(&id)).await;
        wait_until("the promotion is known", || !learner.status().is_learner).await;
        within(learner.read_barrier()).await.unwrap();
        cluster.stop_all().await;
    });
}

#[test]
fn a_member_can_move_to_another_address() {
    run(async {
        let mut cluster = Cluster::lax(3).await;
        let mover = MemberId(2);
        let (others, url) = (MemberId(1), new_url());
        cluster.await_names(3).await;
        let before = cluster.any().members();
        let taken = cluster.members[&others]
            .update_member(mover, &before[2].peer_ur_ls)
            .await;
        assert_eq!(taken, Err(StoreError::PeerUrlExists));

        within(cluster.members[&others].update_member(mover, std::slice::from_ref(&url)))
            .await
            .unwrap();
        cluster.stop_member(mover).await;
        let address = Url::parse(&url).unwrap().bind().unwrap();
        let moved = MemberConfig {
            peer_listen: vec![address],
            ..cluster.config(mover)
        };
        cluster
            .members
            .insert(mover, Member::start(moved).await.unwrap());
        within(cluster.members[&others].propose(put("k", "v")))
            .await
            .unwrap();
        let member = &cluster.members[&mover];
        within(member.read_barrier()).await.unwrap();
        assert_eq!(get(member, "k").as_deref(), Some("v"));
        assert_eq!(member.status().id, mover);

        // Without the third member, a write needs the moved one at its new address.
        cluster.stop_member(MemberId(3)).await;
        within(cluster.members[&others].propose(put("k", "w")))
            .await
            .unwrap();
        let after = cluster.members[&others].members();
        assert_eq!(
            (&after[1].peer_ur_ls, &after[1].name),
            (&vec![url], &before[1].name)
        );
        cluster.stop_all().await;
    });
}

#[test]
fn a_member_that_has_moved_unannounced_restores_the_quorum() {
    run(async {
        let mut cluster = Cluster::lax(2).await;
        let (other, mover, url) = (MemberId(1), MemberId(2), new_url());
        cluster.await_names(2).await;
        cluster.stop_member(mover).await;
        let address = Url::parse(&url).unwrap().bind().unwrap();
        let moved = MemberConfig {
            peer_listen: vec![address],
            ..cluster.config(mover)
        };
        cluster
            .members
            .insert(mover, Member::start(moved).await.unwrap());
        within(cluster.members[&mover].move_to(std::slice::from_ref(&url), &[]))
            .await
            .unwrap();
        let other = &cluster.members[&other];
        wait_until("the other member knows the address", || {
            other.members()[1].peer_ur_ls == [url.clone()]
        })
        .await;
        cluster.stop_all().await;
    });
}

#[test]
fn two_members_swap_their_addresses() {
    run(async {
        let mut cluster = Cluster::lax(3).await;
        cluster.await_names(3).await;
        let swaps = [(MemberId(1), MemberId(2)), (MemberId(2), MemberId(1))];
        for (mover, _) in swaps {
            cluster.stop_member(mover).await;
        }
        for (mover, other) in swaps {
            let moved = MemberConfig {
                peer_listen: cluster.config(other).peer_listen,
                ..cluster.config(mover)
            };
            cluster
                .members
                .insert(mover, Member::start(moved).await.unwrap());
        }

        let moves = swaps.map(async |(mover, other)| {
            let member = &cluster.members[&mover];
            let urls = cluster.config(other).peers[&other].peer_urls.clone();
            while member.move_to(&urls, &[]).await == Err(StoreError::PeerUrlExists) {}
            assert_eq!(member.peer_urls(), urls);
        });
        within(futures::future::join_all(moves)).await;
        cluster.stop_all().await;
    });
}

#[test]
fn strict_checks_reject_changes_that_endanger_the_quorum() {
    run(async {
        let mut cluster = Cluster::start(3).await;
        cluster.await_names(3).await;
        for member in cluster.members.values() {
            // The members have not been active for five seconds yet.
            let answer = within(member.add_member(&[new_url()], false)).await;
            assert_eq!(answer, Err(StoreError::UnhealthyCluster));
        }
        eventually("the cluster counts as healthy", || async {
            let added = within(cluster.members[&MemberId(2)].add_member(&[new_url()], true)).await;
            assert!(
                matches!(added, Ok(_) | Err(StoreError::UnhealthyCluster)),
                "{added:?}"
            );
            added.is_ok()
        })
        .await;
        let leader = cluster.leader().await;
        let (down, left) = {
            let mut others = cluster.members.keys().filter(|id| **id != leader);
            (*others.next().unwrap(), *others.next().unwrap())
        };
        cluster.stop_member(down).await;
        let leading = &cluster.members[&leader];
        wait_until("the leader detects the failure", || {
            leading
                .parts
                .reconfiguration
                .view()
                .is_some_and(|view| view.condition(down) == Condition::Down)
        })
        .await;
        assert_eq!(
            leading.remove_member(left).await,
            Err(StoreError::UnhealthyCluster)
        );

        within(cluster.members[&leader].remove_member(down))
            .await
            .unwrap();
        cluster.stop_all().await;
    });
}

#[test]
fn the_next_leader_completes_a_membership_change() {
    run(async {
        let mut cluster = Cluster::lax(3).await;
        let url = new_url();
        let id = cluster.add(&url, false).await;
        let leader = cluster.leader().await;
        let other = *cluster.members.keys().find(|id| **id != leader).unwrap();
        let load = Load::on(&cluster.members[&other]);
        cluster.stop_member(leader).await;
        assert_eq!(cluster.join(&url).await, id);

        cluster.await_voter(id).await;
        cluster.start_member(leader).await;
        within(cluster.members[&leader].read_barrier())
            .await
            .unwrap();
        load.verify(cluster.members.values()).await;
        cluster.stop_all().await;
    });
}

#[test]
fn force_new_cluster_turns_one_of_three_members_into_a_cluster() {
    run(async {
        let mut cluster = Cluster::lax(3).await;
        for number in 0..20 {
            within(cluster.any().propose(put(&format!("k{number}"), "v")))
                .await
                .unwrap();
        }
        let survivor = MemberId(2);
        within(cluster.members[&survivor].read_barrier())
            .await
            .unwrap();
        for id in [MemberId(1), MemberId(3), survivor] {
            cluster.stop_member(id).await;
        }
        let forced = MemberConfig {
            force_new_cluster: true,
            ..cluster.config(survivor)
        };
        cluster
            .members
            .insert(survivor, Member::start(forced).await.unwrap());
        let member = cluster.members[&survivor].clone();
        within(member.propose(put("after", "v"))).await.unwrap();
        assert_eq!(get(&member, "k19").as_deref(), Some("v"));

        wait_until("the other members are removed", || {
            member.members().len() == 1
        })
        .await;
        assert_eq!(
            (voters(&member), member.members()[0].id),
            (vec![survivor], survivor.0)
        );

        // The cluster can grow again, but the old members cannot rejoin.
        let url = new_url();
        let id = cluster.add(&url, false).await;
        assert_eq!(cluster.join(&url).await, id);

        cluster.await_voter(id).await;
        let back = Member::start(cluster.config(MemberId(1))).await.unwrap();
        within(back.removed()).await;
        back.shutdown().await;
        cluster.stop_all().await;
    });
}

/// A restart with a log does not ask for the members again, and would reject the leader's key
/// without their ids.
#[test]
fn a_joiner_saves_the_members_before_it_creates_its_log() {
    run(async {
        let mut cluster = Cluster::lax(1).await;
        let url = new_url();
        let id = cluster.add(&url, true).await;
        let obstacle = cluster.dir.path().join("a-file");
        std::fs::write(&obstacle, "").unwrap();
        let tuning = Tuning {
            log_dir: Some(obstacle.join("log")),
            ..Tuning::default()
        };
        let joining = MemberConfig {
            tuning,
            ..cluster.joining(&url)
        };
        let refusal = within(Member::start(joining.clone()))
            .await
            .err()
            .unwrap()
            .to_string();
        assert!(refusal.contains("Not a directory"), "{refusal}");

        let saved = member_file::load(&joining.data_dir.join("member"))
            .unwrap()
            .unwrap();
        assert_eq!(
            Vec::from_iter(saved.members.iter().map(|member| member.id)),
            [MemberId(1), id]
        );
        cluster.stop_all().await;
    });
}

/// Marks a member's state as damaged and starts the member.
async fn start_damaged(config: MemberConfig) -> Member {
    engine::mark_damaged(
        &config.data_dir.join("member/state"),
        "a checksum was wrong",
    )
    .unwrap();
    within(Member::start(config)).await.unwrap()
}

#[test]
fn members_that_joined_or_moved_later_can_rebuild_each_other() {
    run(async {
        let mut cluster = Cluster::lax(1).await;
        let (first, url, moved) = (MemberId(1), new_url(), new_url());
        let id = cluster.add(&url, false).await;

        // The joiner's configuration has wrong names and ids for the members.
        let elsewhere = Tuning {
            log_dir: Some(cluster.dir.path().join("a-log")),
            ..Tuning::default()
        };
        let joining = MemberConfig {
            tuning: elsewhere,
            ..cluster.joining(&url)
        };
        cluster
            .members
            .insert(id, Member::start(joining.clone()).await.unwrap());
        cluster.await_voter(id).await;
        within(cluster.members[&first].update_member(first, std::slice::from_ref(&moved)))
            .await
            .unwrap();
        let address = Url::parse(&moved).unwrap().bind().unwrap();
        let at_first = MemberConfig {
            peer_listen: vec![address],
            ..cluster.config(first)
        };
        cluster.stop_member(first).await;
        cluster
            .members
            .insert(first, Member::start(at_first.clone()).await.unwrap());
        within(cluster.members[&first].propose(put("k", "v")))
            .await
            .unwrap();
        within(cluster.members[&id].read_barrier()).await.unwrap();
        for (which, config) in [(first, &at_first), (id, &joining)] {
            let known = || {
                member_file::load(&config.data_dir.join("member"))
                    .unwrap()
                    .unwrap()
            };
            let there = || {
                let members = known().members;
                members.len() == 2
                    && members
                        .iter()
                        .any(|member| member.peer_urls == [moved.clone()])
            };
            wait_until("the member list is saved", there).await;
            cluster.stop_member(which).await;
            // By their configuration, the first member knows only itself, and the joiner only the
            // first one's old address.
            cluster
                .members
                .insert(which, start_damaged(config.clone()).await);
            let member = &cluster.members[&which];
            within(member.read_barrier()).await.unwrap();
            assert_eq!(
                (member.status().id, get(member, "k").as_deref()),
                (which, Some("v"))
            );
        }

        // Without the saved list, the configured peers are used.
        cluster.stop_member(id).await;
        std::fs::remove_file(joining.data_dir.join("member/members")).unwrap();
        let seeded = MemberConfig {
            peers: cluster.joining(&url).peers,
            ..joining
        };
        cluster.members.insert(id, start_damaged(seeded).await);
        within(cluster.members[&id].read_barrier()).await.unwrap();
        assert_eq!(get(&cluster.members[&id], "k").as_deref(), Some("v"));
        cluster.stop_all().await;
    });
}

#[test]
fn a_joiner_may_use_host_names_instead_of_addresses() {
    run(async {
        let mut cluster = Cluster::lax(1).await;
        let url = new_url();
        let id = cluster.add(&url, false).await;
        let mut joining = cluster.joining(&url);
        for peer in joining.peers.values_mut() {
            peer.peer_urls = peer
                .peer_urls
                .iter()
                .map(|url| url.replace("127.0.0.1", "localhost"))
                .collect();
        }
        let member = within(Member::start(joining)).await.unwrap();
        assert_eq!(member.status().id, id);

        cluster.members.insert(id, member);
        cluster.await_voter(id).await;
        cluster.stop_all().await;
    });
}
