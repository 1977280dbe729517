use super::metadata::opaque_xattr;
use super::*;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};

fn archive(build: impl Fn(&mut tar::Builder<Vec<u8>>)) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    build(&mut builder);
    builder.into_inner().unwrap()
}

fn header(kind: EntryType, size: u64, mode: u32) -> tar::Header {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(kind);
    header.set_size(size);
    header.set_mode(mode);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(1_000_000);
    header
}

/// Appends an entry without the `tar` crate's path checks, which an attacker would not use either.
fn raw(builder: &mut tar::Builder<Vec<u8>>, kind: EntryType, name: &str, link: &str, data: &[u8]) {
    let mut header = header(kind, data.len() as u64, 0o644);
    header.as_gnu_mut().unwrap().name[..name.len()].copy_from_slice(name.as_bytes());
    header.as_gnu_mut().unwrap().linkname[..link.len()].copy_from_slice(link.as_bytes());
    header.set_cksum();
    builder.append(&header, data).unwrap();
}

fn unpacked(bytes: &[u8]) -> (tempfile::TempDir, io::Result<Unpacked>) {
    let dir = tempfile::tempdir().unwrap();
    let target = dir.path().join("layer");
    std::fs::create_dir(&target).unwrap();
    let result = unpack(bytes, &target);
    (dir, result)
}

fn accepted(bytes: &[u8]) -> tempfile::TempDir {
    let (dir, result) = unpacked(bytes);
    result.unwrap();
    dir
}

#[test]
fn files_keep_mode_owner_and_time() {
    let bytes = archive(|b| {
        let mut directory = header(EntryType::Directory, 0, 0o750);
        b.append_data(&mut directory, "etc/", &[][..]).unwrap();
        let mut file = header(EntryType::Regular, 3, 0o4711);
        file.set_uid(12);
        b.append_data(&mut file, "etc/motd", &b"hi\n"[..]).unwrap();
    });
    let dir = accepted(&bytes);
    let meta = std::fs::metadata(dir.path().join("layer/etc/motd")).unwrap();
    assert_eq!(
        (meta.permissions().mode() & 0o7777, meta.uid(), meta.mtime()),
        (0o4711, 12, 1_000_000)
    );

    let meta = std::fs::metadata(dir.path().join("layer/etc")).unwrap();
    assert_eq!(
        (meta.permissions().mode() & 0o7777, meta.mtime()),
        (0o750, 1_000_000)
    );
}

#[test]
fn no_entry_leaves_the_layer() {
    let outside = tempfile::tempdir().unwrap();
    let out = outside.path().to_str().unwrap();
    let bytes = archive(|b| {
        raw(b, EntryType::Regular, "../../dotdot", "", b"x");
        raw(b, EntryType::Regular, "/absolute", "", b"x");
        raw(b, EntryType::Symlink, "trap", out, b"");
        raw(b, EntryType::Regular, "trap/planted", "", b"x");
    });
    let dir = accepted(&bytes);

    assert_eq!(
        std::fs::read_dir(outside.path()).unwrap().count(),
        0,
        "files outside the layer"
    );
    assert!(dir.path().join("layer/dotdot").is_file());
    assert!(dir.path().join("layer/absolute").is_file());
    assert!(!dir.path().join("dotdot").exists());
}

#[test]
fn a_hard_link_cannot_leave_the_layer() {
    let bytes = archive(|b| raw(b, EntryType::Link, "shadow", "/etc/passwd", b""));
    let (dir, result) = unpacked(&bytes);
    assert_eq!(result.unwrap_err().kind(), io::ErrorKind::NotFound);
    assert!(!dir.path().join("layer/shadow").exists());
}

#[test]
fn whiteouts_become_overlay_objects() {
    let bytes = archive(|b| {
        raw(b, EntryType::Regular, "dir/.wh.gone", "", b"");
        raw(b, EntryType::Regular, "opaque/.wh..wh..opq", "", b"");
    });
    let dir = accepted(&bytes);
    let meta = std::fs::symlink_metadata(dir.path().join("layer/dir/gone")).unwrap();
    assert!(meta.file_type().is_char_device() && meta.rdev() == 0);
    assert!(is_opaque(&dir.path().join("layer/opaque")));
}

