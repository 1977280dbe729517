//! The cluster version, and the rules for a downgrade.
//!
//! The cluster version is the lowest minor release among the members or, during a downgrade, the
//! target. Clients use it to detect features; it does not change this program's behaviour.

use std::fmt;

use tonic::{Code, Status};

/// A minor release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version {
    pub major: u32,
    pub minor: u32,
}

impl Version {
    /// Parses `3.6` or `3.6.14`.
    pub fn parse(text: &str) -> Option<Self> {
        let core = text.split(['-', '+']).next()?;
        let numbers: Vec<u32> = core
            .split('.')
            .map(|part| part.parse().ok())
            .collect::<Option<_>>()?;
        match numbers[..] {
            [major, minor] | [major, minor, _] => Some(Self { major, minor }),
            _ => None,
        }
    }

    fn before(self) -> Option<Self> {
        Some(Self {
            minor: self.minor.checked_sub(1)?,
            ..self
        })
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.0", self.major, self.minor)
    }
}

/// A rejected downgrade, with etcd's texts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DowngradeError {
    #[error("etcdserver: wrong downgrade target version format")]
    WrongFormat,
    #[error("etcdserver: invalid downgrade target version")]
    InvalidTarget,
    #[error("etcdserver: cluster version not found during downgrade")]
    VersionUnknown,
    #[error("etcdserver: cluster has a downgrade job in progress")]
    InProgress,
    #[error("etcdserver: no inflight downgrade job")]
    NoneInFlight,
}

impl From<DowngradeError> for Status {
    fn from(error: DowngradeError) -> Self {
        let code = match error {
            DowngradeError::WrongFormat | DowngradeError::InvalidTarget => Code::InvalidArgument,
            DowngradeError::VersionUnknown
            | DowngradeError::InProgress
            | DowngradeError::NoneInFlight => Code::FailedPrecondition,
        };
        Status::new(code, error.to_string())
    }
}

/// Checks a downgrade to `target`, which must be exactly one minor release lower.
///
/// # Errors
/// The first violated rule, in etcd's order.
pub fn validate(
    target: &str,
    cluster: Option<Version>,
    in_progress: bool,
) -> Result<Version, DowngradeError> {
    let target = Version::parse(target).ok_or(DowngradeError::WrongFormat)?;
    let cluster = cluster.ok_or(DowngradeError::VersionUnknown)?;
    if cluster.before() != Some(target) {
        return Err(DowngradeError::InvalidTarget);
    }
    if in_progress {
        Err(DowngradeError::InProgress)
    } else {
        Ok(target)
    }
}

/// The new cluster version: the target of a downgrade, or the lowest version of all members. If a
/// member's version is unknown, the cluster version stays as it is.
pub fn decide(
    members: &[Option<Version>],
    target: Option<Version>,
    now: Option<Version>,
) -> Option<Version> {
    if target.is_some() {
        return target;
    }
    let all: Option<Vec<Version>> = members.iter().copied().collect();
    match all.and_then(|all| all.into_iter().min()) {
        Some(lowest) => Some(lowest),
        None => now,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const V35: Version = Version { major: 3, minor: 5 };
    const V36: Version = Version { major: 3, minor: 6 };

    #[test]
    fn versions_parse_with_and_without_a_patch() {
        assert_eq!(Version::parse("3.5"), Some(V35));
        assert_eq!(Version::parse("3.6.14"), Some(V36));
        assert_eq!(Version::parse("3.6.0-rc.1"), Some(V36));
        for wrong in ["", "3", "v3.5", "3.x", "3.5.1.2", "three"] {
            assert_eq!(Version::parse(wrong), None, "{wrong:?}");
        }
        assert_eq!(V36.to_string(), "3.6.0");
    }

    #[test]
    fn a_downgrade_is_exactly_one_minor_release() {
        assert_eq!(validate("3.5", Some(V36), false), Ok(V35));
        assert_eq!(validate("3.5.2", Some(V36), false), Ok(V35));
        assert_eq!(
            validate("x", Some(V36), false),
            Err(DowngradeError::WrongFormat)
        );
        assert_eq!(
            validate("3.5", None, false),
            Err(DowngradeError::VersionUnknown)
        );

        for target in ["3.4", "3.6", "3.7", "2.5"] {
            assert_eq!(
                validate(target, Some(V36), false),
                Err(DowngradeError::InvalidTarget),
                "{target}"
            );
        }
        assert_eq!(
            validate("3.5", Some(V36), true),
            Err(DowngradeError::InProgress)
        );
    }

    #[test]
    fn the_cluster_version_is_the_lowest_or_the_target() {
        assert_eq!(decide(&[Some(V36), Some(V36)], None, None), Some(V36));
        assert_eq!(decide(&[Some(V36), Some(V35)], None, None), Some(V35));
        assert_eq!(decide(&[Some(V36), None], None, None), None);
        assert_eq!(decide(&[Some(V36), None], None, Some(V35)), Some(V35));
        assert_eq!(decide(&[Some(V36)], Some(V35), Some(V36)), Some(V35));
        assert_eq!(
            decide(&[Some(V36)], None, Some(V35)),
            Some(V36),
            "after a cancelled downgrade"
        );
    }
}
