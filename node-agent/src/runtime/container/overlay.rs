//! Mounts image layers with overlayfs. The mount is detached: it never appears in the node's mount
//! table, so none can leak.
//!
//! Directories are passed as descriptors through `/proc/self/fd`, which avoids escaping `:`, `,`
//! and `\` and any limit on path lengths. Since Linux 6.7 each layer is a separate `lowerdir+`
//! option. Older kernels, such as Debian 12's, need a single option string, of which `fsconfig`
//! accepts only 255 bytes. There the classic `mount(2)` is called in a private mount namespace, and
//! the mount is cloned and detached at once.
//!
//! `volatile` avoids syncing the whole disk when a container exits. The upper directory cannot be
//! mounted again afterwards, which never happens: a restart gets a new one.

#![allow(clippy::disallowed_methods)]

use std::ffi::CString;
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd, RawFd};
use std::path::{Path, PathBuf};

use rustix::fs::CWD;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MountFlags, MoveMountFlags, OpenTreeFlags,
    UnmountFlags, fsconfig_create, fsconfig_set_flag, fsconfig_set_string, fsmount, fsopen, mount,
    move_mount, open_tree, unmount,
};
use rustix::process::fchdir;

use super::paths::open_directory;
use super::pod_mounts::MountNamespace;
use super::users::UserNamespace;
use crate::io::id_map;
use crate::runtime::limits::MOUNT_OPTIONS_SIZE_MAX;
use crate::runtime::sys;

/// Mounts the merged layers read-only. `layers` are lowest first; overlayfs needs at least two.
///
/// Safe in a multi-threaded process: on old kernels, a separate thread with its own mount namespace
/// does the work.
pub(super) fn mount_read_only(layers: &[PathBuf]) -> io::Result<OwnedFd> {
    read_only(MountApi::of_this_kernel(), layers)
}

/// Mounts the root of a container instance, with its writable layer in the new directory `scratch`.
///
/// Only for the single-threaded shim: on old kernels, and for the users of a pod, it temporarily
/// leaves its mount namespace `node`.
pub(super) fn mount_writable(
    layers: &[PathBuf],
    scratch: &Path,
    node: &MountNamespace,
    users: Option<&UserNamespace>,
) -> io::Result<OwnedFd> {
    writable(MountApi::of_this_kernel(), layers, scratch, node, users)
}

/// The system calls used to mount, which differ in how they take the layers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MountApi {
    /// `fsopen` and `fsconfig`, one option per layer.
    Fsconfig,
    /// `mount(2)` with a single option string.
    Classic,
}

impl MountApi {
    /// Decides by version, because each failed attempt would add a line to the kernel log.
    fn of_this_kernel() -> Self {
        Self::of_kernel(&rustix::system::uname().release().to_string_lossy())
    }

    fn of_kernel(release: &str) -> Self {
        match crate::io::machine::kernel_version(release) {
            Some(version) if version >= (6, 7) => Self::Fsconfig,
            _ => Self::Classic,
        }
    }
}

fn read_only(api: MountApi, layers: &[PathBuf]) -> io::Result<OwnedFd> {
    let lower_only = || {
        open_topmost_first(layers).map(|lowers| Directories {
            lowers,
            upper_and_work: None,
        })
    };
    match (api, layers) {
        (MountApi::Fsconfig, _) => mount_with_fsconfig(&lower_only()?),
        // Opened inside, because overlayfs rejects directories of another mount namespace.
        (MountApi::Classic, [on, ..]) => {
            in_private_mount_namespace(|| mount_classic(&lower_only()?, on))
        }
        (MountApi::Classic, []) => Err(io::ErrorKind::InvalidInput.into()),
    }
}

