use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _, lchown, symlink};
use std::time::Duration;

use kontiki_rules::local_volumes::{DELETED_VOLUME_KEPT, Disposal};
use rustix::fs::{CWD, FileType, XattrFlags};

use super::stream::{File, Frame};
use super::*;
use crate::limits::MOVED_DEPTH_MAX;

const NOW: Timestamp = Timestamp::constant(1_800_000_000, 0);

/// Makes a node with a file in each of these volumes.
fn node(names: &[&str]) -> (tempfile::TempDir, LocalVolumes) {
    let data = tempfile::tempdir().unwrap();
    let dir = data.path().join("volumes");
    fs::create_dir(&dir).unwrap();
    for name in names {
        fs::create_dir(dir.join(name)).unwrap();
        fs::write(dir.join(name).join("file"), name).unwrap();
    }
    (data, LocalVolumes { dir })
}

fn names(volumes: &LocalVolumes) -> Vec<OsString> {
    let mut names = Directory::open(&volumes.dir).unwrap().names().unwrap();
    names.retain(|name| name != "disk-id");
    names.sort();
    names
}

/// The volume that was made as `pvc-a` in this directory.
fn reference(dir: &Path) -> Reference {
    Reference {
        volume: "pvc-a".into(),
        claim: Some("shop/data".into()),
        path: dir.join("pvc-a").display().to_string(),
        is_here: true,
        is_managed: true,
        ..Reference::default()
    }
}

fn survey(volumes: &LocalVolumes, references: &[Reference]) -> Survey {
    let listing = volumes.list().unwrap();
    volumes
        .survey(listing, references.to_vec(), &|_| false)
        .unwrap()
}

fn sweep(volumes: &LocalVolumes, references: &[Reference], now: Timestamp) {
    let changes = survey(volumes, references).settle(now);
    volumes.apply(&changes).unwrap();
    volumes.purge().unwrap();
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
fn a_deleted_volume_comes_back_with_its_persistent_volume_and_otherwise_expires() {
    let (_dir, volumes) = node(&["pvc-a", "pvc-b.kept-1800000000", "pvc-b.moved", "pvc-c"]);
    let bound = reference(&volumes.dir);
    let deleted = Reference {
        is_being_deleted: true,
        ..bound.clone()
    };
    volumes.open(&bound, false, &|_| false).unwrap();

    let changes = survey(&volumes, &[deleted]).delete("pvc-a", Disposal::KeepSince(NOW));
    volumes.apply(&changes.unwrap()).unwrap();
    let said = describe(&volumes.dir.join("pvc-a.kept-1800000000")).unwrap();
    assert!(said.ends_with("of the former claim shop/data"), "{said}");

    sweep(&volumes, &[], NOW + DELETED_VOLUME_KEPT / 2);
    sweep(&volumes, &[bound], NOW + DELETED_VOLUME_KEPT);

    assert_eq!(fs::read(volumes.dir.join("pvc-a/file")).unwrap(), b"pvc-a");
    assert_eq!(
        names(&volumes),
        ["pvc-a", "pvc-a.claim", "pvc-a.home", "pvc-b.moved", "pvc-c"]
    );
}

#[test]
fn what_a_crash_has_left_is_deleted_and_never_restored() {
    let (_dir, volumes) = node(&["pvc-a.removing", "pvc-b.arriving", "pvc-c.arriving"]);
    for name in ["pvc-a", "pvc-b"] {
        let refusal = survey(&volumes, &[]).undelete(name).unwrap_err();
        assert_eq!(refusal, Refusal::Missing(name.into()));
    }

    let arriving = VolumeCopy::parse("pvc-c.arriving").unwrap();
    let _writer = volumes.lock(&arriving).unwrap();
    volumes.purge().unwrap();
    assert_eq!(names(&volumes), ["pvc-c.arriving"]);
}

#[test]
fn a_pod_gets_the_copy_in_the_present_data_directory_unless_the_former_is_newer() {
    let modify = |volumes: &LocalVolumes, seconds| {
        let file = fs::File::open(volumes.dir.join("pvc-a/file")).unwrap();
        file.set_modified((NOW + Duration::from_secs(seconds)).into())
            .unwrap();
    };
    let (_old_dir, old) = node(&["pvc-a"]);
    let (_new_dir, new) = node(&["pvc-a"]);
    let (_empty_dir, empty) = node(&[]);
    let volume = reference(&old.dir);
    let open = |own: &LocalVolumes, is_mounted| own.open(&volume, false, &|_| is_mounted);

    modify(&new, 1_000_000_000);
    modify(&old, 1_000_000_001);
    assert!(open(&new, false).unwrap_err().to_string().contains("newer"));

    // A copy that has lost the times of its files proves nothing.
    modify(&old, 999_999_999);
    assert!(open(&new, false).unwrap_err().to_string().contains("newer"));

    modify(&old, 1_000_000_000);
    assert_eq!(open(&empty, false).unwrap(), old.dir.join("pvc-a"));
    assert_eq!(open(&new, true).unwrap(), old.dir.join("pvc-a"));
    assert_eq!(open(&new, false).unwrap(), new.dir.join("pvc-a"));

    // A start with the former data directory does not go on with the stale copy.
    assert_eq!(open(&old, false).unwrap(), new.dir.join("pvc-a"));
    fs::remove_dir_all(&new.dir).unwrap();
    let refusal = open(&old, false).unwrap_err().to_string();
    assert!(refusal.contains("is in conflict"), "{refusal}");
}

#[test]
fn a_volume_that_has_stayed_in_a_former_data_directory_is_found_without_the_api() {
    let (old_dir, old) = node(&["pvc-a"]);
    old.list().unwrap();
    let (new_dir, new) = node(&[]);
    for file in ["volume-disk", "volumes/disk-id"] {
        fs::copy(old_dir.path().join(file), new_dir.path().join(file)).unwrap();
    }

    let former = survey(&new, &[]).former;

    assert_eq!(Path::new(&former["pvc-a"].path), old.dir.join("pvc-a"));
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
    let (_dir, outside) = node(&["secret"]);
    let secret = outside.dir.join("secret");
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
