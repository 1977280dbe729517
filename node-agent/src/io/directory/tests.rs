//! xtask: root

use std::io::Read as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};

use super::*;

/// A directory that a pod can write to, next to a secret of the node.
struct Fixture {
    dir: tempfile::TempDir,
    shared: Directory,
}

fn fixture() -> Fixture {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(dir.path().join("shared/inner")).unwrap();
    std::fs::write(dir.path().join("secret"), "secret").unwrap();
    let shared = Directory::open(&dir.path().join("shared")).unwrap();
    Fixture { dir, shared }
}

impl Fixture {
    fn path(&self, name: &str) -> std::path::PathBuf {
        self.dir.path().join("shared").join(name)
    }
}

fn mode(path: &Path) -> u32 {
    std::fs::symlink_metadata(path).unwrap().mode() & 0o7777
}

#[track_caller]
fn assert_fails<T>(result: io::Result<T>, expected: Errno) {
    assert_eq!(
        result.err().map(|error| error.kind()),
        Some(expected.kind())
    );
}

#[test]
fn paths_outside_cannot_be_reached() {
    let fixture = fixture();
    symlink("../secret", fixture.path("relative")).unwrap();
    symlink(fixture.dir.path().join("secret"), fixture.path("absolute")).unwrap();
    symlink(fixture.dir.path(), fixture.path("directory")).unwrap();
    symlink("inner", fixture.path("own")).unwrap();

    let shared = &fixture.shared;
    let root = fixture.dir.path().to_str().unwrap();
    for path in ["..", "../secret", "inner/../../secret", root] {
        assert_fails(shared.open_file(path), Errno::XDEV);
        assert_fails(shared.enter(path), Errno::XDEV);
        assert_fails(shared.make(path, 0o755), Errno::INVAL);
    }
    for path in [
        "relative",
        "absolute",
        "directory",
        "directory/secret",
        "own",
        "own/x",
    ] {
        assert_fails(shared.open_file(path), Errno::LOOP);
        assert_fails(shared.enter(path), Errno::LOOP);
        assert_fails(shared.make(path, 0o755), Errno::LOOP);
    }

    let create = |name| shared.write_new_file(name, b"x", 0o644, None, None);
    for name in ["relative", "absolute"].map(OsStr::new) {
        assert_fails(shared.write_file(name, b"x", 0o644), Errno::LOOP);
        assert_fails(create(name), Errno::EXIST);
    }
    for name in ["../secret", "", ".", "..", "directory/secret"].map(OsStr::new) {
        assert_fails(create(name), Errno::INVAL);
        assert_fails(shared.rename(OsStr::new("inner"), name), Errno::INVAL);
        assert_fails(shared.remove(name), Errno::INVAL);
    }

    assert_eq!(
        std::fs::read_to_string(fixture.dir.path().join("secret")).unwrap(),
        "secret"
    );
    assert_eq!(std::fs::read_dir(fixture.dir.path()).unwrap().count(), 2);
}

#[test]
fn only_regular_files_are_opened() {
    let fixture = fixture();
    let make = |name: &str, kind, device| {
        rustix::fs::mknodat(
            CWD,
            fixture.path(name),
            kind,
            Mode::from_raw_mode(0o666),
            device,
        )
        .unwrap();
    };
    make("fifo", FileType::Fifo, 0);
    make("null", FileType::CharacterDevice, rustix::fs::makedev(1, 3));
    drop(std::os::unix::net::UnixListener::bind(fixture.path("socket")).unwrap());
    for name in ["fifo", "null", "socket", "inner"] {
        // Opening a FIFO without a writer would block.
        assert_eq!(
            fixture.shared.open_file(name).unwrap_err().kind(),
            io::ErrorKind::InvalidInput,
            "{name}"
        );
        let written = fixture.shared.write_file(OsStr::new(name), b"x", 0o644);
        assert_eq!(
            written.unwrap_err().kind(),
            io::ErrorKind::InvalidInput,
            "{name}"
        );
    }
}

#[test]
fn a_file_is_rewritten_in_place() {
    let fixture = fixture();
    let name = OsStr::new("file");
    fixture
        .shared
        .write_file(name, b"first and longer", 0o640)
        .unwrap();
    let inode = std::fs::metadata(fixture.path("file")).unwrap().ino();
    fixture.shared.write_file(name, b"second", 0o640).unwrap();
    let mut text = String::new();
    fixture
        .shared
        .open_file("file")
        .unwrap()
        .read_to_string(&mut text)
        .unwrap();

    assert_eq!(
        (
            text.as_str(),
            std::fs::metadata(fixture.path("file")).unwrap().ino()
        ),
        ("second", inode)
    );
    assert_eq!(mode(&fixture.path("file")), 0o640);
}

#[test]
fn a_private_directory_has_mode_0700_whatever_it_was() {
    let dir = tempfile::tempdir().unwrap();
    let (new, old) = (dir.path().join("a/new"), dir.path().join("old"));
    std::fs::create_dir(&old).unwrap();
    std::fs::set_permissions(&old, std::fs::Permissions::from_mode(0o777)).unwrap();
    for path in [&new, &old, &old] {
        make_private(path).unwrap();
        assert_eq!(mode(path), 0o700, "{}", path.display());
    }
}

#[test]
fn foreign_and_shared_directories_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let (foreign, shared) = (dir.path().join("foreign"), dir.path().join("shared"));
    std::fs::create_dir(&foreign).unwrap();
    std::os::unix::fs::chown(&foreign, Some(65534), None).unwrap();
    std::fs::create_dir(&shared).unwrap();
    std::fs::set_permissions(&shared, std::fs::Permissions::from_mode(0o1777)).unwrap();

    assert!(
        make_private(&foreign)
            .unwrap_err()
            .to_string()
            .contains("belongs to user 65534")
    );
    assert!(
        make_private(&shared)
            .unwrap_err()
            .to_string()
            .contains("shared by all users")
    );
    assert_eq!(mode(&shared), 0o1777, "the mode of /tmp must not change");
}

/// Each start of a container writes the `resolv.conf` that the others are reading.
#[test]
fn a_file_that_is_written_again_is_never_empty() {
    let fixture = fixture();
    let write = |text: &[u8]| {
        fixture
            .shared
            .write_file(OsStr::new("file"), text, 0o644)
            .unwrap()
    };
    write(b"a longer text");
    write(b"text");

    std::thread::scope(|scope| {
        let writer = scope.spawn(|| (0..5000).for_each(|_| write(b"text")));
        while !writer.is_finished() {
            assert_eq!(std::fs::read(fixture.path("file")).unwrap(), b"text");
        }
    });
}
