//! The names of backups, such as `scheduled-first-20260102T030405Z.backup`, and the decisions that
//! need only names: when the next one is due, and which ones to prune.

use std::path::Path;
use std::time::SystemTime;
use std::{fmt, fs, io};

use anyhow::{Context, Result};
use k8s_openapi::jiff::Timestamp;
use k8s_openapi::jiff::civil::DateTime;
use k8s_openapi::jiff::tz::Offset;

const TIME: &str = "%Y%m%dT%H%M%SZ";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reason {
    Scheduled,
    Manual,
    Recover,
}

impl Reason {
    fn word(self) -> &'static str {
        match self {
            Self::Scheduled => "scheduled",
            Self::Manual => "manual",
            Self::Recover => "recover",
        }
    }
}

/// Ordered by time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Name {
    pub unix_s: u64,
    reason: Reason,
    pub member: String,
}

impl Name {
    fn new(reason: Reason, member: &str, unix_s: u64) -> Self {
        Self {
            unix_s,
            reason,
            member: plain(member),
        }
    }

    /// The name for now, or for the next second that is free in `directory`.
    pub(crate) fn unused(reason: Reason, member: &str, directory: &Path) -> Self {
        let mut name = Self::new(reason, member, now_s());
        while directory.join(name.to_string()).exists() {
            name.unix_s += 1;
        }
        name
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (word, rest) = text.strip_suffix(".backup")?.split_once('-')?;
        let (member, time) = rest.rsplit_once('-')?;
        let reason = [Reason::Scheduled, Reason::Manual, Reason::Recover]
            .into_iter()
            .find(|it| it.word() == word)?;

        let time = Offset::UTC
            .to_timestamp(DateTime::strptime(TIME, time).ok()?)
            .ok()?;
        // The round trip rejects names that we would not have written.
        Some(Self::new(reason, member, time.as_second().try_into().ok()?))
            .filter(|name| name.to_string() == text)
    }

    pub(crate) fn is_of(&self, member: &str) -> bool {
        self.member == plain(member)
    }

    pub(crate) fn is_scheduled_by(&self, member: &str) -> bool {
        self.reason == Reason::Scheduled && self.is_of(member)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}-{}-{}.backup",
            self.reason.word(),
            self.member,
            timestamp(self.unix_s).strftime(TIME)
        )
    }
}

/// A member's name may be any text, and a file's name has at most 255 bytes.
fn plain(member: &str) -> String {
    let plain = |letter: char| {
        if letter.is_ascii_alphanumeric() || ".-".contains(letter) {
            letter
        } else {
            '_'
        }
    };
    member.chars().take(200).map(plain).collect()
}

pub(crate) fn now_s() -> u64 {
    SystemTime::UNIX_EPOCH
        .elapsed()
        .unwrap_or_default()
        .as_secs()
}

pub(crate) fn timestamp(unix_s: u64) -> Timestamp {
    i64::try_from(unix_s)
        .ok()
        .and_then(|seconds| Timestamp::from_second(seconds).ok())
        .unwrap_or(Timestamp::MAX)
}

/// The names of all files in a directory, which need not exist.
pub(crate) fn files(directory: &Path) -> Result<Vec<String>> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.and_then(|entries| entries.collect::<io::Result<Vec<_>>>()),
    };
    let entries = entries.with_context(|| format!("cannot read {}", directory.display()))?;
    let files = entries.iter().filter(|entry| entry.path().is_file());
    Ok(files
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect())
}

pub(crate) fn in_directory(directory: &Path) -> Result<Vec<Name>> {
    Ok(files(directory)?
        .iter()
        .filter_map(|file| Name::parse(file))
        .collect())
}

/// The member's last scheduled backup. Those from the future do not count: the clock was wrong, and
/// they would suspend the schedule.
pub(crate) fn last_scheduled<'a>(names: &'a [Name], member: &str, now_s: u64) -> Option<&'a Name> {
    names
        .iter()
        .filter(|name| name.is_scheduled_by(member) && name.unix_s <= now_s)
        .max()
}

/// The member's scheduled backups beyond the `retention` newest. `latest` stays, whatever the clock
/// has said.
pub(crate) fn expired(names: Vec<Name>, latest: &Name, retention: u32) -> Vec<Name> {
    let mut others = names;
    others.retain(|name| name.is_scheduled_by(&latest.member) && name != latest);
    others.sort();
    others.truncate(
        others
            .len()
            .saturating_sub(retention.saturating_sub(1) as usize),
    );
    others
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scheduled(unix_s: u64) -> Name {
        Name::new(Reason::Scheduled, "a", unix_s)
    }

    #[test]
    fn only_names_that_kontiki_gives_are_parsed() {
        let name = Name::new(Reason::Manual, "web-1/../x", 86_401);
        assert_eq!(
            name.to_string(),
            "manual-web-1_.._x-19700102T000001Z.backup"
        );
        assert_eq!(Name::parse(&name.to_string()), Some(name));

        for other in [
            "mine.backup",
            "scheduled-a-19700102T000001Z.backup.part",
            "scheduled-a b-19700102T000001Z.backup",
        ] {
            assert_eq!(Name::parse(other), None);
        }
    }

    #[test]
    fn only_the_oldest_scheduled_backups_of_this_member_expire() {
        let foreign = [
            Name::new(Reason::Manual, "a", 1),
            Name::new(Reason::Scheduled, "a-b", 2),
        ];
        let names = [&foreign[..], &[30, 10, 40, 20].map(scheduled)].concat();

        assert_eq!(
            expired(names.clone(), &scheduled(40), 2),
            [10, 20].map(scheduled)
        );
        assert_eq!(expired(names.clone(), &scheduled(40), 4), []);
        assert_eq!(
            expired(names, &scheduled(10), 1),
            [20, 30, 40].map(scheduled)
        );
    }

    #[test]
    fn the_schedule_ignores_manual_backups_and_those_from_the_future() {
        let names = [
            scheduled(10),
            Name::new(Reason::Manual, "a", 20),
            scheduled(99),
        ];
        assert_eq!(last_scheduled(&names, "a", 50), Some(&scheduled(10)));
        assert_eq!(last_scheduled(&names, "b", 50), None);
    }
}
