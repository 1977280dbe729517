//! The on-disk store: persistence, concurrent processes, garbage collection.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use kontiki_node_agent::image::Image;
use kontiki_node_agent::image::import::import;
use kontiki_node_agent::image::reference::Reference;
use kontiki_node_agent::image::store::ImageStore;

use crate::artifacts::{Artifact, Layer, digest, docker_archive, gzip, tar, write_tar};

fn reference(name: &str) -> Reference {
    Reference::parse(name).unwrap()
}

fn add(store: &ImageStore, artifact: &Artifact, name: &str) -> Image {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("image.tar");
    write_tar(&path, &docker_archive(artifact, &[name]));
    import(store, &path, None).unwrap().remove(0)
}

fn entries(path: &Path) -> usize {
    std::fs::read_dir(path).unwrap().count()
}

#[test]
fn images_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let image = add(
        &ImageStore::open(dir.path()).unwrap(),
        &Artifact::one_file("file", b"x"),
        "app:1",
    );
    let reopened = ImageStore::open(dir.path()).unwrap();
    assert_eq!(
        reopened.find(&reference("app:1")).unwrap(),
        Some(image.clone())
    );
    assert_eq!(reopened.list().unwrap(), [image]);
}

#[test]
fn a_process_sees_changes_by_another() {
    let dir = tempfile::tempdir().unwrap();
    let agent = ImageStore::open(dir.path()).unwrap();
    let command = ImageStore::open(dir.path()).unwrap();
    for round in 0..20 {
        let name = format!("app:{round}");
        assert_eq!(agent.find(&reference(&name)).unwrap(), None);
        let image = add(
            &command,
            &Artifact::one_file("file", name.as_bytes()),
            &name,
        );
        assert_eq!(agent.find(&reference(&name)).unwrap(), Some(image));
    }

    assert!(command.remove(&reference("app:0"), &[].into()).unwrap());
    assert_eq!(agent.find(&reference("app:0")).unwrap(), None);
    assert_eq!(agent.list().unwrap().len(), 19);
}

#[test]
fn concurrent_changes_are_not_lost() {
    let dir = tempfile::tempdir().unwrap();
    std::thread::scope(|scope| {
        for process in 0..4 {
            let dir = dir.path();
            scope.spawn(move || {
                let store = ImageStore::open(dir).unwrap();
                for round in 0..5 {
                    add(
                        &store,
                        &Artifact::one_file("file", b"same"),
                        &format!("app{process}:{round}"),
                    );
                }
            });
        }
    });
    let image = ImageStore::open(dir.path())
        .unwrap()
        .list()
        .unwrap()
        .remove(0);

    assert_eq!(image.repo_tags.len(), 20);
    assert_eq!(entries(&dir.path().join("layers")), 1);
}

#[test]
fn removing_the_last_name_deletes_unused_layers() {
    let dir = tempfile::tempdir().unwrap();
    let store = ImageStore::open(dir.path()).unwrap();
    let base = Layer::new(&[("base", b"x")], gzip);
    let with = |name: &str| Artifact::new(&[base.clone(), Layer::new(&[(name, b"y")], gzip)]);
    add(&store, &with("one"), "one:1");
    add(&store, &with("one"), "one:again");
    let two = add(&store, &with("two"), "two:1");

    assert!(store.remove(&reference("one:1"), &[].into()).unwrap());
    assert_eq!(
        (
            store.list().unwrap().len(),
            entries(&dir.path().join("layers"))
        ),
        (2, 3)
    );
    assert!(store.remove(&reference("one:again"), &[].into()).unwrap());
    assert_eq!(store.list().unwrap(), std::slice::from_ref(&two));
    assert_eq!(entries(&dir.path().join("layers")), 2);
    assert!(two.layers.iter().all(|layer| layer.is_dir()));
    assert!(
        !store.remove(&reference("one:1"), &[].into()).unwrap(),
        "already removed"
    );
    assert!(store.remove(&reference("two:1"), &[].into()).unwrap());
    assert_eq!(
        (
            entries(&dir.path().join("layers")),
            entries(&dir.path().join("staging"))
        ),
        (0, 0)
    );
}

#[test]
fn a_name_moves_to_the_newer_image() {
    let dir = tempfile::tempdir().unwrap();
    let store = ImageStore::open(dir.path()).unwrap();
    let old = add(&store, &Artifact::one_file("file", b"old"), "app:1");
    let new = add(&store, &Artifact::one_file("file", b"new"), "app:1");
    assert_eq!(store.find(&reference("app:1")).unwrap().unwrap().id, new.id);
    assert!(
        old.layers[0].is_dir(),
        "running containers still need the old layers"
    );

    // The old image has no name left, so the next removal deletes it.
    store.remove(&reference("absent:1"), &[].into()).unwrap();
    store.remove(&reference("app:1"), &[].into()).unwrap();
    assert!(store.list().unwrap().is_empty());
    assert_eq!(entries(&dir.path().join("layers")), 0);
}

