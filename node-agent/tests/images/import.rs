//! Imports from files.

use std::cell::RefCell;
use std::path::PathBuf;

use kontiki_node_agent::image::import::{ImportError, import, import_with_warnings};
use kontiki_node_agent::image::reference::Reference;
use kontiki_node_agent::image::store::ImageStore;
use kontiki_node_agent::image::{Image, Origin};
use serde_json::{Value, json};

use crate::artifacts::{
    Artifact, INDEX, Layer, MANIFEST, arch, descriptor, digest, docker_archive, gzip, index,
    layout, tar, write_directory, write_tar, zstd,
};

struct Fixture {
    store: ImageStore,
    dir: tempfile::TempDir,
}

type Files = Vec<(String, Vec<u8>)>;

fn fixture() -> Fixture {
    let dir = tempfile::tempdir().unwrap();
    Fixture {
        store: ImageStore::open(&dir.path().join("store")).unwrap(),
        dir,
    }
}

impl Fixture {
    fn file(&self, files: &Files) -> PathBuf {
        let path = self.dir.path().join("image.tar");
        write_tar(&path, files);
        path
    }

    fn import(&self, files: &Files, name: Option<&str>) -> Result<Vec<Image>, ImportError> {
        import(&self.store, &self.file(files), name)
    }

    fn find(&self, name: &str) -> Option<Image> {
        self.store.find(&Reference::parse(name).unwrap()).unwrap()
    }

    fn assert_nothing_kept(&self) {
        assert!(self.store.list().unwrap().is_empty());
        for part in ["staging", "layers"] {
            let left = std::fs::read_dir(self.dir.path().join("store").join(part))
                .unwrap()
                .count();
            assert_eq!(left, 0, "{part}");
        }
    }
}

fn annotated(media_type: &str, bytes: &[u8], key: &str, name: &str) -> Value {
    let mut descriptor = descriptor(media_type, bytes);
    descriptor["annotations"] = json!({key: name});
    descriptor
}

const CONTAINERD_NAME: &str = "io.containerd.image.name";
const REF_NAME: &str = "org.opencontainers.image.ref.name";

fn artifact() -> Artifact {
    Artifact::new(&[
        Layer::new(&[("one", b"1")], gzip),
        Layer::new(&[("two", b"2")], zstd),
    ])
}

#[test]
fn an_archive_in_both_formats_keeps_the_digest_of_its_layout() {
    let (artifact, name) = (artifact(), "example.org/app:1");
    let path = |digest: String| format!("blobs/{}", digest.replace(':', "/"));
    let layers = Vec::from_iter(
        artifact
            .layers
            .iter()
            .map(|layer| path(crate::artifacts::digest(&layer.blob))),
    );
    let docker = json!([{"Config": path(artifact.id()), "RepoTags": [name], "Layers": layers}]);

    let mut files = layout(
        &artifact.blobs(),
        &[annotated(
            MANIFEST,
            &artifact.manifest,
            CONTAINERD_NAME,
            name,
        )],
    );
    files.push(("manifest.json".to_owned(), docker.to_string().into_bytes()));
    let fixture = fixture();
    fixture.import(&files, None).unwrap();

    assert!(
        fixture
            .find(&format!("{name}@{}", artifact.digest()))
            .is_some()
    );
}

#[test]
fn a_layout_is_imported_from_a_directory_and_from_a_tar() {
    let artifact = artifact();
    let files = layout(
        &artifact.blobs(),
        &[annotated(
            MANIFEST,
            &artifact.manifest,
            CONTAINERD_NAME,
            "example.org/app:1",
        )],
    );
    for as_directory in [true, false] {
        let fixture = fixture();
        let images = if as_directory {
            let path = fixture.dir.path().join("layout");
            write_directory(&path, &files);
            import(&fixture.store, &path, None).unwrap()
        } else {
            fixture.import(&files, None).unwrap()
        };
        let found = fixture.find("example.org/app:1").unwrap();
        assert_eq!(images, std::slice::from_ref(&found));
        assert_eq!((found.id, found.origin), (artifact.id(), Origin::Imported));
        assert_eq!(
            found.repo_digests,
            [format!("example.org/app@{}", artifact.digest())]
        );
        assert_eq!(std::fs::read(found.layers[0].join("one")).unwrap(), b"1");
        assert_eq!(std::fs::read(found.layers[1].join("two")).unwrap(), b"2");
        assert!(
            fixture
                .find(&format!("example.org/app@{}", artifact.digest()))
                .is_some()
        );
    }
}

