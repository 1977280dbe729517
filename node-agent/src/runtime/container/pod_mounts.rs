//! The pod's mount namespace, with the mounts that its containers share and none of the node's.
//!
//! The shim stays in the node's mount namespace, because a copy would keep file systems busy that
//! the node has unmounted. `/dev/shm` and tmpfs volumes are therefore in a second mount namespace,
//! which the shim enters temporarily and from which containers are cloned. A container that is
//! tricked into resolving a path during setup finds no file of the node there.

use std::ffi::CStr;
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, Mode, OFlags, mkdirat};
use rustix::mount::{MoveMountFlags, UnmountFlags, move_mount, unmount};
use rustix::process::{chdir, chroot, fchdir, pivot_root};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::filesystems::{NO_SUID_EXEC, new_mount};
use super::paths::open_directory;
use super::users::UserNamespace;
use super::volumes::{clone_tree, hugetlbfs, noswap_tmpfs, tmpfs};
use crate::io::id_map::is_rootless;
use crate::runtime::journal;
use crate::runtime::plan::{SandboxPlan, TmpfsPlan};
use crate::runtime::sys::{MountAttributes, set_mount_attributes, unshare_mounts_of_thread};

/// A mount namespace and the root directory in it.
#[derive(Debug)]
pub(super) struct MountNamespace {
    namespace: OwnedFd,
    root: OwnedFd,
}

impl MountNamespace {
    /// Opens the namespace of the calling thread.
    pub(super) fn current() -> io::Result<Self> {
        Ok(Self {
            namespace: current_namespace()?,
            root: open_directory(c"/")?,
        })
    }

    /// Moves the calling thread there. It must not share its root and working directory with other
    /// threads.
    pub(super) fn enter(&self) -> io::Result<()> {
        move_into_link_name_space(self.namespace.as_fd(), Some(LinkNameSpaceType::Mount))?;
        // `setns` changes to the namespace's root, which is not the agent's if it was started in a
        // chroot.
        fchdir(&self.root)?;
        Ok(chroot(c".")?)
    }
}

fn current_namespace() -> io::Result<OwnedFd> {
    Ok(rustix::fs::open(
        c"/proc/thread-self/ns/mnt",
        OFlags::RDONLY | OFlags::CLOEXEC,
        Mode::empty(),
    )?)
}

/// The two mount namespaces between which a shim switches.
#[derive(Debug)]
pub(in crate::runtime) struct PodMounts {
    pub(super) node: MountNamespace,
    pod: MountNamespace,
    /// The users to whom the containers' files belong, if they are not the node's.
    pub(super) users: Option<UserNamespace>,
    /// The agent's, which has the volumes that must not reach a disk.
    pub(super) run_dir: PathBuf,
}

impl PodMounts {
    /// The `/dev/shm` that the containers share.
    pub(super) const SHM: &CStr = c"/shm";
    /// An empty read-only directory that covers masked directories.
    pub(super) const EMPTY: &CStr = c"/empty";
    /// Where a container mounts its device nodes during setup. Each container has its own copy of
    /// this namespace.
    pub(super) const DEVICES: &CStr = c"/devices";
    /// Where a container mounts its root during setup.
    pub(super) const ROOT: &CStr = c"/root";

    /// Path of a named tmpfs. The prefix prevents collisions with the directories above.
    pub(super) fn volume(name: &str) -> String {
        format!("/volume-{name}")
    }

    /// Creates the pod's mount namespace. `on` is the pod's state directory, used as a temporary
    /// mount point.
    pub(in crate::runtime) fn create(
        plan: &SandboxPlan,
        on: &Path,
        users: Option<UserNamespace>,
    ) -> io::Result<Self> {
        let node = MountNamespace::current()?;

        unshare_mounts_of_thread()?;
        // The shim returns to the node's namespace before it looks at the result.
        let pod = set_up(plan, on);
        node.enter()?;

        Ok(Self {
            node,
            pod: pod?,
            users,
            run_dir: journal::run_dir_of(on).to_owned(),
        })
    }

    /// Fails if the kernel cannot give files on a tmpfs to the pod's users, as before Linux 6.3.
    pub(in crate::runtime) fn check_users(&self) -> io::Result<()> {
        let Some(users) = &self.users else {
            return Ok(());
        };
        users.map(
            tmpfs(&TmpfsPlan {
                size: Some(EMPTY_SIZE),
                mode: 0o700,
                group: None,
            })?
            .as_fd(),
        )
    }

    /// The id on the node of a user in the containers.
    pub(super) fn owner(&self, id: u32) -> u32 {
        self.users
            .as_ref()
            .and_then(|users| users.on_node(id))
            .unwrap_or(id)
    }