#[test]
fn compression_is_detected() {
    let plain = archive(|b| raw(b, EntryType::Regular, "file", "", b"data"));
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    io::Write::write_all(&mut gzip, &plain).unwrap();
    let zstd = zstd::encode_all(&plain[..], 1).unwrap();
    let expected = super::super::digest::of(&plain);
    for bytes in [&plain, &gzip.finish().unwrap(), &zstd] {
        let (dir, result) = unpacked(bytes);
        assert_eq!(result.unwrap().diff_id, expected);
        assert_eq!(
            std::fs::read(dir.path().join("layer/file")).unwrap(),
            b"data"
        );
    }
}

#[test]
fn a_truncated_archive_is_an_error() {
    let bytes = archive(|b| raw(b, EntryType::Regular, "file", "", &[7; 4096]));
    let (_dir, result) = unpacked(&bytes[..2048]);
    assert_eq!(result.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
}

#[test]
fn missing_directories_behind_a_link_are_created_inside_the_layer() {
    let bytes = archive(|b| {
        raw(b, EntryType::Symlink, "var/run", "/run/deep", b"");
        raw(b, EntryType::Regular, "var/run/file", "", b"x");
        raw(b, EntryType::Symlink, "up", "../../../new", b"");
        raw(b, EntryType::Regular, "up/file", "", b"x");
    });
    let dir = accepted(&bytes);
    assert!(dir.path().join("layer/run/deep/file").is_file());
    assert!(dir.path().join("layer/new/file").is_file());
}

#[test]
fn circular_links_are_an_error() {
    let bytes = archive(|b| {
        raw(b, EntryType::Symlink, "a", "b", b"");
        raw(b, EntryType::Symlink, "b", "a", b"");
        raw(b, EntryType::Regular, "a/file", "", b"x");
    });
    unpacked(&bytes).1.unwrap_err();
}

#[test]
fn hard_links_share_an_inode_even_after_a_link_to_itself() {
    let bytes = archive(|b| {
        raw(b, EntryType::Regular, "file", "", b"data");
        raw(b, EntryType::Link, "sub/other", "/file", b"");
        raw(b, EntryType::Link, "file", "file", b"");
    });
    let dir = accepted(&bytes);
    let inode = |name: &str| {
        std::fs::metadata(dir.path().join("layer").join(name))
            .unwrap()
            .ino()
    };
    assert_eq!(inode("file"), inode("sub/other"));
}

#[test]
fn the_last_header_of_a_file_counts_and_that_of_the_root_does_not() {
    let bytes = archive(|b| {
        b.append_data(&mut header(EntryType::Directory, 0, 0o700), "./", &[][..])
            .unwrap();
        raw(b, EntryType::Regular, "file", "", b"data");
        b.append_link(&mut header(EntryType::Link, 0, 0o750), "other", "file")
            .unwrap();
    });
    let dir = accepted(&bytes);
    let mode = |path: &str| std::fs::metadata(dir.path().join(path)).unwrap().mode() & 0o7777;
    assert_eq!(["layer", "layer/file"].map(mode), [0o755, 0o750]);
}

/// NUL-terminated names.
fn xattrs(path: &Path) -> Vec<u8> {
    let mut names = [0; 256];
    let read = rustix::fs::listxattr(path, &mut names).unwrap();
    names[..read].to_vec()
}

fn is_opaque(path: &Path) -> bool {
    let mut value = [0; 4];
    rustix::fs::getxattr(path, opaque_xattr(), &mut value).is_ok_and(|read| value[..read] == *b"y")
}

#[test]
fn a_whiteout_keeps_entries_of_its_own_layer() {
    let after = archive(|b| {
        raw(b, EntryType::Regular, "file", "", b"new");
        raw(b, EntryType::Regular, "dir/file", "", b"new");
        raw(b, EntryType::Regular, ".wh.file", "", b"");
        raw(b, EntryType::Regular, ".wh.dir", "", b"");
    });
    let before = archive(|b| {
        raw(b, EntryType::Regular, ".wh.file", "", b"");
        raw(b, EntryType::Regular, ".wh.dir", "", b"");
        raw(b, EntryType::Regular, "file", "", b"new");
        raw(b, EntryType::Regular, "dir/file", "", b"new");
    });
    let with_entry = archive(|b| {
        raw(b, EntryType::Regular, "file", "", b"new");
        raw(b, EntryType::Regular, ".wh.dir", "", b"");
        raw(b, EntryType::Directory, "dir/", "", b"");
        raw(b, EntryType::Regular, "dir/file", "", b"new");
    });
    for bytes in [after, before, with_entry] {
        let dir = accepted(&bytes);
        let layer = dir.path().join("layer");
        assert_eq!(std::fs::read(layer.join("file")).unwrap(), b"new");
        assert_eq!(std::fs::read(layer.join("dir/file")).unwrap(), b"new");
        assert!(
            is_opaque(&layer.join("dir")),
            "the directory must hide the lower layers' one"
        );
    }
}

#[test]
fn aufs_metadata_is_skipped() {
    let bytes = archive(|b| {
        raw(b, EntryType::Directory, ".wh..wh.plnk/", "", b"");
        raw(b, EntryType::Regular, ".wh..wh.plnk/12.34", "", b"x");
        raw(b, EntryType::Regular, ".wh..wh.aufs", "", b"x");
    });
    let dir = accepted(&bytes);
    assert_eq!(
        std::fs::read_dir(dir.path().join("layer")).unwrap().count(),
        0
    );
}

#[test]
fn an_oversized_header_is_rejected() {
    let mut long_name = header(EntryType::GNULongName, 1 << 40, 0o644);
    long_name.set_cksum();
    let endless = io::Read::chain(&long_name.as_bytes()[..], io::repeat(b'a'));
    let dir = tempfile::tempdir().unwrap();
    let error = unpack(endless, dir.path()).unwrap_err();
    assert!(error.to_string().contains("too large"), "{error}");
}

#[test]
fn user_attributes_are_kept_but_overlayfs_ones_are_not() {
    let bytes = archive(|b| {
        let pax = [
            ("SCHILY.xattr.user.note", &b"kept"[..]),
            ("SCHILY.xattr.trusted.overlay.redirect", &b"/etc"[..]),
            ("SCHILY.xattr.user.overlay.opaque", &b"y"[..]),
        ];
        b.append_pax_extensions(pax).unwrap();
        raw(b, EntryType::Regular, "file", "", b"x");
        b.append_pax_extensions([("SCHILY.xattr.user.note", &b"impossible"[..])])
            .unwrap();
        raw(b, EntryType::Symlink, "link", "file", b"");
    });
    let dir = accepted(&bytes);
    assert_eq!(xattrs(&dir.path().join("layer/file")), b"user.note\0");
}

#[test]
fn errors_name_unsupported_formats() {
    let (_dir, result) = unpacked(b"\xfd7zXZ\0 and so on");
    assert!(
        result
            .unwrap_err()
            .to_string()
            .contains("only gzip and zstd are supported")
    );

    let sparse = archive(|b| {
        b.append_pax_extensions([("GNU.sparse.major", &b"1"[..])])
            .unwrap();
        raw(b, EntryType::Regular, "file", "", b"1\n0\n1\n");
    });
    let (_dir, result) = unpacked(&sparse);
    assert!(result.unwrap_err().to_string().contains("sparse"));
}

/// Unpacks an archive that targets a directory of the node, whose path `build` receives, and checks
/// that nothing changed there.
fn attack(build: impl Fn(&mut tar::Builder<Vec<u8>>, &str)) -> io::Result<Unpacked> {
    let node = tempfile::tempdir().unwrap();
    let file = node.path().join("file");
    std::fs::write(&file, "of the node").unwrap();
    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o600)).unwrap();
    let bytes = archive(|b| build(b, node.path().to_str().unwrap()));
    let (dir, result) = unpacked(&bytes);
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "of the node");
    let meta = std::fs::metadata(&file).unwrap();
    assert_eq!(
        (meta.mode() & 0o7777, meta.uid(), meta.nlink()),
        (0o600, 0, 1)
    );
    assert_eq!(std::fs::read_dir(node.path()).unwrap().count(), 1);
    assert_eq!(
        std::fs::read_dir(dir.path()).unwrap().count(),
        1,
        "files beside the layer"
    );
    result
}

