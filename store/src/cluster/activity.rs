//! Tracks for how long each member has been active without interruption. etcd's checks require five
//! seconds.
//!
//! A new leader has no history of its members. One that responds within the first second counts as
//! active since this process started, so that a leadership transfer does not make a healthy cluster
//! look unhealthy.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::ids::MemberId;
use crate::limits::{MEMBER_SILENT, MEMBER_STABLE};

/// The leader's contact to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Contact {
    /// When it last responded.
    pub last: Option<Duration>,
    /// A disconnected member is inactive at once, without waiting for a timeout.
    pub is_connected: bool,
}

/// Times are since the start of this process.
#[derive(Clone, Debug, Default)]
pub struct Activity {
    leading_since: Option<Duration>,
    active_since: BTreeMap<MemberId, Duration>,
}

impl Activity {
    /// Records the current contact to each member.
    pub fn observe(
        &mut self,
        now: Duration,
        contacts: impl IntoIterator<Item = (MemberId, Contact)>,
    ) {
        let leading_since = *self.leading_since.get_or_insert(now);
        for (member, Contact { last, is_connected }) in contacts {
            let fresh =
                is_connected && last.is_some_and(|last| now.saturating_sub(last) < MEMBER_SILENT);
            if !fresh {
                self.active_since.remove(&member);
            } else if now.saturating_sub(leading_since) < MEMBER_SILENT {
                self.active_since.entry(member).or_insert(Duration::ZERO);
            } else {
                self.active_since.entry(member).or_insert(now);
            }
        }
    }

    /// How long this member has led.
    pub fn led_for(&self, now: Duration) -> Duration {
        self.leading_since
            .map_or(Duration::ZERO, |since| now.saturating_sub(since))
    }

    pub fn is_active(&self, member: MemberId) -> bool {
        self.active_since.contains_key(&member)
    }

    /// Whether `member` has been active for [`MEMBER_STABLE`].
    pub fn is_stable(&self, member: MemberId, now: Duration) -> bool {
        self.active_since
            .get(&member)
            .is_some_and(|since| now.saturating_sub(*since) >= MEMBER_STABLE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: MemberId = MemberId(1);
    const B: MemberId = MemberId(2);

    fn heard(last: Duration) -> Contact {
        Contact {
            last: Some(last),
            is_connected: true,
        }
    }

    const NEVER: Contact = Contact {
        last: None,
        is_connected: true,
    };

    fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn a_member_is_stable_after_five_seconds_of_activity() {
        let mut activity = Activity::default();
        activity.observe(s(1), [(A, heard(s(1))), (B, NEVER)]);
        assert!(activity.is_active(A) && !activity.is_active(B));
        assert!(
            !activity.is_stable(A, s(4)),
            "this process started four seconds ago"
        );
        assert!(activity.is_stable(A, s(5)));

        activity.observe(s(10), [(A, heard(s(10))), (B, heard(s(10)))]);
        assert!(activity.is_stable(A, s(10)));
        assert!(
            activity.is_active(B) && !activity.is_stable(B, s(14)),
            "active since 10 s"
        );
        assert!(activity.is_stable(B, s(15)));

        activity.observe(s(20), [(A, heard(s(10))), (B, heard(s(20)))]);
        assert!(!activity.is_active(A));
        activity.observe(s(21), [(A, heard(s(21)))]);
        assert!(!activity.is_stable(A, s(25)) && activity.is_stable(A, s(26)));
    }

    #[test]
    fn a_new_leader_considers_prompt_members_stable() {
        let mut activity = Activity::default();
        activity.observe(s(100), [(A, NEVER), (B, NEVER)]);
        activity.observe(s(100) + MEMBER_SILENT / 2, [(A, heard(s(100)))]);
        assert!(activity.is_stable(A, s(101)));
        activity.observe(s(103), [(A, heard(s(103))), (B, heard(s(103)))]);
        assert!(activity.is_stable(A, s(103)) && !activity.is_stable(B, s(103)));
    }

    #[test]
    fn a_disconnected_member_is_inactive_at_once() {
        let mut activity = Activity::default();
        activity.observe(s(10), [(A, heard(s(10)))]);
        assert!(activity.is_stable(A, s(10)));

        let disconnected = Contact {
            is_connected: false,
            ..heard(s(10))
        };
        activity.observe(s(10), [(A, disconnected)]);
        assert!(!activity.is_active(A) && !activity.is_stable(A, s(10)));

        activity.observe(s(12), [(A, heard(s(12)))]);
        assert!(
            activity.is_active(A) && !activity.is_stable(A, s(16)) && activity.is_stable(A, s(17))
        );
    }
}
