//! Corruption check: compares the members' data in the background.
//!
//! The leader collects every member's hash at the same revision and compaction floor. A replicated
//! command quarantines a member that differs from the majority: it rejects requests until it is
//! rebuilt (`rebuild`). Without a majority, the whole cluster rejects writes until an operator
//! decides.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kontiki_api::etcdserverpb as pb;
use parking_lot::Mutex;

use super::alarms::Quarantine;
use super::read_index::Reads;
use super::refusal::{Handled, Refusal};
use super::replica::Replica;
use crate::error::StoreError;
use crate::ids::{MemberId, Revision};
use crate::io::clock::{Breaks, Clock, SystemClock};
use crate::io::offload::blocking;
use crate::io::time::timeout;
use crate::limits::{CHECK_TICK, DIGEST_REST_FACTOR, DIGEST_TIMEOUT};
use crate::maintenance::alarms::{Alarm, Cause};
use crate::maintenance::corruption::{CheckSchedule, LastCheck, Verdict, compare};
use crate::maintenance::hashes::KeptHashes;
use crate::transport::{Kind, Lane};

/// The revision and compaction floor at which members compare hashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct HashPoint {
    pub(super) revision: i64,
    pub(super) floor: i64,
}

pub(super) struct CorruptionCheck {
    replica: Arc<Replica>,
    reads: Arc<Reads>,
    quarantine: Arc<Quarantine>,
    hashes: Mutex<KeptHashes>,
}

impl CorruptionCheck {
    pub(super) fn new(
        replica: &Arc<Replica>,
        reads: &Arc<Reads>,
        quarantine: &Arc<Quarantine>,
    ) -> Self {
        Self {
            replica: replica.clone(),
            reads: reads.clone(),
            quarantine: quarantine.clone(),
            hashes: Mutex::default(),
        }
    }

    pub(super) async fn run(&self) {
        let options = &self.replica.config.maintenance;
        let schedule = CheckSchedule {
            interval: options.corrupt_check_time,
            after_compaction: options.compact_hash_check_time,
        };
        let clock = SystemClock::default();
        let mut last = LastCheck {
            ended: clock.now(),
            took: std::time::Duration::ZERO,
            floor: self.replica.reader.compact_revision().0,
        };

        if options.initial_corrupt_check && self.reads.barrier().await.is_ok() {
            self.check().await;
            tracing::info!("finished the initial corruption check");
        }

        while self.replica.pause(CHECK_TICK).await {
            let leads = self.replica.leader().is_some_and(|leader| leader.is_self);
            let floor = self.replica.reader.compact_revision().0;
            let started = clock.now();
            if !leads || !schedule.is_due(started, floor, last) {
                continue;
            }

            tokio::select! {
                biased;
                () = self.replica.stop.cancelled() => return,
                () = self.check() => {}
            }
            if floor > last.floor {
                tracing::info!(compact_revision = floor, "finished compaction hash check");
            }

            last = LastCheck {
                ended: clock.now(),
                took: clock.now().saturating_sub(started),
                floor,
            };
        }
    }

    /// Runs a check and quarantines members that differ.
    pub(super) async fn check(&self) {
        let members = self.replica.member_ids();
        if members.len() < 2 || self.quarantine.is_raised() {
            return;
        }

        let point = HashPoint {
            revision: self.replica.reader.revision().0,
            floor: self.replica.reader.compact_revision().0,
        };
        let digests = self.digests(&members, point).await;
        tracing::debug!(
            ?point,
            answers = digests.len(),
            members = members.len(),
            "compared hashes"
        );

        let HashPoint { revision, floor } = point;
        let verdict = compare(members.len(), &digests);
        if verdict != Verdict::Consistent {
            let digests: Vec<String> = digests
                .iter()
                .map(|(member, hash)| format!("{member}:{hash:08x}"))
                .collect();
            tracing::error!(
                revision,
                compact_revision = floor,
                ?verdict,
                digests = digests.join(","),
                "found data inconsistency with peers"
            );
        }

        match verdict {
            Verdict::Consistent if digests.len() == members.len() => {
                self.clear_unattributed_alarm().await
            }
            // A member that has not answered may be the one that differed.
            Verdict::Consistent => {}
            Verdict::Differ(members) => {
                for member in members {
                    self.quarantine.set(member, true).await;
                }
            }
            Verdict::NoMajority => {
                // Member 0 stands for the whole cluster.
                self.quarantine.set(MemberId(0), true).await;
            }
        }
    }