#[test]
fn a_removal_keeps_layers_that_are_being_added() {
    let dir = tempfile::tempdir().unwrap();
    let agent = ImageStore::open(dir.path()).unwrap();
    let command = ImageStore::open(dir.path()).unwrap();
    add(&command, &Artifact::one_file("file", b"x"), "app:1");
    let guard = agent.protect_layers().unwrap();
    let layer = agent.add_layer(&tar(&[("new", b"x")])[..], None).unwrap();
    let staged = agent.unpack(&tar(&[("newer", b"x")])[..]).unwrap();
    assert!(command.remove(&reference("app:1"), &[].into()).unwrap());

    ImageStore::open(dir.path()).unwrap();
    assert!(agent.has_layer(&layer.diff_id));
    let newer = agent.keep(staged, None).unwrap();
    assert!(agent.has_layer(&newer.diff_id));

    drop(guard);
    command.remove(&reference("app:1"), &[].into()).unwrap();
    assert_eq!(
        entries(&dir.path().join("layers")),
        0,
        "no image uses the layers"
    );
}

#[test]
fn opening_removes_leftovers_of_an_interrupted_process() {
    let dir = tempfile::tempdir().unwrap();
    add(
        &ImageStore::open(dir.path()).unwrap(),
        &Artifact::one_file("file", b"x"),
        "app:1",
    );
    let staging = dir.path().join("staging");
    std::fs::create_dir_all(staging.join("half/fs/etc")).unwrap();
    std::fs::write(staging.join("index"), "{").unwrap();
    let store = ImageStore::open(dir.path()).unwrap();
    assert_eq!(entries(&staging), 0);
    assert!(store.find(&reference("app:1")).unwrap().is_some());
}

#[test]
fn an_image_with_missing_layers_is_not_found() {
    let dir = tempfile::tempdir().unwrap();
    let store = ImageStore::open(dir.path()).unwrap();
    let image = add(&store, &Artifact::one_file("file", b"x"), "app:1");
    std::fs::remove_dir_all(image.layers[0].parent().unwrap()).unwrap();
    assert_eq!(store.find(&reference("app:1")).unwrap(), None);
}

/// An overlay mount of an image, unmounted on drop.
struct Mounted(tempfile::TempDir);

impl Mounted {
    fn new(image: &Image) -> Self {
        let target = tempfile::tempdir().unwrap();
        let layers: Vec<&str> = image
            .layers
            .iter()
            .rev()
            .map(|layer| layer.to_str().unwrap())
            .collect();
        let options = std::ffi::CString::new(format!("lowerdir={}", layers.join(":"))).unwrap();
        let flags = rustix::mount::MountFlags::RDONLY;
        rustix::mount::mount(
            "overlay",
            target.path(),
            "overlay",
            flags,
            options.as_c_str(),
        )
        .unwrap();
        Self(target)
    }

    /// All paths below the root, sorted.
    fn paths(&self) -> Vec<String> {
        let (mut found, mut left) = (Vec::new(), vec![self.0.path().to_owned()]);
        while let Some(directory) = left.pop() {
            for entry in std::fs::read_dir(directory).unwrap() {
                let path = entry.unwrap().path();
                found.push(
                    path.strip_prefix(self.0.path())
                        .unwrap()
                        .to_str()
                        .unwrap()
                        .to_owned(),
                );
                if path.is_dir() {
                    left.push(path);
                }
            }
        }
        found.sort();
        found
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        rustix::mount::unmount(self.0.path(), rustix::mount::UnmountFlags::DETACH).unwrap();
    }
}

