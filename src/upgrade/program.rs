//! Where the installed program and the staged one are.
//!
//! The staged program is in a directory beside the installed one. There it may be executed, one
//! rename installs it, and its processes have the usual name.

use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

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
        let name = executable.as_os_str().as_bytes();
        let name = name.strip_suffix(DELETED).unwrap_or(name);
        let file = Path::new(std::ffi::OsStr::from_bytes(name));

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

    /// Whether the staging directory is this user's. In a shared directory, anybody can create one.
    pub fn owns_staging_dir(&self) -> bool {
        use std::os::unix::fs::MetadataExt as _;

        let about = self.staging_dir().symlink_metadata();
        about.is_ok_and(|it| it.is_dir() && it.uid() == rustix::process::geteuid().as_raw())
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

/// The file for the children of a process that was started from `first`. A staged program moves
/// when it is installed.
pub fn for_children(first: &Path) -> PathBuf {
    let current = std::env::current_exe().ok().filter(|file| file.exists());
    let installed = Program::of_executable(first).installed;
    match current {
        Some(current) if installed != first => current,
        _ => installed,
    }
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