#[test]
fn the_callers_name_overrides_the_one_in_the_file() {
    let artifact = artifact();
    let with = |key: &str, name: &str| {
        layout(
            &artifact.blobs(),
            &[annotated(MANIFEST, &artifact.manifest, key, name)],
        )
    };
    let fixture = fixture();
    fixture.import(&with(REF_NAME, "debian:12"), None).unwrap();
    assert!(fixture.find("docker.io/library/debian:12").is_some());

    fixture
        .import(&with(REF_NAME, "ignored:1"), Some("mine"))
        .unwrap();
    assert!(fixture.find("mine").is_some() && fixture.find("ignored:1").is_none());

    // A bare tag is not a name.
    let error = fixture.import(&with(REF_NAME, "latest"), None).unwrap_err();
    assert!(error.to_string().contains("has no name"), "{error}");

    let error = fixture
        .import(
            &with(REF_NAME, "a:1"),
            Some(&format!("a@{}", artifact.digest())),
        )
        .unwrap_err();
    assert!(matches!(error, ImportError::Name { .. }), "{error}");

    let error = fixture
        .import(&with(REF_NAME, "a:1"), Some("Not A Name"))
        .unwrap_err();
    assert!(matches!(error, ImportError::Name { .. }), "{error}");
}

#[test]
fn the_image_for_this_platform_is_imported() {
    let (ours, foreign) = (
        Artifact::one_file("file", b"ours"),
        Artifact::one_file("file", b"foreign"),
    );
    let nested = index(&[("s390x", &foreign), (arch(), &ours)]);

    // Without the foreign blobs, like tools that copy a single platform.
    let mut blobs = ours.blobs();
    blobs.push(nested.clone());
    let with_index = layout(
        &blobs,
        &[annotated(INDEX, &nested, CONTAINERD_NAME, "app:1")],
    );
    let mut side_by_side = [
        descriptor(MANIFEST, &foreign.manifest),
        descriptor(MANIFEST, &ours.manifest),
    ];
    side_by_side[0]["platform"] = json!({"os": "linux", "architecture": "s390x"});
    side_by_side[1]["platform"] = json!({"os": "linux", "architecture": arch()});
    for files in [with_index, layout(&ours.blobs(), &side_by_side)] {
        let fixture = fixture();
        let images = fixture.import(&files, Some("app:1")).unwrap();
        assert_eq!(
            std::fs::read(images[0].layers[0].join("file")).unwrap(),
            b"ours"
        );
        assert_eq!(
            (images.len(), fixture.find("app:1").unwrap().id),
            (1, ours.id())
        );
    }
    let fixture = fixture();
    let error = fixture
        .import(&layout(&[], &side_by_side[..1]), Some("app:1"))
        .unwrap_err();
    assert!(error.to_string().contains("no image for linux/"), "{error}");
}

#[test]
fn several_images_keep_their_own_names() {
    let (one, two) = (
        Artifact::one_file("file", b"1"),
        Artifact::one_file("file", b"2"),
    );
    let mut blobs = one.blobs();
    blobs.extend(two.blobs());
    let root = [
        annotated(
            MANIFEST,
            &one.manifest,
            CONTAINERD_NAME,
            "example.org/one:1",
        ),
        annotated(
            MANIFEST,
            &two.manifest,
            CONTAINERD_NAME,
            "example.org/two:1",
        ),
    ];
    let fixture = fixture();
    let error = fixture
        .import(&layout(&blobs, &root), Some("both:1"))
        .unwrap_err();

    assert!(error.to_string().contains("several images"), "{error}");
    assert_eq!(
        fixture.import(&layout(&blobs, &root), None).unwrap().len(),
        2
    );
    assert_eq!(fixture.find("example.org/one:1").unwrap().id, one.id());
    assert_eq!(fixture.find("example.org/two:1").unwrap().id, two.id());
}

