//! Stops the second process of a member whose disk was copied, as by cloning a virtual machine.
//!
//! Both have the same id and keys. The member is the one that the others reach at its peer URLs,
//! the *holder*. Each report names the holder's incarnation and counts its answers. A process that
//! sees another incarnation's count grow is a copy: after a restart, the count stands still.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::replica::Replica;
use super::report::{Details, Holder, Incarnation};
use crate::ids::MemberId;
use crate::io::exit;
use crate::io::random::{Random, SystemRandom};
use crate::io::time::Instant;
use crate::transport::Lane;

/// The first may have been under way when an earlier incarnation died.
const LIVE_HOLDER_ANSWERS: u64 = 2;

pub(super) struct Copies {
    replica: Arc<Replica>,
    pub(super) incarnation: Incarnation,
    /// The first sighting of another holder by each member.
    sightings: Mutex<BTreeMap<MemberId, Sighting>>,
}

struct Sighting {
    /// The incarnation of the member that has seen the holder.
    witness: Incarnation,
    holder: Holder,
}

impl Copies {
    pub(super) fn new(replica: &Arc<Replica>) -> Self {
        Self {
            replica: replica.clone(),
            incarnation: Incarnation(SystemRandom.next_u64()),
            sightings: Mutex::default(),
        }
    }

    /// The process that answers at the peer URLs of `member`, if one does.
    pub(super) fn holder_of(&self, member: MemberId) -> Option<Holder> {
        if !self.replica.client(member, Lane::Control)?.is_connected() || planted!(CopyTrusted) {
            return None;
        }
        self.replica.links.to(member).holder(Instant::now())
    }

    pub(super) fn exit_if_copy(&self, from: MemberId, details: &Details) {
        let Some(holder) = details.your_holder else {
            return;
        };
        if holder.incarnation == self.incarnation {
            return;
        }

        let mut sightings = self.sightings.lock();
        // Counts are comparable only while neither the witness nor the holder has restarted.
        let witness = details.incarnation;
        let first = sightings.get(&from).filter(|first| {
            first.witness == witness && first.holder.incarnation == holder.incarnation
        });
        let Some(first) = first else {
            sightings.insert(from, Sighting { witness, holder });
            return;
        };

        if holder.answers >= first.holder.answers + LIVE_HOLDER_ANSWERS {
            exit(&format!(
                "this member is already running on another machine: member {from} reaches another process with the id \
                 {}. Was this machine or its disk copied? Stop one of the two, or empty the copy's data directory and \
                 add it as a new member",
                self.replica.config.id,
            ));
        }
    }
}
