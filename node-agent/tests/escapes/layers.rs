//! Malicious image layers, which must affect neither the node nor its local users.

use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use kontiki_node_agent::image::store::ImageStore;
use kontiki_node_agent::runtime::{UserError, lookup_user};
use tar::EntryType;

use crate::fixture::{Pod, bind, from_both_pods};

/// An entry of a layer: type, name, link target, mode and contents.
type File<'a> = (EntryType, &'a str, &'a str, u32, &'a [u8]);

fn layer(files: &[File<'_>]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (kind, name, link, mode, data) in files {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(*kind);
        header.set_size(data.len() as u64);
        header.set_mode(*mode);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(1);
        if matches!(kind, EntryType::Block | EntryType::Char) {
            // The first loop device.
            header.set_device_major(7).unwrap();
            header.set_device_minor(0).unwrap();
        }
        let fields = header.as_gnu_mut().unwrap();
        fields.name[..name.len()].copy_from_slice(name.as_bytes());
        fields.linkname[..link.len()].copy_from_slice(link.as_bytes());
        header.set_cksum();
        builder.append(&header, *data).unwrap();
    }
    builder.into_inner().unwrap()
}

fn add(store: &ImageStore, directory: &Path, files: &[File<'_>]) -> PathBuf {
    let added = store.add_layer(layer(files).as_slice(), None).unwrap();
    directory
        .join("layers")
        .join(&added.diff_id["sha256:".len()..])
        .join("fs")
}

#[test]
fn local_users_cannot_access_image_files() {
    let directory = tempfile::Builder::new()
        .prefix("kontiki-images-")
        .tempdir_in("/var/tmp")
        .unwrap();
    let open = |path: &Path| {
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755)).unwrap()
    };
    open(directory.path());

    // With the modes that `kontiki image` of an older release used.
    let images = directory.path().join("images");
    std::fs::create_dir_all(images.join("layers")).unwrap();
    open(&images);
    open(&images.join("layers"));
    let store = ImageStore::open(&images).unwrap();
    let busybox = std::fs::read("/bin/busybox").unwrap();
    let layer = add(
        &store,
        &images,
        &[
            (EntryType::Regular, "id", "", 0o4755, &busybox),
            (EntryType::Block, "disk", "", 0o666, b""),
        ],
    );
    assert_eq!(
        std::fs::metadata(layer.join("id")).unwrap().mode() & 0o7777,
        0o4755,
        "containers need the mode"
    );

    let started = Command::new(layer.join("id"))
        .uid(65534)
        .gid(65534)
        .output();
    assert_eq!(
        started.unwrap_err().kind(),
        std::io::ErrorKind::PermissionDenied
    );

    let device = std::fs::symlink_metadata(layer.join("disk")).unwrap();
    assert!(
        !device.file_type().is_block_device() && device.rdev() == 0,
        "device nodes of an image are not created on the node"
    );

    for part in ["", "layers", "staging"] {
        assert_eq!(
            std::fs::metadata(images.join(part)).unwrap().mode() & 0o777,
            0o700,
            "{part:?}"
        );
    }
}

/// A layer replaces a directory of the layer below with a symlink (compare CVE-2022-23648).
#[test]
fn a_symlink_that_replaces_a_directory_stays_in_the_container() {
    from_both_pods(|mut pods| async move {
        let images = pods.node.directory.join("images");
        let store = ImageStore::open(&images).unwrap();
        let node = pods.node.directory.join("node");
        std::fs::create_dir(&node).unwrap();
        std::fs::write(node.join("passwd"), "evil:x:0:0::/:/bin/sh\n").unwrap();
        let hosts = pods.node.directory.join("hosts");
        std::fs::write(&hosts, "managed").unwrap();
        let lower = add(
            &store,
            &images,
            &[(
                EntryType::Regular,
                "etc/passwd",
                "",
                0o644,
                b"app:x:7:7::/:/bin/sh\n",
            )],
        );
        for target in [
            node.to_str().unwrap().to_owned(),
            format!("../../../../../../..{}", node.display()),
        ] {
            let upper = add(
                &store,
                &images,
                &[(EntryType::Symlink, "etc", &target, 0o777, b"")],
            );
            let mut plan = pods.shell(Pod::Default, "cat /etc/hosts; ls /etc/");
            plan.layers = vec![
                pods.node.directory.join("rootfs"),
                lower.clone(),
                upper.clone(),
            ];
            assert!(
                matches!(
                    lookup_user(&plan.layers, "evil"),
                    Err(UserError::UnknownUser(_))
                ),
                "the node's passwd must not be read"
            );
            plan.mounts = vec![bind(&hosts, "/etc/hosts")];
            let log = plan.log_path.clone();
            if pods
                .node
                .runtime
                .start_container(Pod::Default.uid(), plan)
                .await
                .is_ok()
            {
                pods.node.exit().await;
                assert!(!std::fs::read_to_string(log).unwrap().contains("passwd"));
            }
            assert_eq!(
                std::fs::read_dir(&node).unwrap().count(),
                1,
                "nothing is created on the node"
            );
        }
    });
}
