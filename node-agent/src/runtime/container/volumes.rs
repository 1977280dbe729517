//! Turns the volumes of a plan into detached mounts. Runs in the shim.

#![allow(clippy::disallowed_methods)]

use std::io;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, Mode, OFlags, ResolveFlags};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MoveMountFlags, OpenTreeFlags, fsconfig_create,
    fsconfig_set_flag, fsconfig_set_string, fsmount, fsopen, move_mount, open_tree,
};

use super::overlay;
use super::paths::{self, Target, open_directory};
use super::pod_mounts::PodMounts;
use super::prepare::{mapped, target};
use crate::io::confined::open_confined;
use crate::runtime::error::{Stage, StartError};
use crate::runtime::plan::{ContainerPlan, DATA_LINK, Mount, MountSource, Propagation, TmpfsPlan};
use crate::runtime::sys::{MountAttributes, set_mount_attributes, unshare_mounts_of_thread};

/// A detached mount and its destination.
#[derive(Debug)]
pub(super) struct PreparedMount {
    pub(super) tree: OwnedFd,
    pub(super) target: Target,
    pub(super) is_directory: bool,
}

impl PreparedMount {
    /// Opens or creates a directory or file at `target`, whichever this mount needs.
    pub(super) fn make_mount_point(
        &self,
        root: BorrowedFd<'_>,
        target: &Target,
    ) -> rustix::io::Result<OwnedFd> {
        if self.is_directory {
            return paths::make_directory(root, target);
        }
        open_key_link(root, target).map_or_else(|| paths::make_file(root, target), Ok)
    }
}

/// Opens the symlink itself if `target` is a key in a volume of API objects. The volume's next
/// update deletes the file behind the link, and would take a mount on that file with it.
fn open_key_link(root: BorrowedFd<'_>, target: &Target) -> Option<OwnedFd> {
    let link = paths::open_in(root, target.relative(), OFlags::PATH | OFlags::NOFOLLOW).ok()?;
    let text = rustix::fs::readlinkat(&link, c"", Vec::new()).ok()?;
    text.to_str()
        .ok()?
        .split('/')
        .any(|part| part == DATA_LINK)
        .then_some(link)
}

pub(super) fn mounts(
    plan: &ContainerPlan,
    pod_mounts: &PodMounts,
    is_nodev: bool,
) -> Result<Vec<PreparedMount>, StartError> {
    // `nosuid` ignores set-user-id programs that others have placed on a volume.
    let nosuid = if plan.privileged {
        0
    } else {
        libc::MOUNT_ATTR_NOSUID
    };
    let flags = nosuid | if is_nodev { libc::MOUNT_ATTR_NODEV } else { 0 };

    let writable_submounts = plan.writable_submounts();
    let mut prepared = Vec::new();
    for (index, mount) in plan.mounts.iter().enumerate() {
        let target = target(&mount.destination)?;
        if target.is_root() {
            return Err(StartError::new(
                Stage::Plan,
                "a volume cannot be mounted on /",
            ));
        }

        let scratch = plan
            .scratch_dir
            .join(&plan.id)
            .join(format!("volume-{index}"));
        let is_top_only = writable_submounts.contains(&mount.destination);
        let is_all_read_only = mount.read_only && !is_top_only;
        let tree = check_propagation(mount, plan.privileged)
            .and_then(|()| source_tree(&mount.source, &scratch, pod_mounts))
            .and_then(|tree| {
                set_volume_attributes(tree, flags, is_all_read_only, mount.propagation)
            })
            .and_then(|tree| {
                if is_top_only {
                    make_top_read_only(tree)
                } else {
                    Ok(tree)
                }
            })
            .map_err(|error| StartError::io(Stage::Mount, describe_mount(mount), &error))?;
        prepared.push(prepared_mount(tree, target)?);
    }

    if let Some(log) = &plan.termination_log {
        let what = || format!("cannot mount {}", log.host_path.display());
        let tree = make_termination_log(&log.host_path)
            .and_then(|()| clone_tree(&log.host_path))
            .and_then(|tree| mapped(tree, pod_mounts.users.as_ref()))
            .and_then(|tree| set_volume_attributes(tree, flags, false, Propagation::Private))
            .map_err(|error| StartError::io(Stage::Mount, what(), &error))?;
        prepared.push(prepared_mount(tree, target(&log.container_path)?)?);
    }

    // Parents before children, or the parent would hide them.
    prepared.sort_by_key(|mount| mount.target.depth());
    make_nested_mount_points(plan, &prepared);
    Ok(prepared)
}