    /// Clears the alarm of an earlier check that found no majority, now that all members agree.
    async fn clear_unattributed_alarm(&self) {
        let alarm = Alarm::new(pb::AlarmType::Corrupt, MemberId(0));
        if self.replica.reader.agreed().alarms.cause(alarm) == Some(Cause::Differs) {
            self.quarantine.set(MemberId(0), false).await;
        }
    }

    /// The hashes of all members that have one at exactly this point.
    async fn digests(&self, members: &[MemberId], point: HashPoint) -> Vec<(MemberId, u32)> {
        let fetch = |member: MemberId| async move {
            if member == self.replica.config.id {
                return Some((member, self.digest(point).await.ok()?));
            }

            let client = self.replica.client(member, Lane::Control)?;
            let answer = client
                .call(Kind::HashKv, encode(point), DIGEST_TIMEOUT)
                .await;
            match answer.map(|mut answer| (answer.len() == 4).then(|| answer.get_u32_le())) {
                Ok(digest) => Some((member, digest?)),
                Err(error) => {
                    tracing::debug!(%member, %error, "no hash from a member");
                    None
                }
            }
        };

        futures::future::join_all(members.iter().copied().map(fetch))
            .await
            .into_iter()
            .flatten()
            .collect()
    }

    /// Waits until this member has applied up to `point`, and returns its hash.
    pub(super) async fn digest(&self, point: HashPoint) -> Result<u32, Refusal> {
        if self.quarantine.is_raised() {
            return Err(Refusal::Quarantined);
        }

        let mut progress = self.replica.progress.clone();
        let reader = self.replica.reader.clone();
        let has_reached = |reader: &crate::state::Reader| {
            reader.revision().0 >= point.revision && reader.compact_revision().0 >= point.floor
        };
        let reached = progress.wait_for(|_| has_reached(&reader));
        timeout(DIGEST_TIMEOUT, reached)
            .await
            .map_err(|_| Refusal::Lagging)?
            .map_err(|_| Refusal::Stopped)?;

        let reader = self.replica.reader.clone();
        let digest = blocking(move || {
            let mut breaks = Breaks::new(DIGEST_REST_FACTOR);
            reader.hash_kv_resting(Revision(point.revision), &mut || breaks.rest())
        });
        let digest = digest.await?;

        // Hashes above different compaction floors cover different revisions.
        if digest.compact_revision == point.floor {
            Ok(digest.hash)
        } else {
            Err(Refusal::Compacted)
        }
    }

    pub(super) async fn handle_hash_kv(&self, body: Bytes) -> Handled {
        let point = decode(body).ok_or(Refusal::Malformed("the body has sixteen bytes"))?;
        let digest = self.digest(point).await?;
        Ok(Bytes::copy_from_slice(&digest.to_le_bytes()))
    }

    /// See [`super::Member::hash_kv`].
    pub(super) async fn hash_kv(
        &self,
        revision: Revision,
    ) -> Result<pb::HashKvResponse, StoreError> {
        let reader = self.replica.reader.clone();
        let hashed = blocking(move || reader.hash_kv(revision)).await;

        let mut answer = self.hashes.lock().answer(revision, hashed)?;
        answer.header.get_or_insert_with(|| pb::ResponseHeader {
            revision: self.replica.reader.revision().0,
            ..Default::default()
        });

        // Tools take 0, the hash of an empty store, for a missing response. Like etcd, start with
        // the bucket's name.
        answer.hash = crc32c::crc32c_append(crc32c::crc32c(b"key"), &answer.hash.to_be_bytes());
        Ok(answer)
    }
}

fn encode(point: HashPoint) -> Bytes {
    let mut body = BytesMut::with_capacity(16);
    body.put_i64_le(point.revision);
    body.put_i64_le(point.floor);
    body.freeze()
}

fn decode(mut body: Bytes) -> Option<HashPoint> {
    (body.len() == 16).then(|| HashPoint {
        revision: body.get_i64_le(),
        floor: body.get_i64_le(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_of_a_request_for_a_hash_never_change() {
        let bytes = encode(HashPoint {
            revision: 7,
            floor: 4,
        });
        assert_eq!(bytes, b"\x07\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0"[..]);
    }
}