#[test]
fn a_docker_archive_is_imported_under_its_tags() {
    let artifact = artifact();
    let fixture = fixture();
    fixture
        .import(
            &docker_archive(&artifact, &["app:1", "example.org/app:stable"]),
            None,
        )
        .unwrap();
    let found = fixture.find("app:1").unwrap();
    assert_eq!((&found.id, found.layers.len()), (&artifact.id(), 2));
    assert_eq!(
        found.repo_tags,
        ["docker.io/library/app:1", "example.org/app:stable"]
    );
    assert_eq!(std::fs::read(found.layers[1].join("two")).unwrap(), b"2");

    let error = fixture
        .import(&docker_archive(&artifact, &[]), None)
        .unwrap_err();
    assert!(error.to_string().contains("has no name"), "{error}");

    fixture
        .import(&docker_archive(&artifact, &[]), Some("named:1"))
        .unwrap();
    assert_eq!(fixture.find("named:1").unwrap().id, artifact.id());
}

#[test]
fn a_root_filesystem_becomes_an_image_of_one_layer() {
    let fixture = fixture();
    let plain = tar(&[
        ("etc/passwd", b"root:x:0:0::/:/bin/sh\n"),
        ("bin/sh", b"#!"),
    ]);
    let mut ids = Vec::new();
    for bytes in [plain.clone(), gzip(&plain), zstd(&plain)] {
        let path = fixture.dir.path().join("rootfs.tar");
        std::fs::write(&path, bytes).unwrap();
        let images = import(&fixture.store, &path, Some("rootfs:1")).unwrap();
        assert_eq!(images[0].layers.len(), 1);
        assert!(images[0].layers[0].join("etc/passwd").is_file());
        ids.push(images[0].id.clone());
        let error = import(&fixture.store, &path, None).unwrap_err();
        assert!(error.to_string().contains("needs a name"), "{error}");
    }
    ids.dedup();

    assert_eq!(ids.len(), 1, "the same content is the same image");
    assert_eq!(fixture.store.list().unwrap().len(), 1);
}

#[test]
fn corrupt_files_are_rejected_and_leave_nothing_behind() {
    let artifact = artifact();
    let whole = || {
        layout(
            &artifact.blobs(),
            &[annotated(
                MANIFEST,
                &artifact.manifest,
                CONTAINERD_NAME,
                "example.org/app:1",
            )],
        )
    };
    for broken in [
        artifact.digest(),
        artifact.id(),
        digest(&artifact.layers[0].blob),
    ] {
        let mut files = whole();
        let blob = files
            .iter_mut()
            .find(|(name, _)| name.ends_with(&broken[7..]))
            .unwrap();
        let middle = blob.1.len() / 2;
        blob.1[middle] ^= 1;
        let fixture = fixture();
        fixture.import(&files, None).unwrap_err();
        fixture.assert_nothing_kept();
        let mut files = whole();
        files.retain(|(name, _)| !name.ends_with(&broken[7..]));
        fixture.import(&files, None).unwrap_err();
        fixture.assert_nothing_kept();
    }
    let mut files = docker_archive(&artifact, &["app:1"]);
    files[0].1.push(b' ');
    let fixture = fixture();
    let error = fixture.import(&files, None).unwrap_err();
    assert!(error.to_string().contains("corrupt"), "{error}");

    let mut files = docker_archive(&artifact, &["app:1"]);
    files[1].1 = gzip(&tar(&[("one", b"other")]));
    let error = fixture.import(&files, None).unwrap_err();
    assert!(
        error.to_string().contains("layer digest mismatch"),
        "{error}"
    );
    fixture.assert_nothing_kept();
}