/// Creates the mount points that lie in volumes of API objects, to which the container's own mounts
/// cannot write. Other read-only volumes are the user's data and stay untouched, as with runc.
/// After a failure, the mount reports it.
fn make_nested_mount_points(plan: &ContainerPlan, prepared: &[PreparedMount]) {
    let outers: Vec<_> = plan
        .mounts
        .iter()
        .filter_map(|mount| Some((Target::parse(&mount.destination)?, mount)))
        .collect();

    for inner in prepared {
        let enclosing = outers
            .iter()
            .filter_map(|(target, outer)| Some((inner.target.below(target)?, outer)));
        // The shortest relative path belongs to the innermost enclosing volume.
        let Some((path, outer)) = enclosing.min_by_key(|(path, _)| path.depth()) else {
            continue;
        };
        if let Some(volume) = open_object_volume(&outer.source) {
            let _ = inner.make_mount_point(volume.as_fd(), &path);
        }
    }
}

/// Opens what is mounted of a volume of API objects, which is known by its link [`DATA_LINK`].
fn open_object_volume(source: &MountSource) -> Option<OwnedFd> {
    let (root, sub_path) = match source {
        MountSource::Bind(root) => (root, Path::new(".")),
        MountSource::BindBelow { root, sub_path } => (root, sub_path.as_path()),
        MountSource::Tmpfs(_) | MountSource::SandboxTmpfs { .. } | MountSource::Image { .. } => {
            return None;
        }
    };

    let root = open_directory(root).ok()?;
    rustix::fs::readlinkat(&root, DATA_LINK, Vec::new()).ok()?;
    open_confined(
        &root,
        sub_path,
        OFlags::PATH,
        ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS,
    )
    .ok()
}

/// The container's own v1 cgroups in `/sys/fs/cgroup`. Language runtimes size their heaps and pools
/// by them. If they are writable, it can create more below them, as Docker and systemd do.
pub(super) fn cgroup_mounts(
    directories: &[(String, PathBuf)],
    is_writable: bool,
) -> io::Result<Vec<PreparedMount>> {
    if directories.is_empty() {
        return Ok(Vec::new());
    }

    let flags = libc::MOUNT_ATTR_NOSUID | libc::MOUNT_ATTR_NODEV | libc::MOUNT_ATTR_NOEXEC;
    let mount = |tree, name: &str| -> io::Result<PreparedMount> {
        let target = Target::parse(&Path::new("/sys/fs/cgroup").join(name))
            .expect("invariant: the path is absolute");
        Ok(PreparedMount {
            tree: set_volume_attributes(tree, flags, !is_writable, Propagation::Private)?,
            target,
            is_directory: true,
        })
    };

    let parent = tmpfs(&TmpfsPlan {
        size: None,
        mode: 0o755,
        group: None,
    })?;
    // The mount points are created first, because the tmpfs may become read-only.
    for (name, _) in directories {
        rustix::fs::mkdirat(&parent, name, Mode::RWXU)?;
    }
    let each = directories
        .iter()
        .map(|(name, directory)| mount(clone_tree(directory)?, name));
    [mount(parent, "")].into_iter().chain(each).collect()
}

/// A storage driver whose mounts do not reach the node would leave pods writing to the empty mount
/// point.
fn check_propagation(mount: &Mount, privileged: bool) -> io::Result<()> {
    if mount.propagation != Propagation::Bidirectional {
        return Ok(());
    }
    let path = match &mount.source {
        MountSource::Bind(path) | MountSource::BindBelow { root: path, .. } if privileged => path,
        _ => {
            return Err(io::Error::other(
                "Bidirectional propagation needs a privileged container and a directory of the node",
            ));
        }
    };

    if crate::io::machine::mount_has_tag(path, "shared")? {
        return Ok(());
    }
    Err(io::Error::other(
        "it is not on a shared mount: run `mount --make-rshared /` on the node",
    ))
}

