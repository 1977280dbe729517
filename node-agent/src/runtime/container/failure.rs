//! How a process tells the shim why it did not reach `execve`.
//!
//! The process only names the [`Step`] and the `errno`, in a report of fixed size. The shim has the
//! plan, and turns the report into a message.

use std::io;

use crate::runtime::error::Stage;

/// A part of the setup. A report has its discriminant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(in crate::runtime) enum Step {
    Release,
    CgroupNamespace,
    Root,
    Proc,
    Sys,
    Dev,
    Volume,
    Mask,
    ReadOnly,
    Pivot,
    Stdio,
    Rlimit,
    Keyring,
    Seccomp,
    Capabilities,
    User,
    Cwd,
    Exec,
    Join,
    Null,
    Clone,
    AppArmor,
}

impl Step {
    /// Each step stands at the index of its discriminant.
    const ALL: [Self; 22] = [
        Self::Release,
        Self::CgroupNamespace,
        Self::Root,
        Self::Proc,
        Self::Sys,
        Self::Dev,
        Self::Volume,
        Self::Mask,
        Self::ReadOnly,
        Self::Pivot,
        Self::Stdio,
        Self::Rlimit,
        Self::Keyring,
        Self::Seccomp,
        Self::Capabilities,
        Self::User,
        Self::Cwd,
        Self::Exec,
        Self::Join,
        Self::Null,
        Self::Clone,
        Self::AppArmor,
    ];

    pub(super) fn stage(self) -> Stage {
        match self {
            Self::Release | Self::CgroupNamespace => Stage::Cgroup,
            Self::Root
            | Self::Proc
            | Self::Sys
            | Self::Dev
            | Self::Volume
            | Self::Mask
            | Self::ReadOnly
            | Self::Pivot => Stage::Mount,
            Self::Stdio | Self::Null => Stage::Stdio,
            Self::Join | Self::Clone => Stage::Clone,
            Self::Rlimit
            | Self::Keyring
            | Self::Seccomp
            | Self::Capabilities
            | Self::User
            | Self::AppArmor => Stage::Privileges,
            Self::Cwd => Stage::Cwd,
            Self::Exec => Stage::Exec,
        }
    }
}

/// The first system call that failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::runtime) struct Failure {
    pub(super) step: Step,
    /// The position of the volume, path or limit in the plan. It is 0 for a step without a list.
    pub(super) index: u8,
    pub(super) errno: i32,
}

impl Failure {
    /// The length of a report. It is below `PIPE_BUF`, so a report arrives whole or not at all.
    pub(super) const SIZE: usize = 6;

    pub(super) fn to_bytes(self) -> [u8; Self::SIZE] {
        let Self { step, index, errno } = self;
        let errno = errno.to_le_bytes();
        [step as u8, index, errno[0], errno[1], errno[2], errno[3]]
    }

    /// Returns `None` if the first byte is no step.
    pub(super) fn from_bytes(bytes: [u8; Self::SIZE]) -> Option<Self> {
        let [step, index, errno @ ..] = bytes;
        let step = *Step::ALL.get(usize::from(step))?;
        Some(Self {
            step,
            index,
            errno: i32::from_le_bytes(errno),
        })
    }
}

pub(super) type Outcome<T> = Result<T, Failure>;

/// Turns the error of a system call into a [`Failure`], without allocating.
pub(super) trait During<T>: Sized {
    /// Names the step to which the call belongs.
    fn during(self, step: Step) -> Outcome<T> {
        self.during_item(step, 0)
    }

    /// Names the step, and the position in the plan of the item that the call was for.
    fn during_item(self, step: Step, index: usize) -> Outcome<T>;
}

impl<T, E: Into<io::Error>> During<T> for Result<T, E> {
    fn during_item(self, step: Step, index: usize) -> Outcome<T> {
        self.map_err(|error| Failure {
            step,
            index: u8::try_from(index).unwrap_or(u8::MAX),
            errno: error.into().raw_os_error().unwrap_or(libc::EIO),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_round_trip() {
        for step in Step::ALL {
            let failure = Failure {
                step,
                index: 3,
                errno: libc::ENOENT,
            };
            assert_eq!(Failure::from_bytes(failure.to_bytes()), Some(failure));
        }
        assert_eq!(Failure::from_bytes([200, 0, 0, 0, 0, 0]), None);
    }
}
