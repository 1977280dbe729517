//! Watches the disk with the local volumes, and deletes the kept copies that [`payer`] chooses.
//! It leaves evictions to the [`Evictor`], which reports the pressure first.

#![allow(clippy::disallowed_methods)]

use std::time::Instant;

use k8s_openapi::api::core::v1::Pod;

use super::driver::Evictor;
use crate::eviction::message;
use crate::eviction::payer::{self, Payer};
use crate::eviction::threshold::{Resource, Shortage};
use crate::limits::DISK_MEASURING_PAUSE;
use crate::node::volume_keeper::Disk;

/// What is left to do about the disk.
#[derive(Clone)]
pub(super) enum Relief {
    /// The volumes have no say.
    Ranked,
    Evict {
        pod: Box<Pod>,
        resource: Resource,
        message: String,
    },
    /// The node reports the pressure, so that the stopped pods stay away.
    Hold {
        /// Whether it is the disk of the pods' own files, for which no further pod is evicted.
        spares_pods: bool,
    },
}

pub(super) struct VolumeRelief<'a> {
    evictor: &'a Evictor,
    /// A disk may be short for weeks. So an outcome that has changed nothing holds until then.
    standing: Option<(Relief, Instant)>,
}

impl<'a> VolumeRelief<'a> {
    pub(super) fn new(evictor: &'a Evictor) -> Self {
        Self {
            evictor,
            standing: None,
        }
    }

    pub(super) async fn check(&mut self) -> Relief {
        loop {
            // Before the volumes are measured, so that no growth of a claim goes unexplained.
            let disk = self.evictor.volume_keeper.disk();
            let Some((shortage, disk)) = disk.and_then(|disk| Some((disk.shortage()?, disk)))
            else {
                self.standing = None;
                return Relief::Ranked;
            };
            let started = Instant::now();
            if let Some((relief, _)) = self.standing.as_ref().filter(|(_, until)| started < *until)
            {
                return relief.clone();
            }

            let Some(relief) = self.relieve(&disk, &shortage).await else {
                continue;
            };
            if !matches!(relief, Relief::Evict { .. }) {
                let pause = started.elapsed() * DISK_MEASURING_PAUSE.unsigned_abs();
                self.standing = Some((relief.clone(), Instant::now() + pause));
            }
            return relief;
        }
    }

    /// Returns `None` if it has deleted a copy.
    async fn relieve(&self, disk: &Disk, shortage: &Shortage) -> Option<Relief> {
        let keeper = &self.evictor.volume_keeper;
        let Some(ledger) = keeper.ledger(disk, shortage.resource).await else {
            return Some(Relief::Ranked);
        };
        let pods = self.evictor.measured(self.evictor.running()).await;

        let (pod, message) = match payer::choose(shortage, &ledger, &pods) {
            Payer::Writer((pod, _), volume) => (pod, message::past_claim(shortage, volume)),
            Payer::Pod((pod, used)) => (pod, message::low_on(shortage, pod, used)),
            Payer::Kept(copy) => {
                let is_discarded = keeper.discard(copy.clone()).await;
                return (!is_discarded).then_some(Relief::Ranked);
            }
            Payer::Nobody => {
                let spares_pods = disk.has_pods;
                return Some(Relief::Hold { spares_pods });
            }
            Payer::Ranked => return Some(Relief::Ranked),
        };
        Some(Relief::Evict {
            pod: Box::new(pod.clone()),
            resource: shortage.resource,
            message,
        })
    }
}