/// CVE-2021-32760 (modes set through links), CVE-2025-47290 (links between layers) and similar
/// attacks.
#[test]
fn links_in_a_layer_change_nothing_on_the_node() {
    use EntryType::{Directory, Link, Regular, Symlink};
    attack(|b, node| {
        raw(b, Symlink, "link", &format!("{node}/file"), b"");
        raw(b, Link, "hard", "link", b"");
        raw(b, Regular, "hard", "", b"changed");
        raw(b, Regular, "link", "", b"changed");
    })
    .unwrap();
    attack(|b, node| {
        raw(b, Symlink, "dir", node, b"");
        raw(b, Directory, "dir", "", b"");
        raw(b, Regular, "dir/file", "", b"changed");
    })
    .unwrap();
    attack(|b, node| {
        raw(b, Symlink, "dir", node, b"");
        raw(b, Regular, "dir/.wh.file", "", b"");
        raw(b, Regular, "dir/.wh..wh..opq", "", b"");
    })
    .unwrap();
    attack(|b, node| {
        raw(b, Symlink, "a", "b", b"");
        raw(b, Symlink, "b", node, b"");
        raw(b, Directory, "a/new", "", b"");
        raw(b, Symlink, "/../../b/link", "/", b"");
    })
    .unwrap();

    // A hard link to a file outside, through a symbolic link.
    attack(|b, node| {
        raw(b, Symlink, "dir", node, b"");
        raw(b, Link, "stolen", "dir/file", b"");
    })
    .unwrap_err();
    attack(|b, node| {
        raw(
            b,
            Link,
            "stolen",
            &format!("../../../../..{node}/file"),
            b"",
        )
    })
    .unwrap_err();

    // The magic links of /proc lead to open directories of this process.
    attack(|b, _| {
        raw(b, Symlink, "dir", "/proc/self/cwd", b"");
        raw(b, Regular, "dir/file", "", b"x");
    })
    .unwrap();
}