    /// Runs `task` in the pod's mount namespace.
    pub(super) fn within<T>(&self, task: impl FnOnce() -> T) -> io::Result<T> {
        self.pod.enter()?;
        let result = task();
        self.node
            .enter()
            .expect("invariant: the shim can return to its mount namespace");
        Ok(result)
    }
}

/// Replaces the mounts of the current namespace, a fresh copy of the node's, with the pod's.
fn set_up(plan: &SandboxPlan, on: &Path) -> io::Result<MountNamespace> {
    // Opened first, because there is no `/proc` after the pivot.
    let namespace = current_namespace()?;

    // Open to the users of a pod that has its own.
    let root = tmpfs(&TmpfsPlan {
        size: Some(EMPTY_SIZE),
        mode: 0o711,
        group: None,
    })?;
    move_mount(&root, c"", CWD, on, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?;

    for path in [PodMounts::DEVICES, PodMounts::ROOT] {
        create_directory(root.as_fd(), path)?;
    }
    attach_at(root.as_fd(), PodMounts::SHM, shared_memory(plan)?)?;
    let empty = mount(
        root.as_fd(),
        PodMounts::EMPTY,
        &TmpfsPlan {
            size: Some(EMPTY_SIZE),
            mode: 0o755,
            group: None,
        },
    )?;

    let page_sizes = plan.huge_page_volumes();
    for (name, plan) in &plan.tmpfs {
        let path = std::ffi::CString::new(PodMounts::volume(name))?;
        let tree = match page_sizes.get(name) {
            Some(page_bytes) => hugetlbfs(plan, *page_bytes)?,
            None => noswap_tmpfs(plan)?,
        };
        attach_at(root.as_fd(), &path, tree)?;
    }
    if plan.user_namespace || is_rootless() {
        mount_kernel_views(root.as_fd())?;
    }

    for tree in [&empty, &root] {
        set_mount_attributes(tree.as_fd(), MountAttributes::READ_ONLY)?;
    }

    fchdir(&root)?;
    pivot_root(c".", c".")?;
    unmount(c".", UnmountFlags::DETACH)?;
    chdir(c"/")?;
    Ok(MountNamespace {
        namespace,
        root: open_directory(c"/")?,
    })
}

/// Mounts `/proc` and `/sys` where the containers cannot reach them. The kernel lets root in a user
/// namespace mount its own only beside complete ones, so that it cannot see what was hidden from
/// it.
fn mount_kernel_views(root: BorrowedFd<'_>) -> io::Result<()> {
    mkdirat(root, c"kernel", Mode::RWXU)?;
    for (kind, path) in [(c"proc", c"kernel/proc"), (c"sysfs", c"kernel/sys")] {
        mkdirat(root, path, Mode::RWXU)?;
        // A rootless agent does not own its PID namespace, and so cannot mount a procfs for it.
        let tree = if kind == c"proc" && is_rootless() {
            clone_tree("/proc")?
        } else {
            new_mount(kind, &[], NO_SUID_EXEC)?
        };
        move_mount(
            &tree,
            c"",
            root,
            path,
            MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH,
        )?;
    }
    Ok(())
}

/// The size for a tmpfs that holds only directories. 0 would be unlimited.
const EMPTY_SIZE: u64 = 4096;

/// POSIX shared memory consists of the files in `/dev/shm`, so `hostIPC` includes the node's.
fn shared_memory(plan: &SandboxPlan) -> io::Result<OwnedFd> {
    let tree = if plan.host_ipc {
        clone_tree("/dev/shm")?
    } else {
        tmpfs(&TmpfsPlan {
            size: Some(plan.shm_size),
            mode: 0o1777,
            group: None,
        })?
    };

    let set = libc::MOUNT_ATTR_NOSUID | libc::MOUNT_ATTR_NODEV;
    set_mount_attributes(
        tree.as_fd(),
        MountAttributes {
            set,
            ..MountAttributes::PRIVATE
        },
    )?;
    Ok(tree)
}

fn mount(root: BorrowedFd<'_>, path: &CStr, plan: &TmpfsPlan) -> io::Result<OwnedFd> {
    attach_at(root, path, tmpfs(plan)?)
}

fn attach_at(root: BorrowedFd<'_>, path: &CStr, tree: OwnedFd) -> io::Result<OwnedFd> {
    let name = create_directory(root, path)?;
    move_mount(
        &tree,
        c"",
        root,
        name,
        MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH,
    )?;
    Ok(tree)
}

/// Creates a directory and returns its path relative to `root`.
fn create_directory<'a>(root: BorrowedFd<'_>, path: &'a CStr) -> io::Result<&'a CStr> {
    let name = CStr::from_bytes_with_nul(&path.to_bytes_with_nul()[1..])
        .expect("invariant: the path starts with a slash");
    mkdirat(root, name, Mode::from_raw_mode(0o755))?;
    Ok(name)
}