fn writable(
    api: MountApi,
    layers: &[PathBuf],
    scratch: &Path,
    node: &MountNamespace,
    users: Option<&UserNamespace>,
) -> io::Result<OwnedFd> {
    let upper = scratch.join("upper");
    let work = scratch.join("work");
    std::fs::create_dir_all(&work)?;
    std::fs::create_dir_all(&upper)?;
    // As with containerd, whatever the layers say.
    std::fs::set_permissions(&upper, std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
    if let Some(users) = users {
        std::os::unix::fs::chown(&upper, users.on_node(0), users.on_node(0))?;
    }

    let directories = || {
        let upper_and_work = Some((open_directory(&upper)?, open_directory(&work)?));
        let lowers = match users {
            Some(users) => mapped(layers, scratch, users)?,
            None => open_topmost_first(layers)?,
        };
        Ok(Directories {
            lowers,
            upper_and_work,
        })
    };
    if api == MountApi::Fsconfig && users.is_none() {
        return mount_with_fsconfig(&directories()?);
    }

    sys::unshare_mounts_of_thread()?;
    let mounted = directories().and_then(|directories| match api {
        MountApi::Fsconfig => mount_with_fsconfig(&directories),
        MountApi::Classic => mount_classic(&directories, scratch),
    });
    // Also after a failure, so that the thread never stays in the temporary mount namespace.
    node.enter()?;
    mounted
}

/// The layers, topmost first, with files that belong to the pod's users. Overlayfs cannot translate
/// ids itself, but accepts mounts that do, if they are attached. That happens on top of `on`, in a
/// mount namespace that is left afterwards. The writable layer needs no translation: it is never
/// used again.
fn mapped(layers: &[PathBuf], on: &Path, users: &UserNamespace) -> io::Result<Vec<OwnedFd>> {
    let map = |layer: &PathBuf| {
        let tree = open_tree(
            CWD,
            layer,
            OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC,
        )?;
        users.map(tree.as_fd())?;
        move_mount(&tree, c"", CWD, on, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?;
        Ok(tree)
    };
    layers.iter().rev().map(map).collect()
}

/// The directories to merge.
struct Directories {
    /// Topmost first, as overlayfs expects.
    lowers: Vec<OwnedFd>,
    upper_and_work: Option<(OwnedFd, OwnedFd)>,
}

fn open_topmost_first(layers: &[PathBuf]) -> io::Result<Vec<OwnedFd>> {
    layers
        .iter()
        .rev()
        .map(|layer| Ok(open_directory(layer)?))
        .collect()
}

const DESCRIPTORS: &str = "/proc/self/fd";

fn mount_with_fsconfig(directories: &Directories) -> io::Result<OwnedFd> {
    let link = |fd: &OwnedFd| format!("{DESCRIPTORS}/{}", fd.as_raw_fd());
    let context = fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC)?;
    for lower in &directories.lowers {
        fsconfig_set_string(&context, "lowerdir+", link(lower))?;
    }

    let mut attributes = MountAttrFlags::MOUNT_ATTR_RDONLY;
    if let Some((upper, work)) = &directories.upper_and_work {
        fsconfig_set_string(&context, "upperdir", link(upper))?;
        fsconfig_set_string(&context, "workdir", link(work))?;
        fsconfig_set_flag(&context, "volatile")?;
        attributes = MountAttrFlags::empty();
    }
    // In a user namespace, overlayfs cannot use `trusted.` attributes.
    if id_map::is_rootless() {
        fsconfig_set_flag(&context, "userxattr")?;
    }

    fsconfig_create(&context)?;
    Ok(fsmount(
        &context,
        FsMountFlags::FSMOUNT_CLOEXEC,
        attributes,
    )?)
}

/// Uses `on` as a temporary mount point, until the mount is cloned.
fn mount_classic(directories: &Directories, on: &Path) -> io::Result<OwnedFd> {
    let upper_and_work = directories
        .upper_and_work
        .as_ref()
        .map(|(upper, work)| (upper.as_raw_fd(), work.as_raw_fd()));
    let options = options(
        directories.lowers.iter().map(|lower| lower.as_raw_fd()),
        upper_and_work,
    )?;
    let flags = if upper_and_work.is_none() {
        MountFlags::RDONLY
    } else {
        MountFlags::empty()
    };

    let on = std::path::absolute(on)?;
    within(&open_directory(DESCRIPTORS)?, || {
        Ok(mount("overlay", &on, "overlay", flags, options.as_c_str())?)
    })?;

    let tree = open_tree(
        CWD,
        &on,
        OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC,
    );
    // Unmounted even if the clone has failed.
    unmount(&on, UnmountFlags::DETACH)?;
    Ok(tree?)
}

/// Formats `lowerdir=7:6,upperdir=8,workdir=9,volatile`. The paths are relative to [`DESCRIPTORS`],
/// so that the maximum number of layers fits into the one page that the kernel reads.
fn options(
    lowers: impl Iterator<Item = RawFd>,
    upper_and_work: Option<(RawFd, RawFd)>,
) -> io::Result<CString> {
    let lowers: Vec<String> = lowers.map(|lower| lower.to_string()).collect();
    let mut options = format!("lowerdir={}", lowers.join(":"));
    if let Some((upper, work)) = upper_and_work {
        options.push_str(&format!(",upperdir={upper},workdir={work},volatile"));
    }
    if id_map::is_rootless() {
        options.push_str(",userxattr");
    }

    if options.len() > MOUNT_OPTIONS_SIZE_MAX {
        let layers = lowers.len();
        return Err(io::Error::other(format!(
            "the mount options of {layers} layers exceed {MOUNT_OPTIONS_SIZE_MAX} bytes"
        )));
    }
    Ok(CString::new(options)?)
}

/// Runs `task` with `directory` as the working directory.
fn within<T>(directory: &OwnedFd, task: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let before = open_directory(".")?;
    fchdir(directory)?;
    let result = task();
    fchdir(&before)?;
    result
}

/// Runs `task` on a new thread with its own mount namespace and working directory.
fn in_private_mount_namespace<T: Send>(
    task: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            sys::unshare_mounts_of_thread()?;
            task()
        });
        thread.join().expect("invariant: mounting does not panic")
    })
}