proptest::proptest! {
    #![proptest_config(proptest::prelude::ProptestConfig { cases: 200, failure_persistence: None, ..Default::default() })]

    /// Entries that are harmless alone may be an attack together.
    #[test]
    fn no_sequence_of_entries_leads_out(entries in proptest::collection::vec((0..7_usize, 0..12_usize, 0..8_usize), 1..12)) {
        use EntryType::{Char, Directory, Fifo, Link, Regular, Symlink};
        let kinds = [Regular, Directory, Symlink, Symlink, Link, Fifo, Char];
        let names = ["a", "a/b", "a/b/file", "b", "b/file", "../file", "a/../../b", "/b/file", ".wh.a", "b/.wh.file", "b/.wh..wh..opq", "."];
        // Unpacking may fail.
        let _ = attack(|b, node| {
            let file = format!("{node}/file");
            let up = format!("../../../../../..{node}");
            let links = [node, &file, &up, "a", "b", "..", "/", "/proc/self/cwd"];
            for (kind, name, link) in &entries {
                let link = if matches!(kinds[*kind], Symlink | Link) { links[*link] } else { "" };
                let data: &[u8] = if kinds[*kind] == Regular { b"changed" } else { b"" };
                raw(b, kinds[*kind], names[*name], link, data);
            }
        });
    }
}

#[test]
fn a_whiteout_only_hides_names_in_its_directory() {
    for name in [".wh.", ".wh..", ".wh...", "dir/.wh.."] {
        let error = attack(|b, _| raw(b, EntryType::Regular, name, "", b"")).unwrap_err();
        assert!(error.to_string().contains("whiteout"), "{name}: {error}");
    }
}

#[test]
fn the_last_entry_of_a_name_wins() {
    use EntryType::{Directory, Fifo, Regular, Symlink};
    attack(|b, node| {
        for (kind, link) in [
            (Symlink, node),
            (Regular, ""),
            (Directory, ""),
            (Fifo, ""),
            (Symlink, node),
            (Directory, ""),
        ] {
            raw(b, kind, "name", link, b"");
            raw(b, Regular, "name/file", "", b"changed");
        }
    })
    .unwrap_err();
    let kinds = [
        (Symlink, "/"),
        (Regular, ""),
        (Directory, ""),
        (Fifo, ""),
        (Symlink, "/"),
        (Directory, ""),
        (Regular, ""),
    ];
    let bytes = archive(|b| {
        kinds
            .iter()
            .for_each(|(kind, link)| raw(b, *kind, "name", link, b""))
    });
    let dir = accepted(&bytes);

    assert!(
        std::fs::symlink_metadata(dir.path().join("layer/name"))
            .unwrap()
            .is_file()
    );
}

