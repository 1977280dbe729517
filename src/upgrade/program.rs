//! Locates the installed program and the staged program.
//!
//! The staged program is in a directory beside the installed file. There it may be executed, one
//! rename installs it, and its processes have the usual name.

use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};

use super::message::Runs;

const STAGING_DIR: &str = ".kontiki-upgrade";
/// Linux appends this to the name of an executable that was removed or replaced.
const DELETED: &[u8] = b" (deleted)";

#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Program {
    pub installed: PathBuf,
}

impl Program {
    pub fn of_process(pid: u32) -> io::Result<Self> {
        Ok(Self::of_executable(&executable(pid)?))
    }

    fn of_executable(executable: &Path) -> Self {
        let bytes = executable.as_os_str().as_bytes();
        let bytes = bytes.strip_suffix(DELETED).unwrap_or(bytes);
        let file = Path::new(std::ffi::OsStr::from_bytes(bytes));

        let installed = match (file.parent(), file.file_name()) {
            (Some(dir), Some(name)) if dir.ends_with(STAGING_DIR) => dir.with_file_name(name),
            _ => file.to_owned(),
        };
        Self { installed }
    }

    pub fn staging_dir(&self) -> PathBuf {
        self.installed.with_file_name(STAGING_DIR)
    }

    pub fn staged(&self) -> PathBuf {
        let name = self.installed.file_name().unwrap_or_default();
        self.staging_dir().join(name)
    }

    pub fn owns_staging_dir(&self) -> bool {
        is_own_dir(&self.staging_dir())
    }

    /// Marks the staged program as in use, until the returned file is dropped.
    pub fn hold_staged(&self) -> io::Result<File> {
        let dir = File::open(self.staging_dir())?;
        flock(&dir, FlockOperation::LockShared)?;
        Ok(dir)
    }

    /// Whether the guard of any service of this machine uses the staged program.
    pub fn is_staged_held(&self) -> bool {
        File::open(self.staging_dir())
            .is_ok_and(|dir| flock(dir, FlockOperation::NonBlockingLockExclusive).is_err())
    }

    /// Tells the machine's other guards that the staged program has passed its trial, until the
    /// returned file is dropped.
    pub fn mark_passed(&self) -> io::Result<File> {
        let file = File::open(self.staged())?;
        flock(&file, FlockOperation::LockShared)?;
        Ok(file)
    }

    pub fn has_passed(&self) -> bool {
        File::open(self.staged())
            .is_ok_and(|file| flock(file, FlockOperation::NonBlockingLockExclusive).is_err())
    }

    /// Returns which file the process runs, or `None` if it has exited.
    pub fn run_by(&self, pid: u32) -> Option<Runs> {
        Some(match executable(pid).ok()? {
            file if file == self.installed => Runs::Installed,
            file if file == self.staged() => Runs::Staged,
            _ => Runs::Other,
        })
    }
}

/// Whether a directory is this user's. In a shared parent, anybody can create it.
pub(super) fn is_own_dir(dir: &Path) -> bool {
    let user = rustix::process::geteuid().as_raw();
    let metadata = dir.symlink_metadata();
    metadata.is_ok_and(|metadata| metadata.is_dir() && metadata.uid() == user)
}

/// Returns the file from which a process starts its children. `started_from` is the process's own
/// executable at its start, which is no longer there if it was staged and has been installed since.
pub fn for_children(started_from: &Path) -> PathBuf {
    let installed = Program::of_executable(started_from).installed;
    if installed == started_from {
        return installed;
    }

    let current = std::env::current_exe().ok().filter(|file| file.exists());
    current.unwrap_or(installed)
}

fn executable(pid: u32) -> io::Result<PathBuf> {
    std::fs::read_link(format!("/proc/{pid}/exe"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_executable_of_an_upgrade_leads_to_the_installed_program() {
        for executable in [
            "/usr/bin/kontiki",
            "/usr/bin/kontiki (deleted)",
            "/usr/bin/.kontiki-upgrade/kontiki",
            "/usr/bin/.kontiki-upgrade/kontiki (deleted)",
        ] {
            let program = Program::of_executable(Path::new(executable));
            assert_eq!(program.installed, Path::new("/usr/bin/kontiki"));
        }
    }
}
