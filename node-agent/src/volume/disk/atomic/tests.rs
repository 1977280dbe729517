use super::*;
use std::os::unix::fs::{MetadataExt as _, symlink};

fn contents(files: &[(&str, &str)]) -> Contents {
    let file = |text: &str| FileContent {
        bytes: text.as_bytes().to_vec(),
        mode: 0o640,
        owner: None,
    };
    files
        .iter()
        .map(|(path, text)| ((*path).to_owned(), file(text)))
        .collect()
}

fn listing(volume: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(volume).unwrap();
    let mut names: Vec<String> = entries
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

#[test]
fn files_are_symlinks_through_the_data_link() {
    let dir = tempfile::tempdir().unwrap();
    let volume = dir.path().join("v");
    assert!(write(&volume, &contents(&[("a", "1"), ("d/b", "2")]), None).unwrap());
    assert_eq!(std::fs::read_to_string(volume.join("a")).unwrap(), "1");
    assert_eq!(std::fs::read_to_string(volume.join("d/b")).unwrap(), "2");
    assert_eq!(
        std::fs::metadata(volume.join("a")).unwrap().mode() & 0o777,
        0o640
    );
    assert_eq!(listing(&volume), ["..data", "..v1", "a", "d"]);
}

#[test]
fn the_fs_group_can_read_but_not_write() {
    let dir = tempfile::tempdir().unwrap();
    let (volume, group) = (
        dir.path().join("v"),
        std::fs::metadata(dir.path()).unwrap().gid(),
    );
    let token = FileContent {
        bytes: Vec::new(),
        mode: 0o600,
        owner: None,
    };
    write(
        &volume,
        &Contents::from([("a/token".to_owned(), token)]),
        Some(group),
    )
    .unwrap();

    assert_eq!(
        ["", "a", "a/token"]
            .map(|path| std::fs::metadata(volume.join(path)).unwrap().mode() & 0o7777),
        [0o2755, 0o2755, 0o640]
    );
}

#[test]
fn an_update_replaces_the_version_and_removes_old_files() {
    let dir = tempfile::tempdir().unwrap();
    let volume = dir.path().join("v");
    write(
        &volume,
        &contents(&[("a", "1"), ("b", "2"), ("d/x", "4")]),
        None,
    )
    .unwrap();
    assert!(write(&volume, &contents(&[("b", "3"), ("c", "4")]), None).unwrap());
    assert_eq!(listing(&volume), ["..data", "..v2", "b", "c"]);
    assert_eq!(std::fs::read_to_string(volume.join("b")).unwrap(), "3");

    let is_changed = write(&volume, &contents(&[("b", "3"), ("c", "4")]), None).unwrap();
    assert!(!is_changed, "the contents are the same");
    assert_eq!(listing(&volume), ["..data", "..v2", "b", "c"]);
}

#[test]
fn a_volume_may_be_empty() {
    let dir = tempfile::tempdir().unwrap();
    let volume = dir.path().join("v");
    assert!(write(&volume, &contents(&[]), None).unwrap());
    assert_eq!(listing(&volume), ["..data", "..v1"]);
}

/// Checks that updates work, and do not touch a directory of the node, after `sabotage` has changed
/// the volume.
fn refresh_after(sabotage: impl Fn(&Path, &Path)) {
    let dir = tempfile::tempdir().unwrap();
    let (volume, node) = (dir.path().join("v"), dir.path().join("node"));
    std::fs::create_dir(&node).unwrap();
    std::fs::write(node.join("a"), "of the node").unwrap();
    write(&volume, &contents(&[("a", "1"), ("d/b", "2")]), None).unwrap();
    sabotage(&volume, &node);
    // First the same contents, then new ones.
    write(&volume, &contents(&[("a", "1"), ("d/b", "2")]), None).unwrap();
    write(&volume, &contents(&[("a", "3"), ("d/b", "4")]), None).unwrap();
    assert_eq!(
        std::fs::read_to_string(node.join("a")).unwrap(),
        "of the node"
    );
    assert_eq!(listing(&node), ["a"]);
    assert_eq!(std::fs::read_to_string(volume.join("a")).unwrap(), "3");
    assert_eq!(std::fs::read_to_string(volume.join("d/b")).unwrap(), "4");
    assert_eq!(
        listing(&volume).len(),
        4,
        "planted entries are removed: {:?}",
        listing(&volume)
    );
}

fn replace(path: &Path, target: &Path) {
    if path.is_dir() && !path.is_symlink() {
        std::fs::remove_dir_all(path).unwrap();
    } else {
        let _ = std::fs::remove_file(path);
    }
    symlink(target, path).unwrap();
}

#[test]
fn planted_symlinks_are_not_followed() {
    refresh_after(|volume, node| replace(&volume.join("..data"), node));
    refresh_after(|volume, _| replace(&volume.join("..data"), Path::new("../node")));
    refresh_after(|volume, node| replace(&volume.join("..v1"), node));
    refresh_after(|volume, node| replace(&volume.join("..v1/d"), node));
    refresh_after(|volume, node| replace(&volume.join("..v1/a"), &node.join("a")));
    refresh_after(|volume, node| replace(&volume.join("..data_tmp"), node));
    refresh_after(|volume, node| replace(&volume.join("a"), &node.join("a")));
    refresh_after(|volume, node| replace(&volume.join("..v2"), node));
}

#[test]
fn planted_directories_and_fifos_are_removed() {
    use rustix::fs::{CWD, FileType, Mode, mknodat};
    refresh_after(|volume, _| {
        std::fs::remove_file(volume.join("..data")).unwrap();
        std::fs::create_dir_all(volume.join("..data/full")).unwrap();
    });
    refresh_after(|volume, _| {
        std::fs::remove_file(volume.join("a")).unwrap();
        std::fs::create_dir_all(volume.join("a/full")).unwrap();
    });
    refresh_after(|volume, _| std::fs::create_dir_all(volume.join("..v4294967295/full")).unwrap());

    // Opening a FIFO would block.
    refresh_after(|volume, _| {
        std::fs::remove_file(volume.join("..v1/a")).unwrap();
        mknodat(CWD, volume.join("..v1/a"), FileType::Fifo, Mode::RWXU, 0).unwrap();
    });
}

#[test]
fn a_volume_that_is_a_symlink_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("node")).unwrap();
    symlink("node", dir.path().join("v")).unwrap();
    write(&dir.path().join("v"), &contents(&[("a", "1")]), None).unwrap_err();
    assert!(listing(&dir.path().join("node")).is_empty());
}

