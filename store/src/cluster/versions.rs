//! The peer protocols and data formats that members understand, and how they agree on one of each.
//!
//! Two members use the newest protocol that both speak. A member moves to a newer data format only
//! once all members read it, so a cluster upgrades one machine at a time, and can roll back until
//! the format changes. From then on, the handshake keeps older releases away from data that they
//! cannot read.

use kontiki_data_dir::format;

/// The first protocol in which a leader announces how far it has synced its log.
pub(crate) const PROTOCOL_SYNCED: u16 = 3;
/// The first in which one call renews many leases.
pub(crate) const PROTOCOL_RENEWALS: u16 = 4;
/// The first in which a follower recalls the proposals of a lost connection.
pub(crate) const PROTOCOL_RECALL: u16 = 5;

/// What a member announces in the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Versions {
    pub protocol_min: u16,
    pub protocol_max: u16,
    /// The data format that it writes.
    pub format: u16,
    /// The newest data format that it reads.
    pub format_max: u16,
}

/// Why two members cannot work together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Incompatible {
    #[error(
        "the peer needs protocol {needed}, but this member speaks up to {newest}: upgrade this member"
    )]
    OwnProtocol { needed: u16, newest: u16 },
    #[error(
        "this member needs protocol {needed}, but the peer speaks up to {newest}: upgrade the peer"
    )]
    PeerProtocol { needed: u16, newest: u16 },
    #[error(
        "the peer writes data format {needed}, but this member reads up to {newest}: upgrade this member"
    )]
    OwnFormat { needed: u16, newest: u16 },
    #[error(
        "this member writes data format {needed}, but the peer reads up to {newest}: upgrade the peer"
    )]
    PeerFormat { needed: u16, newest: u16 },
}

impl Versions {
    /// This release, with a new data directory.
    pub const CURRENT: Self = Self {
        protocol_min: 2,
        protocol_max: PROTOCOL_RECALL,
        format: format::INITIAL,
        format_max: format::NEWEST,
    };
    /// A member that announces nothing.
    pub const UNANNOUNCED: Self = Self {
        protocol_min: 2,
        protocol_max: 2,
        format: 2,
        format_max: 2,
    };

    /// The protocol of a connection with `peer`. Both ends arrive at the same.
    ///
    /// # Errors
    /// When they share no protocol, or one cannot read what the other writes.
    pub fn negotiate(self, peer: Self) -> Result<u16, Incompatible> {
        if peer.protocol_min > self.protocol_max {
            return Err(Incompatible::OwnProtocol {
                needed: peer.protocol_min,
                newest: self.protocol_max,
            });
        }
        if self.protocol_min > peer.protocol_max {
            return Err(Incompatible::PeerProtocol {
                needed: self.protocol_min,
                newest: peer.protocol_max,
            });
        }

        if peer.format > self.format_max {
            return Err(Incompatible::OwnFormat {
                needed: peer.format,
                newest: self.format_max,
            });
        }
        if self.format > peer.format_max {
            return Err(Incompatible::PeerFormat {
                needed: self.format,
                newest: peer.format_max,
            });
        }

        Ok(self.protocol_max.min(peer.protocol_max))
    }

    /// The format to write from now on, given all other members; `None` for one that cannot be
    /// reached.
    pub fn next_format(self, others: &[Option<Self>]) -> u16 {
        // An absent member may still run an old release.
        let read_by_all = others
            .iter()
            .map(|other| other.map_or(0, |other| other.format_max))
            .min();
        // A member that has moved on has seen all members agree.
        let in_use = others
            .iter()
            .flatten()
            .map(|other| other.format)
            .fold(self.format, u16::max);

        read_by_all
            .unwrap_or(self.format_max)
            .max(in_use)
            .min(self.format_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: Versions = Versions::UNANNOUNCED;
    const NEW: Versions = Versions {
        protocol_max: 3,
        format_max: 3,
        ..OLD
    };
    const MOVED_ON: Versions = Versions { format: 3, ..NEW };

    #[test]
    fn members_use_the_newest_protocol_that_both_speak() {
        assert_eq!(
            [
                OLD.negotiate(NEW),
                NEW.negotiate(OLD),
                NEW.negotiate(MOVED_ON)
            ],
            [Ok(2), Ok(2), Ok(3)]
        );
        assert_eq!(Versions::CURRENT.negotiate(Versions::UNANNOUNCED), Ok(2));
    }

    #[test]
    fn both_ends_name_the_member_to_upgrade() {
        let (needed, newest, distant) = (
            3,
            2,
            Versions {
                protocol_min: 3,
                ..NEW
            },
        );

        assert_eq!(
            OLD.negotiate(distant),
            Err(Incompatible::OwnProtocol { needed, newest })
        );
        assert_eq!(
            distant.negotiate(OLD),
            Err(Incompatible::PeerProtocol { needed, newest })
        );
        assert_eq!(
            OLD.negotiate(MOVED_ON),
            Err(Incompatible::OwnFormat { needed, newest })
        );
        assert_eq!(
            MOVED_ON.negotiate(OLD),
            Err(Incompatible::PeerFormat { needed, newest })
        );
    }

    #[test]
    fn a_format_is_written_once_all_members_read_it() {
        assert_eq!(NEW.next_format(&[Some(NEW), Some(OLD)]), 2);
        assert_eq!(NEW.next_format(&[Some(NEW), None]), 2);
        assert_eq!(NEW.next_format(&[Some(NEW), Some(NEW)]), 3);
        assert_eq!(NEW.next_format(&[Some(MOVED_ON), None]), 3);
        assert_eq!(NEW.next_format(&[]), 3);
        assert_eq!(MOVED_ON.next_format(&[None, None]), 3);
        assert_eq!(OLD.next_format(&[Some(NEW), Some(NEW)]), 2);
    }
}
