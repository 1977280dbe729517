//! The names of backups, such as `scheduled-first-20260102T030405Z.backup`.

use std::fmt;
use std::path::Path;
use std::time::SystemTime;

use k8s_openapi::jiff::Timestamp;
use k8s_openapi::jiff::civil::DateTime;
use k8s_openapi::jiff::tz::Offset;

const TIME: &str = "%Y%m%dT%H%M%SZ";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Name {
    pub unix_s: u64,
    reason: Reason,
    pub member: String,
}

impl Name {
    pub(crate) fn new(reason: Reason, member: &str, unix_s: u64) -> Self {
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

    pub(crate) fn is_scheduled(&self) -> bool {
        self.reason == Reason::Scheduled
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

#[cfg(test)]
mod tests {
    use super::*;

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
}
