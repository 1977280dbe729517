use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _, lchown, symlink};

use rustix::fs::{CWD, FileType, XattrFlags};

use super::stream::{File, Frame};
use super::*;
use crate::limits::MOVED_DEPTH_MAX;

const NOW: Timestamp = Timestamp::constant(1_800_000_000, 0);

/// Makes a node with a file in each of these volumes.
fn node(names: &[&str]) -> (tempfile::TempDir, LocalVolumes) {
    let dir = tempfile::tempdir().unwrap();
    for name in names {
        fs::create_dir(dir.path().join(name)).unwrap();
        fs::write(dir.path().join(name).join("file"), name).unwrap();
    }
    let volumes = LocalVolumes {
        dir: dir.path().to_owned(),
    };
    (dir, volumes)
}

fn names(volumes: &LocalVolumes) -> Vec<OsString> {
    let mut names = Directory::open(&volumes.dir).unwrap().names().unwrap();
    names.sort();
    names
}

fn exported(volumes: &LocalVolumes) -> Vec<u8> {
    let mut stream = Vec::new();
    volumes.export("pvc-a", &mut stream).unwrap();
    stream
}

/// Returns why the stream is refused, and checks that nothing of it stays.
#[track_caller]
fn refusal(mut stream: &[u8]) -> String {
    let (_dir, target) = node(&[]);
    let error = target
        .import("pvc-b", None, &mut stream, &|| true)
        .unwrap_err();
    assert!(names(&target).is_empty());
    error.to_string()
}

#[test]
fn a_deleted_volume_comes_back_until_its_time_is_over() {
    let (_dir, volumes) = node(&["pvc-a", "pvc-b", "pvc-b.moved"]);
    for name in ["pvc-a", "pvc-a", "pvc-b", "pvc-unused"] {
        volumes.keep(name, "shop/data", NOW).unwrap();
    }
    let said = describe(&volumes.dir.join("pvc-a.kept-1800000000")).unwrap();
    assert!(said.ends_with("of the former claim shop/data"), "{said}");

    volumes.sweep(NOW + DELETED_VOLUME_KEPT / 2).unwrap();
    volumes.restore("pvc-a").unwrap();
    volumes.restore("pvc-a").unwrap();
    assert_eq!(fs::read(volumes.dir.join("pvc-a/file")).unwrap(), b"pvc-a");

    volumes.sweep(NOW + DELETED_VOLUME_KEPT).unwrap();
    assert_eq!(names(&volumes), ["pvc-a", "pvc-a.claim", "pvc-b.moved"]);
    assert_eq!(
        volumes.restore("pvc-b").unwrap_err().kind(),
        io::ErrorKind::NotFound
    );
}

#[test]
fn a_short_disk_costs_the_oldest_kept_volume_and_none_in_use() {
    let (_dir, volumes) = node(&["pvc-a", "pvc-b.kept-10", "pvc-c.kept-9"]);
    assert!(volumes.discard_oldest().unwrap());
    assert_eq!(names(&volumes), ["pvc-a", "pvc-b.kept-10"]);

    assert!(volumes.discard_oldest().unwrap());
    assert!(!volumes.discard_oldest().unwrap());
    assert_eq!(names(&volumes), ["pvc-a"]);
}

#[test]
fn what_a_crash_has_left_is_deleted_and_never_restored() {
    let (_dir, volumes) = node(&["pvc-a.removing", "pvc-b.arriving", "pvc-c.arriving"]);
    for volume in ["pvc-a", "pvc-b"] {
        let error = volumes.restore(volume).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound, "{volume}");
    }

    let _writer = volumes
        .lock(&Entry::parse("pvc-c.arriving").unwrap())
        .unwrap();
    volumes.sweep(NOW).unwrap();
    assert_eq!(names(&volumes), ["pvc-c.arriving"]);
}