#[test]
fn devices_are_skipped_but_hide_lower_layers() {
    let bytes = archive(|b| {
        for (kind, name) in [(EntryType::Block, "disk"), (EntryType::Char, "dev/mem")] {
            let mut header = header(kind, 0, 0o666);
            header.set_device_major(1).unwrap();
            header.set_device_minor(1).unwrap();
            b.append_data(&mut header, name, &[][..]).unwrap();
        }
    });
    let dir = accepted(&bytes);
    for name in ["disk", "dev/mem"] {
        let meta = std::fs::symlink_metadata(dir.path().join("layer").join(name)).unwrap();
        assert!(
            meta.file_type().is_char_device() && meta.rdev() == 0,
            "{name} is no whiteout"
        );
    }
}

#[test]
fn attributes_that_control_the_node_are_skipped() {
    let bytes = archive(|b| {
        let capability = [1, 0, 0, 2, 0, 4, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        let pax = [
            ("SCHILY.xattr.security.capability", &capability[..]),
            (
                "SCHILY.xattr.security.selinux",
                b"system_u:object_r:container_runtime_exec_t:s0",
            ),
            ("SCHILY.xattr.security.ima", b"x"),
            ("SCHILY.xattr.trusted.overlay.opaque", b"y"),
            ("SCHILY.xattr.trusted.other", b"y"),
        ];
        b.append_pax_extensions(pax).unwrap();
        raw(b, EntryType::Regular, "ping", "", b"x");
    });
    let dir = accepted(&bytes);
    assert_eq!(
        xattrs(&dir.path().join("layer/ping")),
        b"security.capability\0"
    );
}

#[test]
fn invalid_names_and_owners_are_errors() {
    let long = "n".repeat(300);
    let result = attack(|b, _| {
        b.append_data(&mut header(EntryType::Regular, 0, 0o644), &long, &[][..])
            .unwrap()
    });
    assert!(result.unwrap_err().to_string().contains("too long"));

    let deep = "d/".repeat(4000);
    attack(|b, _| {
        b.append_data(&mut header(EntryType::Regular, 0, 0o644), &deep, &[][..])
            .unwrap()
    })
    .unwrap_err();

    // To `chown`, this id means "unchanged", and the owner is root.
    let result = attack(|b, _| {
        let mut header = header(EntryType::Regular, 0, 0o4755);
        header.set_uid(u32::MAX.into());
        b.append_data(&mut header, "file", &[][..]).unwrap();
    });
    assert!(
        result
            .unwrap_err()
            .to_string()
            .contains("4294967295 is not a user")
    );
}

/// This runs on a stack as small as that of a worker thread.
#[test]
fn deeply_nested_paths_do_not_overflow_the_stack() {
    let deep = "d/".repeat(2000);
    let bytes = archive(|b| {
        for level in 0..6 {
            let name = format!("{}link", "l/".repeat(level));
            b.append_link(
                &mut header(EntryType::Symlink, 0, 0o777),
                name,
                &deep[..deep.len() - 1],
            )
            .unwrap();
        }
        b.append_data(
            &mut header(EntryType::Regular, 0, 0o644),
            format!("{}link/file", &deep[..3000]),
            &[][..],
        )
        .unwrap();
        b.append_data(
            &mut header(EntryType::Regular, 0, 0o644),
            "link/file",
            &[][..],
        )
        .unwrap();
    });
    let unpacking = move || {
        // In memory, because a disk takes milliseconds to remove a directory.
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let result = unpack(&bytes[..], dir.path());
        // Before the assertion, because `TempDir` cannot remove such a deep tree.
        remove_tree(dir.path()).unwrap();
        result.unwrap();
    };
    std::thread::Builder::new()
        .stack_size(512 << 10)
        .spawn(unpacking)
        .unwrap()
        .join()
        .unwrap();
}

fn gzip(parts: impl IntoIterator<Item = Vec<u8>>) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    parts
        .into_iter()
        .for_each(|part| io::Write::write_all(&mut encoder, &part).unwrap());
    encoder.finish().unwrap()
}

