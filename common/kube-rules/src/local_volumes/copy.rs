//! What a node's disk says about one copy of a volume: the directory's name, and its record.
//!
//! Both are facts about the past. Only [`super::Survey::judge`] says what they mean today.

use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::Move;

/// How long a node keeps a copy that it has set aside.
pub const DELETED_VOLUME_KEPT: Duration = Duration::from_secs(24 * 3600);

/// A directory with the files of a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeCopy {
    /// The directory's name in its plain form.
    pub name: String,
    pub form: Form,
    /// `None` for a copy that a pod may have changed last, and for all that 0.5.0 has left. A full
    /// disk also loses a record, so its absence must never lead to a deletion of its own.
    pub record: Option<Record>,
    /// The claim as `NAMESPACE/NAME`. It gives nobody a right to the copy.
    pub claim: Option<String>,
    pub request: Option<ClaimRequest>,
}

/// What a claim has asked for. A claim that is created again needs the same, because its manifest
/// can neither shrink it nor change its class.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClaimRequest {
    pub size: String,
    pub access_modes: Vec<String>,
    pub class: String,
    /// Whether the volume has the reclaim policy `Retain`, which its class need not have.
    #[serde(default)]
    pub is_retained: bool,
    /// Likewise for the annotation that enforces its size.
    #[serde(default)]
    pub is_size_enforced: bool,
}

/// The suffix of a directory's name. A change is one rename, which needs no free space.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Form {
    /// Set aside at this time.
    Kept(Timestamp),
    Plain,
    /// Not verified yet.
    Arriving,
    /// Perhaps incomplete, so it is never brought back.
    Removing,
}

/// What has last happened to a copy. It is erased before a pod gets the copy, so a copy with a
/// record has not changed since.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Record {
    /// It was the volume when its claim was deleted.
    Deleted,
    /// A move has read it. The cluster's epoch tells a move that has failed from one that a restore
    /// has made the API forget.
    Exported { to: Move, epoch: u64 },
    /// A move has written it.
    Imported { epoch: u64 },
    /// Another copy was chosen in its place.
    Replaced,
}

impl VolumeCopy {
    /// Reads a directory's name. Returns `None` for a name that no agent gives.
    pub fn parse(file_name: &str) -> Option<Self> {
        let (name, form) = match file_name.split_once('.') {
            None => (file_name, Form::Plain),
            Some((name, "arriving")) => (name, Form::Arriving),
            Some((name, "removing")) => (name, Form::Removing),
            Some((name, suffix)) => {
                let seconds = suffix.strip_prefix("kept-")?.parse().ok()?;
                (name, Form::Kept(Timestamp::from_second(seconds).ok()?))
            }
        };

        let is_own = name.starts_with("pvc-") && !name.contains(['/', '\0']);
        let copy = Self {
            name: name.to_owned(),
            form,
            record: None,
            claim: None,
            request: None,
        };
        (is_own && copy.file_name() == file_name).then_some(copy)
    }

    /// Works like [`Self::parse`], but only for the plain form.
    pub fn plain(name: &str) -> Option<Self> {
        Self::parse(name).filter(|copy| copy.form == Form::Plain)
    }

    pub fn file_name(&self) -> String {
        let name = &self.name;
        match self.form {
            Form::Plain => name.clone(),
            Form::Kept(since) => format!("{name}.kept-{}", since.as_second()),
            Form::Arriving => format!("{name}.arriving"),
            Form::Removing => format!("{name}.removing"),
        }
    }

    #[must_use]
    pub fn with(&self, form: Form) -> Self {
        Self {
            form,
            ..self.clone()
        }
    }

    /// The earliest time at which a copy that was set aside is deleted.
    pub fn kept_until(&self) -> Option<Timestamp> {
        let Form::Kept(since) = self.form else {
            return None;
        };
        let until = since.checked_add(DELETED_VOLUME_KEPT);
        Some(until.unwrap_or(Timestamp::MAX))
    }
}

/// Names a new copy of a volume. No two copies share a name, so that no late request and no
/// restored PersistentVolume takes one for another.
pub fn new_copy_name(volume: &str, random: u32) -> String {
    format!("{volume}-{random:08x}")
}

/// The volume for which [`new_copy_name`] may have made this name, or else the name itself.
pub fn stem(name: &str) -> &str {
    let is_digit = |digit: u8| matches!(digit, b'0'..=b'9' | b'a'..=b'f');
    match name.rsplit_once('-') {
        Some((volume, random)) if random.len() == 8 && random.bytes().all(is_digit) => volume,
        _ => name,
    }
}

/// Whether a directory is named after the volume. An administrator chooses the names of imported
/// volumes, so `pvc-db` and `pvc-db2` may both exist.
pub fn is_named_after(name: &str, volume: &str) -> bool {
    name == volume || stem(name) == volume
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_names_that_an_agent_gives_are_copies() {
        for name in ["pvc-a", "pvc-a.kept-7", "pvc-a.arriving", "pvc-a.removing"] {
            assert_eq!(VolumeCopy::parse(name).unwrap().file_name(), name);
        }
        for name in ["a", "pvc-a.claim", "pvc-a.kept-07", "pvc-a/b", "pvc-a.old"] {
            assert_eq!(VolumeCopy::parse(name), None, "{name}");
        }
    }

    #[test]
    fn the_directory_of_a_volume_with_a_longer_name_is_no_copy() {
        assert!(is_named_after("pvc-c", "pvc-c"));
        assert!(is_named_after(&new_copy_name("pvc-c", 7), "pvc-c"));

        for name in ["pvc-c2", "pvc-c-1", "pvc-c-logs", "pvc-c2-00000007"] {
            assert!(!is_named_after(name, "pvc-c"), "{name}");
        }
    }
}