// xtask: root
#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Read as _;

    use rustix::fs::{
        FileType, Mode, OFlags, RawDir, XattrFlags, mkdirat, mknodat, openat, setxattr,
    };

    use super::*;

    /// The kernel's limit, and so the limit for images.
    const LAYERS_MAX: usize = 500;

    /// The variants that this kernel supports.
    fn apis() -> &'static [MountApi] {
        match MountApi::of_this_kernel() {
            MountApi::Fsconfig => &[MountApi::Fsconfig, MountApi::Classic],
            MountApi::Classic => &[MountApi::Classic],
        }
    }

    #[test]
    fn kernels_before_6_7_use_a_single_option_string() {
        let cases = [
            ("6.1.0-56-cloud-amd64", MountApi::Classic),
            ("5.10.0-35-amd64", MountApi::Classic),
            ("6.6.99", MountApi::Classic),
            ("6.7.0", MountApi::Fsconfig),
            ("6.12.38+deb13-amd64", MountApi::Fsconfig),
            ("7.0-rc1", MountApi::Fsconfig),
            ("unknown", MountApi::Classic),
        ];
        for (release, api) in cases {
            assert_eq!(MountApi::of_kernel(release), api, "{release}");
        }
    }

    #[test]
    fn options_that_the_kernel_would_truncate_are_rejected() {
        let text = options([7, 6].into_iter(), Some((8, 9))).unwrap();
        assert_eq!(
            text.to_str().unwrap(),
            "lowerdir=7:6,upperdir=8,workdir=9,volatile"
        );

        // The highest descriptors under the usual limit of open files.
        options((0..LAYERS_MAX).map(|_| 1023), Some((1023, 1023))).unwrap();
        assert!(
            options(1000..2000, None)
                .unwrap_err()
                .to_string()
                .contains("1000 layers")
        );
    }

    /// Layers whose paths contain every character that is special in mount options.
    struct Image {
        directory: tempfile::TempDir,
        layers: Vec<PathBuf>,
    }

    impl Image {
        fn new(count: usize) -> Self {
            let directory = tempfile::Builder::new()
                .prefix("strange \\:,=\"\u{e9}\n")
                .tempdir_in("/var/tmp")
                .unwrap();
            let long = "long".repeat(60);
            let layers: Vec<PathBuf> = (0..count)
                .map(|number| directory.path().join(format!("{number}:,\\{long}/fs")))
                .collect();
            layers
                .iter()
                .for_each(|layer| fs::create_dir_all(layer).unwrap());
            Self { directory, layers }
        }

        fn write(&self, layer: usize, path: &str, content: &str) {
            let path = self.layers[layer].join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }

        /// Writes the equivalent of an unpacked `.wh.<name>`.
        fn write_whiteout(&self, layer: usize, path: &str) {
            let path = self.layers[layer].join(path);
            mknodat(CWD, path, FileType::CharacterDevice, Mode::empty(), 0).unwrap();
        }

        /// Writes the equivalent of an unpacked `.wh..wh..opq`.
        fn make_opaque(&self, layer: usize, path: &str) {
            let path = self.layers[layer].join(path);
            fs::create_dir_all(&path).unwrap();
            setxattr(path, "trusted.overlay.opaque", b"y", XattrFlags::empty()).unwrap();
        }

        fn scratch(&self) -> PathBuf {
            self.directory.path().join("scratch,:\\")
        }
    }

    fn read(root: &OwnedFd, path: &str) -> Option<String> {
        let file = openat(root, path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty()).ok()?;
        let mut content = String::new();
        fs::File::from(file).read_to_string(&mut content).unwrap();
        Some(content)
    }

    fn names(root: &OwnedFd, path: &str) -> Vec<String> {
        let directory = openat(
            root,
            path,
            OFlags::RDONLY | OFlags::DIRECTORY,
            Mode::empty(),
        )
        .unwrap();
        let mut buffer = vec![std::mem::MaybeUninit::uninit(); 1 << 16];
        let mut entries = RawDir::new(&directory, &mut buffer);
        let mut names = Vec::new();
        while let Some(entry) = entries.next() {
            names.push(entry.unwrap().file_name().to_string_lossy().into_owned());
        }
        names.retain(|name| name != "." && name != "..");
        names.sort();
        names
    }

    /// Mounts as the shim does, and checks that the mount table and the working directory are
    /// unchanged.
    fn mount_as_shim(api: MountApi, image: &Image) -> io::Result<OwnedFd> {
        in_private_mount_namespace(|| {
            rustix::process::chdir(c"/")?;
            let own = MountNamespace::current()?;
            let state = || {
                (
                    fs::read_to_string("/proc/thread-self/mountinfo").unwrap(),
                    fs::read_link("/proc/thread-self/cwd").unwrap(),
                )
            };
            let before = state();
            let result = writable(api, &image.layers, &image.scratch(), &own, None);
            assert_eq!(state(), before, "{api:?}");
            result
        })
    }

    fn three_layers() -> Image {
        let image = Image::new(3);
        image.write(0, "etc/passwd", "lowest");
        image.write(0, "etc/removed", "lowest");
        image.write(0, "opt/old/deep/file", "lowest");
        image.write(1, "etc/passwd", "middle");
        image.write_whiteout(1, "etc/removed");
        image.write(1, "opt/old/middle", "middle");
        image.make_opaque(2, "opt/old");
        image.write(2, "opt/old/new", "top");
        image
    }

    #[test]
    fn layers_merge_whatever_their_paths_contain() {
        for &api in apis() {
            let image = three_layers();
            let root = mount_as_shim(api, &image).unwrap();
            assert_eq!(
                read(&root, "etc/passwd").as_deref(),
                Some("middle"),
                "{api:?}"
            );
            assert_eq!(names(&root, "etc"), ["passwd"], "a whiteout hides: {api:?}");
            assert_eq!(
                names(&root, "opt/old"),
                ["new"],
                "an opaque directory hides: {api:?}"
            );
        }
    }

    #[test]
    fn writes_reach_only_the_upper_directory() {
        for &api in apis() {
            let image = three_layers();
            let root = mount_as_shim(api, &image).unwrap();
            mkdirat(&root, "made", Mode::from_raw_mode(0o755)).unwrap();
            let flags = OFlags::WRONLY | OFlags::TRUNC | OFlags::CLOEXEC;
            let file = openat(&root, "etc/passwd", flags, Mode::empty()).unwrap();
            rustix::io::write(file.as_fd(), b"changed").unwrap();
            rustix::fs::unlinkat(&root, "opt/old/new", rustix::fs::AtFlags::empty()).unwrap();
            assert_eq!(
                read(&root, "etc/passwd").as_deref(),
                Some("changed"),
                "{api:?}"
            );
            assert!(names(&root, "opt/old").is_empty(), "{api:?}");
            assert_eq!(
                fs::read_to_string(image.layers[1].join("etc/passwd")).unwrap(),
                "middle",
                "{api:?}"
            );
            assert!(
                image.layers[2].join("opt/old/new").exists()
                    && image.scratch().join("upper/made").is_dir()
            );
        }
    }

    #[test]
    fn the_maximum_number_of_layers_can_be_merged() {
        let image = Image::new(LAYERS_MAX);
        for layer in 0..image.layers.len() {
            image.write(layer, &format!("from-{layer}"), "");
            image.write(layer, "top", &layer.to_string());
        }
        for &api in apis() {
            let root = read_only(api, &image.layers).unwrap();
            assert_eq!(names(&root, ".").len(), image.layers.len() + 1, "{api:?}");
            assert_eq!(
                read(&root, "top").unwrap(),
                (image.layers.len() - 1).to_string(),
                "{api:?}"
            );
            let result = mkdirat(&root, "made", Mode::from_raw_mode(0o755));
            assert_eq!(result, Err(rustix::io::Errno::ROFS), "{api:?}");
        }
    }

    #[test]
    fn a_missing_layer_is_an_error_and_leaves_no_mount() {
        for &api in apis() {
            let image = three_layers();
            fs::remove_dir_all(&image.layers[1]).unwrap();
            let error = mount_as_shim(api, &image).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::NotFound, "{api:?}");
        }
    }
}