fn unpacked_within(bytes: &[u8], budget: Budget) -> io::Result<Unpacked> {
    let dir = tempfile::tempdir().unwrap();
    unpack_within(bytes, dir.path(), budget)
}

#[test]
fn decompression_bombs_are_rejected() {
    let mib = 1 << 20;
    let budget = Budget {
        free_bytes: 10 * mib,
        ratio: 100,
        ..Budget::default()
    };
    let mut large = header(EntryType::Regular, 64 * mib, 0o644);
    large.set_path("zeros").unwrap();
    large.set_cksum();
    let bomb = gzip([large.as_bytes().to_vec(), vec![0; 64 << 20], vec![0; 1024]]);
    let error = unpacked_within(&bomb, budget).unwrap_err();
    assert!(
        error.to_string().contains("expands to more than 100 times"),
        "{error}"
    );

    unpacked_within(
        &bomb,
        Budget {
            free_bytes: 100 * mib,
            ..budget
        },
    )
    .unwrap();

    // A sparse file is a bomb without compression: a map of holes and no data.
    let mut sparse = header(EntryType::GNUSparse, 0, 0o644);
    sparse.set_path("hole").unwrap();
    let fields = sparse.as_gnu_mut().unwrap();
    fields.realsize[..11].copy_from_slice(b"00400000000");
    fields.sparse[0].offset[..11].copy_from_slice(b"00400000000");
    fields.sparse[0].numbytes[..11].copy_from_slice(b"00000000000");
    sparse.set_cksum();
    let error = unpacked_within(
        &[sparse.as_bytes().to_vec(), vec![0; 1024]].concat(),
        budget,
    )
    .unwrap_err();
    assert!(
        error.to_string().contains("expands to more than 100 times"),
        "{error}"
    );
}

#[test]
fn the_total_length_of_directory_paths_is_limited() {
    let bytes = archive(|b| {
        for number in 0..20 {
            b.append_data(
                &mut header(EntryType::Directory, 0, 0o755),
                format!("directory-{number}"),
                &[][..],
            )
            .unwrap();
        }
    });
    let error = unpacked_within(
        &bytes,
        Budget {
            path_bytes: 200,
            ..Budget::default()
        },
    )
    .unwrap_err();
    assert!(
        error.to_string().contains("too many directories"),
        "{error}"
    );
}

#[test]
fn a_layer_leaves_a_reserve_on_the_disk() {
    use rustix::mount::{MountFlags, mount};
    let dir = tempfile::tempdir().unwrap();

    // In the thread's own mount namespace, so that nothing stays mounted after a failure.
    let unpacking = || {
        crate::runtime::unshare_mounts_of_thread().unwrap();
        mount(
            "none",
            dir.path(),
            "tmpfs",
            MountFlags::empty(),
            c"size=32m,nr_inodes=1000",
        )
        .unwrap();
        let target = |name: &str| {
            let target = dir.path().join(name);
            std::fs::create_dir(&target).unwrap();
            target
        };
        let large = archive(|b| raw(b, EntryType::Regular, "large", "", &vec![7; 31 << 20]));
        let error = unpack(&large[..], &target("large")).unwrap_err();
        assert!(
            error.to_string().contains("not enough disk space"),
            "{error}"
        );
        let many = archive(|b| {
            (0..2000).for_each(|number| raw(b, EntryType::Fifo, &number.to_string(), "", b""))
        });
        let error = unpack(&many[..], &target("many")).unwrap_err();
        assert!(error.to_string().contains("inodes are free"), "{error}");
        std::fs::write(dir.path().join("others"), vec![7; 1 << 20]).unwrap();
        // ramfs reports no size, so there is no reserve to keep.
        mount("none", dir.path(), "ramfs", MountFlags::empty(), None).unwrap();
        unpack(
            &archive(|b| raw(b, EntryType::Regular, "file", "", b"x"))[..],
            &target("ramfs"),
        )
        .unwrap();
    };
    std::thread::scope(|scope| scope.spawn(unpacking).join().unwrap());
}