#[test]
fn stacked_layers_apply_whiteouts() {
    let dir = tempfile::tempdir().unwrap();
    let store = ImageStore::open(dir.path()).unwrap();
    let lower = Layer::new(
        &[
            ("gone", b"x"),
            ("kept", b"x"),
            ("opaque/old", b"x"),
            ("replaced/old", b"x"),
            ("merged/old", b"x"),
        ],
        gzip,
    );
    let upper = Layer::new(
        &[
            (".wh.gone", b""),
            ("opaque/.wh..wh..opq", b""),
            ("opaque/new", b"x"),
            (".wh.replaced", b""),
            ("replaced/new", b"x"),
            ("merged/new", b"x"),
        ],
        gzip,
    );
    let repeated = Layer::new(&[("top", b"x")], gzip);
    let image = add(
        &store,
        &Artifact::new(&[repeated.clone(), lower, upper, repeated]),
        "app:1",
    );
    let expected = [
        "kept",
        "merged",
        "merged/new",
        "merged/old",
        "opaque",
        "opaque/new",
        "replaced",
        "replaced/new",
        "top",
    ];

    assert_eq!(Mounted::new(&image).paths(), expected);
}

/// Directories with their mode, which is also their owner and group.
fn directories(entries: &[(&str, u32)]) -> Layer {
    let mut builder = tar::Builder::new(Vec::new());
    for (name, mode) in entries {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Directory);
        header.set_mode(*mode);
        header.set_uid((*mode).into());
        header.set_gid((*mode).into());
        builder
            .append_pax_extensions([("SCHILY.xattr.user.name", name.as_bytes())])
            .unwrap();
        builder.append_data(&mut header, name, &[][..]).unwrap();
    }
    let blob = builder.into_inner().unwrap();
    Layer {
        diff_id: digest(&blob),
        blob,
    }
}

#[test]
fn implied_directories_are_inherited_from_the_lower_layers_of_each_image() {
    let dir = tempfile::tempdir().unwrap();
    let store = ImageStore::open(dir.path()).unwrap();
    let files = [
        "tmp/x",
        "home/app/x",
        "new/x",
        "opaque/.wh..wh..opq",
        "emptied/sub/x",
        "gone/x",
        "listed/x",
    ];
    let shared = Layer::new(&files.map(|name| (name, &b""[..])), gzip);
    let removals = Layer::new(
        &[
            ("emptied/.wh..wh..opq", b""),
            (".wh.gone", b""),
            ("tmp/y", b""),
        ],
        gzip,
    );
    for mode in [0o1777, 0o700] {
        let base = [
            "tmp",
            "home/app",
            "opaque",
            "opaque/old",
            "emptied/sub",
            "gone",
            "listed",
        ]
        .map(|name| (name, mode));
        let layers = [
            directories(&base),
            shared.clone(),
            removals.clone(),
            directories(&[("listed", 0o711)]),
        ];
        let mounted = Mounted::new(&add(
            &store,
            &Artifact::new(&layers),
            &format!("app:{mode}"),
        ));
        let of = |name: &str| {
            std::fs::metadata(mounted.0.path().join(name))
                .ok()
                .map(|it| (it.mode() & 0o7777, it.uid()))
        };
        assert_eq!(
            ["tmp", "home/app", "opaque"].map(of),
            [Some((mode, mode)); 3]
        );
        assert_eq!(
            ["home", "new", "listed"].map(of),
            [Some((0o755, 0)), Some((0o755, 0)), Some((0o711, 0o711))]
        );
        assert_eq!(["opaque/old", "emptied/sub", "gone"].map(of), [None; 3]);
        assert_eq!(
            rustix::fs::getxattr(mounted.0.path().join("tmp"), "user.name", &mut [0_u8; 8]),
            Ok(3)
        );
        assert!(of("tmp/x").is_some());
    }
}

#[test]
fn new_implied_directories_inherit_the_group_of_a_set_group_id_parent() {
    let dir = tempfile::tempdir().unwrap();
    let store = ImageStore::open(dir.path()).unwrap();
    let layers = [
        directories(&[("lower", 0o2770), ("same/old", 0o700)]),
        directories(&[
            ("lower/a/b/listed", 0o700),
            ("same", 0o2750),
            ("same/a/listed", 0o700),
            ("same/old/a/b", 0),
        ]),
        directories(&[("lower/a/c/listed", 0o700)]),
    ];
    let mounted = Mounted::new(&add(&store, &Artifact::new(&layers), "app:1"));
    let of = |name: &str| {
        std::fs::metadata(mounted.0.path().join(name))
            .map(|it| (it.mode() & 0o7777, it.gid()))
            .unwrap()
    };

    assert_eq!(
        ["lower/a", "lower/a/b", "lower/a/c"].map(of),
        [(0o755, 0o2770), (0o755, 0), (0o755, 0)]
    );
    assert_eq!(
        ["lower/a/b/listed", "same/a"].map(of),
        [(0o700, 0o700), (0o755, 0o2750)]
    );
    assert_eq!(
        ["same/old", "same/old/a"].map(of),
        [(0o700, 0o700), (0o755, 0)]
    );
}
