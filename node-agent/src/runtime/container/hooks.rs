//! Runs the OCI hooks of a container that the built-in runtime starts. CDI devices bring them.
//!
//! A hook is a program of the node, chosen by its administrator. It reads the container's state
//! from stdin, and finds the root file system through the bundle's `config.json`. The container's
//! own mount namespace has no file of the node, so the hook runs in a copy of the node's, with a
//! clone of the container's mounts. That clone, with what the hooks have mounted in it, then
//! becomes the container's root.

#![allow(clippy::disallowed_methods)]

use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::thread::{ThreadNameSpaceType, move_into_thread_name_spaces};
use serde_json::json;

use super::filesystems::attach;
use super::oci::bundle;
use super::prepare::Prepared;
use super::volumes::clone_tree_at;
use super::{Launch, streams};
use crate::runtime::limits::HOOKS_TIMEOUT;
use crate::runtime::plan::{Hook, Moment};
use crate::runtime::sys::{
    Child, MountAttributes, run_as_with_capabilities, set_mount_attributes,
    unshare_mounts_of_thread,
};

/// `child` has attached the prepared root in its mount namespace.
pub(super) fn run(launch: &Launch<'_>, prepared: &Prepared, child: &Child) -> io::Result<()> {
    let root = &prepared.root;
    let enter_child = || {
        move_into_thread_name_spaces(child.pidfd.as_fd(), ThreadNameSpaceType::MOUNT)
            .map_err(io::Error::from)
    };

    // Only a mount of the current namespace can be cloned or changed.
    let tree = away(launch, || {
        enter_child().and_then(|()| clone_tree_at(root.as_fd()))
    })?;
    let hooked = away(launch, || {
        unshare_mounts_of_thread()?;
        run_on(launch, prepared, &tree, child.pid)?;
        clone_tree_at(tree.as_fd())
    })?;

    away(launch, || {
        enter_child()?;
        // The child unmounts the first root, which must not propagate through a shared volume.
        set_mount_attributes(root.as_fd(), MountAttributes::PRIVATE)?;
        Ok(attach(&hooked, root)?)
    })
}

/// Runs a task that leaves the node's mount namespace, and returns there whatever its outcome.
fn away<T>(launch: &Launch<'_>, task: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let outcome = task();
    let returned = launch.mounts.node.enter();
    returned.expect("invariant: the shim can return to its mount namespace");
    outcome
}

fn run_on(launch: &Launch<'_>, prepared: &Prepared, root: &OwnedFd, pid: u32) -> io::Result<()> {
    let Launch { plan, mounts, .. } = launch;
    let directory = bundle::create(plan, root)?;
    let config = json!({
        "ociVersion": bundle::VERSION,
        "root": {"path": directory.join("rootfs")},
        // NVIDIA's older hook reads the container's variables here.
        "process": bundle::process(plan, prepared)?,
    });
    std::fs::write(directory.join("config.json"), config.to_string())?;

    let state = json!({
        "ociVersion": bundle::VERSION, "id": plan.id, "status": "creating", "pid": pid, "bundle": directory,
    });
    let state_file = directory.join("state.json");
    std::fs::write(&state_file, state.to_string())?;

    let mut hooks = plan.hooks();
    hooks.sort_by_key(|hook| hook.moment);
    let deadline = Instant::now() + HOOKS_TIMEOUT;
    for hook in hooks {
        let mut command = command(&hook, &directory, &state_file)?;
        if mounts.users.is_some() {
            // Otherwise its files would belong to nobody in the container.
            run_as_with_capabilities(&mut command, mounts.owner(0));
        }

        let remaining = deadline.saturating_duration_since(Instant::now());
        let timeout = hook.timeout.map_or(remaining, Duration::from_secs);
        run_one(command, timeout).map_err(|error| {
            io::Error::other(format!(
                "error running the hook {}: {error}",
                hook.path.display()
            ))
        })?;
    }
    Ok(())
}

fn run_one(mut command: Command, timeout: Duration) -> io::Result<()> {
    let (theirs, ours) = streams::open(None, false)?;
    super::command::run(command.stderr(theirs.stderr), &ours, timeout)
}

fn command(hook: &Hook, directory: &Path, state_file: &Path) -> io::Result<Command> {
    let mut command = Command::new(&hook.path);
    if let [name, arguments @ ..] = hook.args.as_slice() {
        command.arg0(name).args(arguments);
    }

    // As with runc, a hook without variables gets those of the runtime.
    if !hook.env.is_empty() {
        command
            .env_clear()
            .envs(hook.env.iter().filter_map(|entry| entry.split_once('=')));
    }

    let working_directory = match hook.moment {
        Moment::Prestart | Moment::CreateRuntime => directory.to_owned(),
        Moment::CreateContainer => directory.join("rootfs"),
    };
    command
        .current_dir(working_directory)
        .stdin(File::open(state_file)?)
        .stdout(Stdio::null());
    Ok(command)
}