fn prepared_mount(tree: OwnedFd, target: Target) -> Result<PreparedMount, StartError> {
    let is_directory = paths::is_directory(&tree).map_err(|error| {
        StartError::io(
            Stage::Mount,
            "cannot read the type of a volume",
            &io::Error::from(error),
        )
    })?;
    Ok(PreparedMount {
        tree,
        target,
        is_directory,
    })
}

fn describe_mount(mount: &Mount) -> String {
    let source = match &mount.source {
        MountSource::Bind(path) => path.display().to_string(),
        MountSource::BindBelow { root, sub_path } => root.join(sub_path).display().to_string(),
        MountSource::Tmpfs(_) => "tmpfs".to_owned(),
        MountSource::SandboxTmpfs { name, .. } => name.clone(),
        MountSource::Image { .. } => "an image".to_owned(),
    };
    format!("cannot mount {source} on {}", mount.destination.display())
}

fn source_tree(
    source: &MountSource,
    scratch: &Path,
    pod_mounts: &PodMounts,
) -> io::Result<OwnedFd> {
    let tree = match source {
        MountSource::Image { layers, sub_path } => {
            return image_tree(layers, sub_path.as_deref(), scratch, pod_mounts);
        }
        MountSource::Bind(path) => clone_tree(path),
        MountSource::BindBelow { root, sub_path } => clone_below(root, sub_path),
        MountSource::Tmpfs(plan) => noswap_tmpfs(plan),
        MountSource::SandboxTmpfs { name, sub_path } => pod_mounts.within(|| match sub_path {
            None => clone_tree(PodMounts::volume(name)),
            Some(sub_path) => clone_below(PodMounts::volume(name).as_ref(), sub_path),
        })?,
    }?;

    // Secrets lie in `/run` only to stay off the disk, and must not inherit its restrictions.
    if let MountSource::Bind(path) | MountSource::BindBelow { root: path, .. } = source
        && path.starts_with(&pod_mounts.run_dir)
    {
        let clear = libc::MOUNT_ATTR_NOEXEC | libc::MOUNT_ATTR_NODEV | libc::MOUNT_ATTR_NOSUID;
        // Fails for an agent in a user namespace, where the flags are locked.
        let _ = set_mount_attributes(
            tree.as_fd(),
            MountAttributes {
                clear,
                ..MountAttributes::default()
            },
        );
    }
    mapped(tree, pod_mounts.users.as_ref())
}

/// Mounted like a container's root, which works for a single layer and maps the pod's users.
fn image_tree(
    layers: &[PathBuf],
    sub_path: Option<&Path>,
    scratch: &Path,
    pod_mounts: &PodMounts,
) -> io::Result<OwnedFd> {
    let tree =
        overlay::mount_writable(layers, scratch, &pod_mounts.node, pod_mounts.users.as_ref())?;
    // A missing `sub_path` is an error, not a new directory.
    set_mount_attributes(
        tree.as_fd(),
        MountAttributes {
            set: libc::MOUNT_ATTR_RDONLY,
            ..MountAttributes::default()
        },
    )?;
    let Some(sub_path) = sub_path else {
        return Ok(tree);
    };

    // Only an attached mount can be cloned.
    unshare_mounts_of_thread()?;
    let attached = move_mount(
        &tree,
        c"",
        CWD,
        scratch,
        MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH,
    );
    let part = attached
        .map_err(io::Error::from)
        .and_then(|()| clone_below(scratch, sub_path));

    pod_mounts.node.enter()?;
    part
}

const CLONE: OpenTreeFlags = OpenTreeFlags::OPEN_TREE_CLONE
    .union(OpenTreeFlags::OPEN_TREE_CLOEXEC)
    .union(OpenTreeFlags::AT_RECURSIVE);

/// A detached recursive clone of the mounts at `path`.
pub(super) fn clone_tree(path: impl rustix::path::Arg) -> io::Result<OwnedFd> {
    Ok(open_tree(CWD, path, CLONE)?)
}