#[test]
fn mount_points_outlast_updates() {
    let dir = tempfile::tempdir().unwrap();
    let volume = dir.path().join("v");
    let points = MountPoints {
        in_volume: ["file", "tls/keys", "d/inner"].map(PathBuf::from).into(),
        in_version: ["part/inner".into()].into(),
    };
    let write =
        |files: &[(&str, &str)]| write_around(&volume, &contents(files), None, &points).unwrap();
    let first = [("d/a", "1"), ("d/b", "1"), ("part/c", "1")];
    write(&first);
    std::fs::write(volume.join("file"), "").unwrap();
    ["tls/keys", "d/inner", "part/inner"]
        .iter()
        .for_each(|path| std::fs::create_dir_all(volume.join(path)).unwrap());
    assert!(!write(&first), "a mount point is no change");
    assert!(write(&[("d/a", "2"), ("file", "2"), ("tls/ca", "2")]));
    assert_eq!(listing(&volume), ["..data", "..v2", "d", "file", "tls"]);
    assert_eq!(
        [listing(&volume.join("d")), listing(&volume.join("tls"))],
        [["a", "inner"], ["ca", "keys"]]
    );

    let read = |path| std::fs::read_to_string(volume.join(path)).unwrap();
    assert_eq!(["d/a", "tls/ca", "file"].map(read), ["2", "2", ""]);
}
