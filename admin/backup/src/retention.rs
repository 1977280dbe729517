//! Which backups are a server's own, which of them the schedule counts from, and which may go.
//!
//! Servers may share a directory or a prefix, and a reinstalled machine has the name of the lost
//! one. Whatever is not known to be this server's stays.

use super::catalog::Entry;
use super::name::Name;

/// A server, since its first start.
pub(crate) struct Owner {
    /// `None` if no server has run yet.
    pub member: Option<String>,
    /// The UID of its cluster, if that is known.
    pub cluster: Option<String>,
    pub first_start_unix_s: u64,
}

impl Owner {
    /// Whether the file may be one of its backups, so that its header is worth reading.
    pub(crate) fn has_named(&self, file: &str) -> bool {
        let both = Name::parse(file).zip(self.member.as_ref());
        both.is_some_and(|(name, member)| name.is_of(member))
    }

    pub(crate) fn is_foreign(&self, entry: &Entry) -> bool {
        let both = entry.cluster().zip(self.cluster.as_ref());
        both.is_some_and(|(cluster, own)| cluster.uid != *own)
    }

    pub(crate) fn owns(&self, entry: &Entry) -> bool {
        self.has_taken(entry, self.first_start_unix_s)
    }

    fn has_taken(&self, entry: &Entry, since_unix_s: u64) -> bool {
        self.has_named(&entry.file)
            && entry
                .name
                .as_ref()
                .is_some_and(|name| name.unix_s >= since_unix_s)
            && !entry.is_unreadable()
            && !self.is_foreign(entry)
    }

    /// The backup from which the schedule counts. One from the future would suspend the schedule.
    pub(crate) fn last_scheduled(&self, entries: Vec<Entry>, now_s: u64) -> Option<Entry> {
        // A first start in the future would hide each new backup, so that the next is due at once.
        // It still limits pruning, because the wrong clock may be the present one.
        let since = Some(self.first_start_unix_s).filter(|start| *start <= now_s);

        let counts = |entry: &Entry| {
            self.has_taken(entry, since.unwrap_or(0))
                && is_scheduled(entry)
                && entry.manifest().is_some()
                && entry.unix_s() <= Some(now_s)
        };
        entries.into_iter().filter(counts).max_by_key(Entry::unix_s)
    }

    /// The scheduled backups that go once `latest` is safe, so that `retention` are left.
    pub(crate) fn expired(&self, entries: Vec<Entry>, latest: &Name, retention: u32) -> Vec<Entry> {
        let mut others = self.least_useful_first(entries, latest.unix_s);
        others.retain(|entry| entry.name.as_ref() != Some(latest));

        let kept = retention.saturating_sub(1) as usize;
        others.truncate(others.len().saturating_sub(kept));
        others
    }

    /// The scheduled backups that go before a new one is safe, to free `bytes` for it. The last
    /// good one stays. None goes unless that is enough.
    pub(crate) fn making_room(&self, entries: Vec<Entry>, bytes: u64, now_s: u64) -> Vec<Entry> {
        let mut spare = self.least_useful_first(entries, now_s);
        spare.pop_if(|best| best.manifest().is_some());

        let mut freed = 0;
        let last_needed = spare.iter().position(|entry| {
            freed += entry.bytes;
            freed >= bytes
        });
        spare.truncate(last_needed.map_or(0, |last| last + 1));
        spare
    }

    /// Damaged backups come first. Then come those from the future, which were taken before the
    /// clock was set back.
    fn least_useful_first(&self, mut entries: Vec<Entry>, now_s: u64) -> Vec<Entry> {
        entries.retain(|entry| self.owns(entry) && is_scheduled(entry));
        entries.sort_by_key(|entry| {
            let unix_s = entry.unix_s();
            (entry.manifest().is_some(), unix_s <= Some(now_s), unix_s)
        });
        entries
    }
}

pub(crate) fn is_scheduled(entry: &Entry) -> bool {
    entry.name.as_ref().is_some_and(Name::is_scheduled)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::HeaderError;
    use crate::catalog::tests::{entry, faulty};
    use crate::name::Reason;

    fn owner(first_start_unix_s: u64) -> Owner {
        Owner {
            member: Some("a".to_owned()),
            cluster: Some("own".to_owned()),
            first_start_unix_s,
        }
    }

    /// The server's own backups of these times, among others that are not its to delete.
    fn backups(times: &[u64]) -> Vec<Entry> {
        let named = |name: Name| Entry {
            file: name.to_string(),
            ..entry(name.unix_s, "own/1", 1)
        };
        let manual = Name::new(Reason::Manual, "a", 6);
        let mut entries = vec![
            entry(4, "own/1", 1),
            Entry {
                name: Some(manual.clone()),
                ..named(manual)
            },
            named(Name::new(Reason::Scheduled, "a-b", 7)),
            entry(8, "lost/1", 1),
            faulty(9, HeaderError::Unreadable),
        ];
        entries.extend(times.iter().map(|unix_s| entry(*unix_s, "own/1", 1)));
        entries
    }

    fn times(entries: impl IntoIterator<Item = Entry>) -> Vec<u64> {
        entries.into_iter().filter_map(|it| it.unix_s()).collect()
    }

    fn expired(entries: Vec<Entry>, latest_s: u64, retention: u32) -> Vec<u64> {
        let latest = Name::new(Reason::Scheduled, "a", latest_s);
        times(owner(5).expired(entries, &latest, retention))
    }

    #[test]
    fn only_the_oldest_scheduled_backups_of_this_server_expire() {
        assert_eq!(expired(backups(&[30, 10, 40, 20]), 40, 2), [10, 20]);
        assert!(expired(backups(&[30, 10, 40, 20]), 40, 4).is_empty());
    }

    #[test]
    fn damaged_backups_and_those_from_the_future_displace_no_good_one() {
        let mut entries = backups(&[10, 40, 99]);
        entries.push(faulty(30, HeaderError::Damaged));

        assert_eq!(expired(entries, 40, 2), [30, 99]);
    }

    #[test]
    fn old_backups_make_room_unless_that_takes_the_last_good_one() {
        let freeing = |bytes| {
            let mut entries = backups(&[10, 20, 30]);
            entries.push(faulty(40, HeaderError::Damaged));
            times(owner(5).making_room(entries, bytes, 50))
        };

        assert_eq!(freeing(11), [40, 10]);
        assert_eq!(freeing(30), [40, 10, 20]);
        assert!(freeing(31).is_empty());
    }

    #[test]
    fn the_schedule_counts_from_the_last_good_backup_of_the_past() {
        let mut entries = backups(&[10, 20, 99]);
        entries.push(faulty(30, HeaderError::Damaged));

        assert_eq!(times(owner(5).last_scheduled(entries, 50)), [20]);
        assert!(owner(5).last_scheduled(backups(&[]), 50).is_none());
    }

    #[test]
    fn a_first_start_in_the_future_does_not_hide_backups_from_the_schedule() {
        assert!(owner(100).last_scheduled(backups(&[10]), 200).is_none());
        assert_eq!(times(owner(100).last_scheduled(backups(&[10]), 50)), [10]);
    }
}