#[test]
fn a_copy_has_the_owners_modes_links_attributes_and_holes_of_its_source() {
    let (_dir, source) = node(&["pvc-a"]);
    let old = source.dir.join("pvc-a");
    let file = old.join("a/b/sparse");
    fs::create_dir_all(old.join("a/b")).unwrap();
    let sparse = fs::File::create(&file).unwrap();
    sparse
        .write_all_at(&vec![7; 600_000], (1 << 30) + 5)
        .unwrap();
    sparse.set_len(1 << 31).unwrap();
    fs::hard_link(&file, old.join("same")).unwrap();
    symlink("/etc/passwd", old.join("outside")).unwrap();
    rustix::fs::mknodat(CWD, old.join("fifo"), FileType::Fifo, Mode::RUSR, 0).unwrap();
    if rustix::process::geteuid().is_root() {
        for path in [&old, &file, &old.join("outside")] {
            lchown(path, Some(1234), Some(5678)).unwrap();
        }
    }
    rustix::fs::lsetxattr(&file, "user.color", b"blue", XattrFlags::empty()).unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o4751)).unwrap();
    fs::set_permissions(&old, fs::Permissions::from_mode(0o3770)).unwrap();

    let (_dir, target) = node(&[]);
    target
        .import("pvc-b", None, &mut &exported(&source)[..], &|| true)
        .unwrap();
    let new = target.dir.join("pvc-b");

    for path in ["", "a", "a/b/sparse", "same", "outside", "fifo", "file"] {
        let facts = |root: &Path| {
            let it = root.join(path).symlink_metadata().unwrap();
            (
                it.mode(),
                it.uid(),
                it.gid(),
                it.nlink(),
                it.modified().unwrap(),
            )
        };
        assert_eq!(facts(&new), facts(&old), "{path}");
    }
    assert_eq!(
        fs::read_link(new.join("outside")).unwrap(),
        Path::new("/etc/passwd")
    );

    let copy = fs::File::open(new.join("same")).unwrap();
    let mut bytes = [0; 4];
    rustix::fs::fgetxattr(&copy, "user.color", &mut bytes).unwrap();
    assert_eq!(&bytes, b"blue");
    copy.read_exact_at(&mut bytes, (1 << 30) + 3).unwrap();
    assert_eq!(bytes, [0, 0, 7, 7]);
    let metadata = copy.metadata().unwrap();
    assert!(
        metadata.len() == 1 << 31 && metadata.blocks() < 4096,
        "{metadata:?}"
    );
}

#[test]
fn an_incomplete_copy_leaves_nothing() {
    let (_dir, source) = node(&["pvc-a"]);
    let stream = exported(&source);

    for len in [0, stream.len() / 2, stream.len() - 1] {
        refusal(&stream[..len]);
    }
}

#[test]
fn a_damaged_copy_leaves_nothing() {
    let (_dir, source) = node(&["pvc-a"]);
    let mut stream = exported(&source);
    let contents = stream.windows(5).position(|bytes| bytes == b"pvc-a");

    stream[contents.unwrap()] = b'x';

    assert_eq!(refusal(&stream), "the copy differs from its source");
}

#[test]
fn an_abandoned_copy_leaves_nothing() {
    let (_dir, source) = node(&["pvc-a"]);
    let (_dir, target) = node(&[]);
    let stream = exported(&source);

    let imported = target.import("pvc-b", None, &mut &stream[..], &|| false);

    let error = imported.unwrap_err();
    assert_eq!(error.to_string(), "nobody waits for the copy");
    assert!(names(&target).is_empty());
}

#[test]
fn a_volume_that_is_nested_too_deeply_leaves_nothing() {
    let (_dir, source) = node(&["pvc-a"]);
    let deepest = "d/".repeat(MOVED_DEPTH_MAX + 1);
    fs::create_dir_all(source.dir.join("pvc-a").join(deepest)).unwrap();

    let why = refusal(&exported(&source));

    assert!(why.contains("nested too deeply"), "{why}");
}

#[test]
fn a_stream_never_reaches_outside_its_volume() {
    let (outside, _) = node(&["secret"]);
    let secret = outside.path().join("secret");
    let entry = |name: &str, kind: FileType, target: &Path| {
        Frame::File(File {
            name: name.into(),
            mode: kind.as_raw_mode() | 0o777,
            owner: rustix::process::geteuid().as_raw(),
            group: rustix::process::getegid().as_raw(),
            target: target.as_os_str().as_encoded_bytes().to_vec(),
            ..File::default()
        })
    };
    let plain = |name: &str, kind| entry(name, kind, Path::new(""));
    let link = |path: &[&str]| Frame::HardLink {
        name: "loot".into(),
        path: path.iter().map(|name| (*name).into()).collect(),
    };
    let facts = || {
        let file = secret.join("file").metadata().unwrap();
        (
            file.len(),
            file.mode(),
            file.nlink(),
            secret.read_dir().unwrap().count(),
        )
    };
    let before = facts();

    for (last, expected) in [
        (plain("../new", FileType::RegularFile), "not a file name"),
        (plain("dir/new", FileType::RegularFile), "not a file name"),
        (plain("dir", FileType::Directory), "exists"),
        (plain("file", FileType::RegularFile), "exists"),
        (link(&["dir", "file"]), "os error"),
        (link(&["..", "file"]), "not a file name"),
    ] {
        let mut stream = Vec::new();
        let to_dir = entry("dir", FileType::Symlink, &secret);
        let to_file = entry("file", FileType::Symlink, &secret.join("file"));
        for frame in [plain("", FileType::Directory), to_dir, to_file, last] {
            frame.write(&mut stream).unwrap();
        }

        let why = refusal(&stream);
        assert!(why.contains(expected), "{why}");
        assert_eq!(facts(), before);
    }
}