#[test]
fn files_that_are_not_images_are_rejected() {
    let fixture = fixture();
    let path = fixture.dir.path().join("file");
    for (bytes, text) in [
        (b"some words".to_vec(), "read entire block"),
        (Vec::new(), "empty"),
        (tar(&[]), "empty"),
        (b"\xfd7zXZ\0".to_vec(), "gzip and zstd"),
        (gzip(&tar(&[("etc/passwd", &[1; 5000])]))[..40].to_vec(), ""),
    ] {
        std::fs::write(&path, &bytes).unwrap();
        let error = import(&fixture.store, &path, Some("a:1")).unwrap_err();
        assert!(
            error.to_string().contains(text) && error.to_string().contains("file"),
            "{text}: {error}"
        );
    }
    import(
        &fixture.store,
        &fixture.dir.path().join("absent"),
        Some("a:1"),
    )
    .unwrap_err();
    let escape = json!([{"Config": "../../etc/passwd", "RepoTags": ["a:1"], "Layers": []}]);
    let files = vec![(
        "manifest.json".to_owned(),
        serde_json::to_vec(&escape).unwrap(),
    )];
    let error = fixture.import(&files, None).unwrap_err();
    assert!(error.to_string().contains("outside the archive"), "{error}");
    fixture.assert_nothing_kept();
}

/// CVE-2023-25153.
#[test]
fn a_document_that_would_fill_memory_is_refused() {
    let fixture = fixture();
    let large = vec![b' '; 5 << 20];
    let artifact = Artifact::one_file("file", b"x");
    let mut docker = docker_archive(&artifact, &["app:1"]);
    docker.last_mut().unwrap().1.extend(&large);
    let mut index = layout(
        &artifact.blobs(),
        &[annotated(
            MANIFEST,
            &artifact.manifest,
            CONTAINERD_NAME,
            "app:1",
        )],
    );
    index[1].1.extend(&large);
    let manifest = [artifact.manifest.clone(), large].concat();
    let blob = layout(
        std::slice::from_ref(&manifest),
        &[annotated(MANIFEST, &manifest, CONTAINERD_NAME, "app:1")],
    );
    for files in [docker, index, blob] {
        let error = fixture.import(&files, None).unwrap_err();
        assert!(
            error.to_string().contains("the document has more than"),
            "{error}"
        );
        fixture.assert_nothing_kept();
    }
}

/// File names are buffered in memory, and this one claims a terabyte.
#[test]
fn an_oversized_file_name_is_rejected() {
    let fixture = fixture();
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(tar::EntryType::GNULongName);
    header.set_size(1 << 40);
    header.set_cksum();
    let path = fixture.dir.path().join("image.tar");
    std::fs::write(
        &path,
        [header.as_bytes().to_vec(), vec![b'a'; 16 << 20]].concat(),
    )
    .unwrap();
    let error = import(&fixture.store, &path, Some("app:1")).unwrap_err();
    assert!(
        error
            .to_string()
            .contains("the header of a file is too large"),
        "{error}"
    );
    fixture.assert_nothing_kept();
}

#[test]
fn an_image_of_another_platform_is_imported_with_a_warning() {
    for (os, architecture, is_foreign) in [
        ("linux", arch(), false),
        ("", "", false),
        ("linux", "s390x", true),
        ("windows", arch(), true),
    ] {
        let fixture = fixture();
        let mut image = Artifact::new(&[]);
        let config = json!({"os": os, "architecture": architecture, "rootfs": {"diff_ids": []}});
        image.config = config.to_string().into_bytes();
        let path = fixture.file(&docker_archive(&image, &["app:1"]));

        let warnings = RefCell::new(String::new());
        let warn = |text: String| warnings.borrow_mut().push_str(&text);
        import_with_warnings(&fixture.store, &path, None, &warn).unwrap();

        assert!(fixture.find("app:1").is_some());
        let expected = format!("app:1 is for {os}/{architecture},");
        assert_eq!(
            warnings.borrow().contains(&expected),
            is_foreign,
            "{warnings:?}"
        );
    }
}