/// A detached clone of `sub_path`, resolved beneath `root`. A pod that writes to the volume could
/// otherwise mount any path of the node by planting a symlink (CVE-2017-1002101), or by swapping
/// one in after a check (CVE-2021-25741).
fn clone_below(root: &Path, sub_path: &Path) -> io::Result<OwnedFd> {
    let root = open_directory(root)?;
    let how = ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS;
    let found = match open_confined(&root, sub_path, OFlags::PATH, how) {
        Err(rustix::io::Errno::NOENT) => {
            let wanted =
                Target::parse(&Path::new("/").join(sub_path)).ok_or(rustix::io::Errno::INVAL)?;
            paths::make_directory_like(root.as_fd(), &wanted)?
        }
        result => result?,
    };
    clone_tree_at(found.as_fd())
}

/// Works like [`clone_tree`], for an open file or directory.
pub(super) fn clone_tree_at(found: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    Ok(open_tree(found, c"", CLONE | OpenTreeFlags::AT_EMPTY_PATH)?)
}

pub(super) fn tmpfs(plan: &TmpfsPlan) -> io::Result<OwnedFd> {
    finish_tmpfs(fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?, plan)
}

/// A tmpfs for what must not reach a disk.
pub(super) fn noswap_tmpfs(plan: &TmpfsPlan) -> io::Result<OwnedFd> {
    let context = fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    // The option needs Linux 6.4, and root. The agent warns where that matters.
    let _ = fsconfig_set_flag(&context, "noswap");
    finish_tmpfs(context, plan)
}

fn finish_tmpfs(context: OwnedFd, plan: &TmpfsPlan) -> io::Result<OwnedFd> {
    if let Some(size) = plan.size {
        fsconfig_set_string(&context, "size", size.to_string())?;
    }
    fsconfig_set_string(&context, "mode", format!("{:o}", plan.mode))?;
    if let Some(group) = plan.group {
        fsconfig_set_string(&context, "gid", group.to_string())?;
    }

    fsconfig_create(&context)?;
    Ok(fsmount(
        &context,
        FsMountFlags::FSMOUNT_CLOEXEC,
        MountAttrFlags::empty(),
    )?)
}

/// Creates a hugetlbfs. It has no size, because the cgroups limit the pages.
pub(super) fn hugetlbfs(plan: &TmpfsPlan, page_bytes: u64) -> io::Result<OwnedFd> {
    let context = fsopen("hugetlbfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_set_string(&context, "pagesize", page_bytes.to_string())?;
    fsconfig_set_string(&context, "gid", plan.group.unwrap_or(0).to_string())?;
    fsconfig_create(&context)?;
    let tree = fsmount(
        &context,
        FsMountFlags::FSMOUNT_CLOEXEC,
        MountAttrFlags::empty(),
    )?;

    // The option `mode` would drop the set-group-id bit.
    rustix::fs::chmodat(
        &tree,
        c".",
        Mode::from_raw_mode(plan.mode),
        AtFlags::empty(),
    )?;
    Ok(tree)
}

/// `flags` are `MOUNT_ATTR_…` bits. All attributes also apply to the mounts below.
fn set_volume_attributes(
    tree: OwnedFd,
    flags: u64,
    read_only: bool,
    propagation: Propagation,
) -> io::Result<OwnedFd> {
    let propagation = match propagation {
        Propagation::Private => libc::MS_PRIVATE,
        Propagation::HostToContainer => libc::MS_SLAVE,
        Propagation::Bidirectional => libc::MS_SHARED,
    };
    let set = flags
        | if read_only {
            libc::MOUNT_ATTR_RDONLY
        } else {
            0
        };

    set_mount_attributes(
        tree.as_fd(),
        MountAttributes {
            set,
            clear: 0,
            propagation,
            recursive: true,
        },
    )?;
    Ok(tree)
}

fn make_top_read_only(tree: OwnedFd) -> io::Result<OwnedFd> {
    let attributes = MountAttributes {
        set: libc::MOUNT_ATTR_RDONLY,
        clear: 0,
        propagation: 0,
        recursive: false,
    };
    set_mount_attributes(tree.as_fd(), attributes).map(|()| tree)
}

fn make_termination_log(path: &Path) -> io::Result<()> {
    use std::os::unix::fs::PermissionsExt as _;
    if let Some(parent) = path.parent() {
        std::fs::create_dir_all(parent)?;
    }
    // The container may run as any user.
    std::fs::File::create(path)?.set_permissions(std::fs::Permissions::from_mode(0o666))
}
