//! Directories that outlive their pods, and the links by which a pod finds its own.

#![allow(clippy::disallowed_methods)]

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use crate::io::directory::{Directory, SHARED_DIRECTORY};

/// Checks that a volume is a directory. A new one in `own`, the agent's directory for them, is
/// created, writable by all users.
pub fn make(path: &Path, own: &Path, is_new: bool) -> io::Result<()> {
    match (path.parent(), path.file_name()) {
        (Some(parent), Some(name)) if is_new && parent == own => {
            Directory::open(parent)?.make(name, 0o777)?;
            // Nobody creates it again after a power loss.
            path.ancestors()
                .take(3)
                .try_for_each(|directory| std::fs::File::open(directory)?.sync_all())
        }
        _ => Directory::open(path).map(drop),
    }
}

/// Lets a group use everything in the volume at `root`. With `if_needed`, only if the root does not
/// belong to it. A failure names one of the files that were left out.
pub fn share(root: &Path, group: u32, if_needed: bool) -> io::Result<()> {
    // The administrator chooses the path, which may be a link. Those below it are the pods'.
    let root = &root.canonicalize()?;
    let (Some(parent), Some(name)) = (root.parent(), root.file_name()) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };

    let metadata = std::fs::metadata(root)?;
    if if_needed
        && metadata.gid() == group
        && metadata.mode() & SHARED_DIRECTORY == SHARED_DIRECTORY
    {
        return Ok(());
    }

    let volume = Directory::open(root)?;
    let mut pending = vec![PathBuf::new()];
    let mut failure = None;
    while let Some(path) = pending.pop() {
        let visit = |directory: Directory| {
            directory.each_name(|name| match directory.share(name, group) {
                Ok(true) => pending.push(path.join(name)),
                Ok(false) => {}
                Err(error) => note(&mut failure, &path.join(name), &error),
            })
        };
        if let Err(error) = volume.enter(&path).and_then(visit) {
            note(&mut failure, &path, &error);
        }
    }

    // Last, so that an interrupted run is repeated.
    Directory::open(parent)?.share(name, group)?;
    failure.map_or(Ok(()), Err)
}

/// Another pod may use the volume and delete files meanwhile.
fn note(failure: &mut Option<io::Error>, path: &Path, error: &io::Error) {
    if error.kind() != io::ErrorKind::NotFound {
        *failure = Some(io::Error::new(error.kind(), format!("{path:?}: {error}")));
    }
}

/// Creates or replaces the link `path`, whose parents are accessible only to the agent.
pub fn link(path: &Path, target: &Path) -> io::Result<()> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(parent)?;
    let parent = Directory::open(parent)?;

    // Replaced by a rename, so that a starting container never misses the link.
    let mut new = name.to_owned();
    new.push(".new");
    parent.remove(&new)?;
    parent.make_link(target, &new)?;
    parent.rename(&new, name)
}

// xtask: root
#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn sharing_a_volume_reaches_every_file_in_it_and_nothing_else() {
        let dir = tempfile::tempdir().unwrap();
        let (root, outside) = (dir.path().join("volume"), dir.path().join("outside"));
        let old = make(&root, dir.path(), false).unwrap_err();
        assert_eq!(old.kind(), io::ErrorKind::NotFound);
        make(&root, dir.path(), true).unwrap();
        let foreign = make(&root.join("absent"), dir.path(), true).unwrap_err();
        assert_eq!(foreign.kind(), io::ErrorKind::NotFound);

        std::fs::create_dir_all(root.join("a/b")).unwrap();
        for path in [&outside, &root.join("a/b/file")] {
            std::fs::write(path, "").unwrap();
            std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600)).unwrap();
        }
        symlink(&outside, root.join("a/link")).unwrap();
        symlink(dir.path(), root.join("a/folder")).unwrap();
        share(&root, 1234, true).unwrap();
        let state = |path: &Path| {
            let metadata = std::fs::symlink_metadata(path).unwrap();
            (metadata.gid() == 1234, metadata.mode() & 0o7777)
        };
        assert_eq!(state(&root), (true, 0o2777));
        assert!(state(&root.join("a/b")).0);
        assert_eq!(state(&root.join("a/b")).1 & 0o2770, 0o2770);
        assert_eq!(state(&root.join("a/b/file")), (true, 0o660));
        assert_eq!(state(&outside), (false, 0o600));

        std::fs::write(root.join("new"), "").unwrap();
        std::fs::set_permissions(root.join("new"), std::fs::Permissions::from_mode(0o600)).unwrap();
        share(&root, 1234, true).unwrap();
        assert_eq!(
            state(&root.join("new")).1,
            0o600,
            "the root shows that nothing is needed"
        );
        share(&root, 1234, false).unwrap();
        assert_eq!(state(&root.join("new")).1, 0o660);

        symlink(&root, dir.path().join("alias")).unwrap();
        share(&dir.path().join("alias"), 99, false).unwrap();
        assert_eq!(std::fs::metadata(&root).unwrap().gid(), 99);
    }

    #[test]
    fn a_link_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("volumes/data");
        for target in ["/a", "/b", "/b"] {
            link(&path, Path::new(target)).unwrap();
            assert_eq!(std::fs::read_link(&path).unwrap(), Path::new(target));
        }
    }
}
