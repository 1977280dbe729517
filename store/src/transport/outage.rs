//! Decides which failures to connect to a member are logged, and how loudly.

use crate::io::time::Instant;
use crate::limits::PEER_START_GRACE;

/// What the log has said about the connection to a member.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Outage {
    #[default]
    Untried,
    /// Every attempt has failed, the first at this time.
    Awaited(Instant),
    Connected,
    Warned,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Notice {
    Waiting,
    Warning,
}

impl Outage {
    pub(super) fn fail(&mut self, now: Instant) -> Option<Notice> {
        match *self {
            Self::Untried => {
                *self = Self::Awaited(now);
                Some(Notice::Waiting)
            }
            Self::Awaited(since) if now < since + PEER_START_GRACE => None,
            Self::Awaited(_) | Self::Connected => {
                *self = Self::Warned;
                Some(Notice::Warning)
            }
            Self::Warned => None,
        }
    }

    /// Returns whether a failure has been logged that is now over.
    pub(super) fn end(&mut self) -> bool {
        let before = std::mem::replace(self, Self::Connected);
        matches!(before, Self::Awaited(_) | Self::Warned)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_is_starting_causes_no_warning() {
        let start = Instant::now();
        let mut outage = Outage::default();

        assert_eq!(outage.fail(start), Some(Notice::Waiting));
        assert_eq!(outage.fail(start + PEER_START_GRACE / 2), None);
        assert!(outage.end());
    }

    #[test]
    fn a_member_that_never_starts_causes_one_warning() {
        let start = Instant::now();
        let mut outage = Outage::default();
        outage.fail(start);

        let late = start + PEER_START_GRACE;
        assert_eq!(outage.fail(late), Some(Notice::Warning));
        assert_eq!(outage.fail(late), None);
    }

    #[test]
    fn a_member_that_is_lost_causes_a_warning_at_once() {
        let mut outage = Outage::default();
        assert!(!outage.end());

        assert_eq!(outage.fail(Instant::now()), Some(Notice::Warning));
    }
}
