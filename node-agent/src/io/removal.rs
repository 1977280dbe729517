//! Deletes trees whose contents a pod or an image controls.
//!
//! An attacker can nest directories deep enough to overflow the stack or exhaust descriptors, and
//! fill one with more entries than fit into memory. So nothing recurses: non-empty subdirectories
//! are moved to the top level until the tree is flat. Symlinks are deleted and never followed.
//! Mount points are neither entered nor removed.

use std::ffi::OsStr;
use std::io;
use std::path::Path;

use rustix::fs::{AtFlags, RenameFlags};
use rustix::io::Errno;

use super::directory::{Directory, component};

/// Removes `path` recursively. Its parent directory must be trusted. Succeeds if there is nothing.
///
/// # Errors
/// The last failure. Everything else has been removed.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let parent = if parent.as_os_str().is_empty() {
        Path::new(".")
    } else {
        parent
    };

    match Directory::open(parent) {
        Ok(parent) => parent.remove(name),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

impl Directory {
    /// Removes the entry `name` recursively. Succeeds if there is nothing.
    ///
    /// # Errors
    /// Those of [`remove_tree`].
    pub fn remove(&self, name: &OsStr) -> io::Result<()> {
        if self.unlink_entry(component(name)?)? != Unlinked::NotEmpty {
            return Ok(());
        }

        let top = self.enter_same_mount(name)?;
        let mut removal = Removal {
            top: &top,
            moved: 0,
            has_progressed: true,
            failure: None,
        };
        while removal.has_progressed {
            removal.pass()?;
        }

        match removal.failure {
            Some(error) => Err(error),
            None => Ok(rustix::fs::unlinkat(self, name, AtFlags::REMOVEDIR)?),
        }
    }

    /// Removes `name` unless it is a directory with entries.
    fn unlink_entry(&self, name: &OsStr) -> io::Result<Unlinked> {
        let removed = match rustix::fs::unlinkat(self, name, AtFlags::empty()) {
            Err(Errno::ISDIR) => rustix::fs::unlinkat(self, name, AtFlags::REMOVEDIR),
            result => result,
        };
        match removed {
            Ok(()) => Ok(Unlinked::Removed),
            Err(Errno::NOENT) => Ok(Unlinked::Absent),
            Err(Errno::NOTEMPTY | Errno::EXIST) => Ok(Unlinked::NotEmpty),
            Err(error) => Err(error.into()),
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Unlinked {
    Removed,
    Absent,
    /// Still there.
    NotEmpty,
}

struct Removal<'a> {
    top: &'a Directory,
    /// Number of directories moved to the top level, used to name the next one.
    moved: u64,
    /// Whether this pass has removed or moved anything. Each removal or move shrinks the tree, so
    /// the loop terminates.
    has_progressed: bool,
    failure: Option<io::Error>,
}

impl Removal<'_> {
    /// Processes the top level once. `getdents` may miss entries that change meanwhile; the next
    /// pass finds them.
    fn pass(&mut self) -> io::Result<()> {
        self.has_progressed = false;
        // Only the last pass's failure counts: an entry that stays fails in every pass.
        self.failure = None;

        let top = self.top;
        top.each_name(|name| {
            let result = self.entry(name);
            self.note(result);
        })
    }

    fn note(&mut self, result: io::Result<bool>) {
        match result {
            Ok(has_progressed) => self.has_progressed |= has_progressed,
            Err(error) => self.failure = Some(error),
        }
    }

    /// Removes an entry of the top level, after moving its non-empty subdirectories up.
    fn entry(&mut self, name: &OsStr) -> io::Result<bool> {
        match self.top.unlink_entry(name)? {
            Unlinked::Removed => return Ok(true),
            Unlinked::Absent => return Ok(false),
            Unlinked::NotEmpty => {}
        }

        let inner = self.top.enter_same_mount(name)?;
        inner.each_name(|name| {
            let result = match inner.unlink_entry(name) {
                Ok(Unlinked::NotEmpty) => self.move_up(&inner, name).map(|()| true),
                result => result.map(|unlinked| unlinked == Unlinked::Removed),
            };
            self.note(result);
        })?;

        Ok(self.top.unlink_entry(name)? == Unlinked::Removed)
    }

    fn move_up(&mut self, from: &Directory, name: &OsStr) -> io::Result<()> {
        loop {
            let new_name = format!(".removed-{}", self.moved);
            self.moved += 1;
            match rustix::fs::renameat_with(from, name, self.top, new_name, RenameFlags::NOREPLACE)
            {
                // The tree's owner may have taken the name.
                Err(Errno::EXIST) => {}
                result => return Ok(result?),
            }
        }
    }
}

#[cfg(test)]
mod tests;
