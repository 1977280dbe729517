//! xtask: root

use std::os::unix::fs::symlink;

use rustix::fs::{CWD, FileType, Mode};
use rustix::mount::{MountFlags, mount};

use super::*;

#[test]
fn symlinks_are_removed_and_not_followed() {
    let dir = tempfile::tempdir().unwrap();
    let (outside, tree) = (dir.path().join("outside"), dir.path().join("tree"));
    std::fs::create_dir_all(outside.join("kept")).unwrap();
    std::fs::create_dir_all(tree.join("a/b")).unwrap();
    for (target, name) in [
        (outside.as_path(), "link"),
        (&outside, "a/link"),
        (&outside, "a/b/link"),
    ] {
        symlink(target, tree.join(name)).unwrap();
    }
    symlink("../../../outside", tree.join("a/b/relative")).unwrap();
    std::fs::hard_link(tree.join("a/b/link"), tree.join("a/hard")).unwrap();
    rustix::fs::mknodat(CWD, tree.join("a/fifo"), FileType::Fifo, Mode::RWXU, 0).unwrap();
    remove_tree(&tree).unwrap();
    assert!(!tree.exists() && outside.join("kept").is_dir());

    // The root of the tree may itself be a symlink.
    symlink(&outside, &tree).unwrap();
    remove_tree(&tree).unwrap();
    assert!(tree.symlink_metadata().is_err() && outside.join("kept").is_dir());

    remove_tree(&tree).unwrap();
    remove_tree(&dir.path().join("absent/tree")).unwrap();
}

/// A recursive removal would overflow the stack and crash the agent.
#[test]
fn deep_trees_do_not_overflow_the_stack() {
    // On a tmpfs, because removing a directory takes milliseconds on disk.
    let dir = tempfile::tempdir_in("/dev/shm").unwrap();
    let tree = dir.path().join("tree");
    std::fs::create_dir(&tree).unwrap();
    let mut deepest = Directory::open(&tree).unwrap();
    for _ in 0..5000 {
        deepest = deepest.make("d", 0o700).unwrap();
    }
    deepest
        .write_new_file(OsStr::new("file"), b"x", 0o600, None, None)
        .unwrap();
    let removing = || remove_tree(&tree).unwrap();
    std::thread::scope(|scope| {
        std::thread::Builder::new()
            .stack_size(128 << 10)
            .spawn_scoped(scope, removing)
            .unwrap()
            .join()
            .unwrap();
    });

    assert!(!tree.exists());
}

#[test]
fn names_used_by_the_removal_itself_may_exist() {
    let dir = tempfile::tempdir().unwrap();
    let tree = dir.path().join("tree");
    for name in [
        "x/y/z",
        ".removed-0/a/b",
        ".removed-1/.removed-0/.removed-2/c",
    ] {
        std::fs::create_dir_all(tree.join(name)).unwrap();
    }
    remove_tree(&tree).unwrap();
    assert!(!tree.exists());
}

#[test]
fn mounts_in_a_tree_are_left_alone() {
    let dir = tempfile::tempdir().unwrap();
    let (tree, disk) = (dir.path().join("tree"), dir.path().join("disk"));
    std::fs::create_dir_all(tree.join("a/b/mounted")).unwrap();
    std::fs::write(tree.join("a/file"), "x").unwrap();
    std::fs::create_dir_all(disk.join("deep/inner")).unwrap();

    // In the mount namespace of a thread, so that a failing test leaves no mount.
    std::thread::scope(|scope| {
        let test = || {
            crate::runtime::unshare_mounts_of_thread().unwrap();
            mount(&disk, tree.join("a/b/mounted"), "", MountFlags::BIND, None).unwrap();
            let error = remove_tree(&tree).unwrap_err();
            assert_eq!(
                error.raw_os_error(),
                Some(rustix::io::Errno::BUSY.raw_os_error()),
                "{error}"
            );
            assert!(!tree.join("a/file").exists(), "everything else is removed");
            assert!(disk.join("deep/inner").is_dir());
        };
        scope.spawn(test).join().unwrap();
    });

    // Without the mount, the tree can be removed.
    remove_tree(&tree).unwrap();
    assert!(!tree.exists() && disk.join("deep/inner").is_dir());
}
