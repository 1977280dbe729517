//! Runs the OCI hooks of a container that the built-in runtime starts. CDI devices bring them.
//!
//! A hook is a program of the node, chosen by its administrator. It reads the container's state
//! from stdin, and finds the root file system through the bundle's `config.json`. The container's
//! own mount namespace has no file of the node, so the hook runs in a copy of the node's, with a
//! clone of the container's mounts. Files that it writes reach the container; its mounts do not.

#![allow(
    clippy::disallowed_methods,
    reason = "starts processes and uses the disk"
)]

use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::thread::{ThreadNameSpaceType, move_into_thread_name_spaces};
use serde_json::json;

use super::oci::{self, bundle};
use super::volumes::clone_tree_at;
use super::{Launch, streams};
use crate::runtime::limits::OCI_RUNTIME_TIMEOUT;
use crate::runtime::plan::Hook;
use crate::runtime::sys::{Child, unshare_mounts_of_thread};

/// `root` is the container's root, which `child` has attached in its mount namespace.
pub(super) fn run(launch: &Launch<'_>, root: &OwnedFd, child: &Child) -> io::Result<()> {
    let node = &launch.mounts.node;
    let back = || {
        node.enter()
            .expect("invariant: the shim can return to its mount namespace")
    };

    // Only a mount of the current namespace can be cloned.
    move_into_thread_name_spaces(child.pidfd.as_fd(), ThreadNameSpaceType::MOUNT)?;
    let tree = clone_tree_at(root.as_fd());
    back();

    // No early return from here on: the shim must go back in any case.
    let outcome = unshare_mounts_of_thread().and_then(|()| run_on(launch, &tree?, child.pid));
    back();
    outcome
}

fn run_on(Launch { plan, .. }: &Launch<'_>, root: &OwnedFd, pid: u32) -> io::Result<()> {
    let directory = bundle::create(plan, root)?;
    let config = json!({"ociVersion": bundle::VERSION, "root": {"path": directory.join("rootfs")}});
    std::fs::write(directory.join("config.json"), config.to_string())?;

    let state = json!({
        "ociVersion": bundle::VERSION, "id": plan.id, "status": "creating", "pid": pid, "bundle": directory,
    });
    let state_file = directory.join("state.json");
    std::fs::write(&state_file, state.to_string())?;

    let mut hooks = plan.hooks();
    hooks.sort_by_key(|hook| hook.moment);
    for hook in hooks {
        run_one(&hook, &directory, &state_file).map_err(|error| {
            io::Error::other(format!(
                "error running the hook {}: {error}",
                hook.path.display()
            ))
        })?;
    }
    Ok(())
}

fn run_one(hook: &Hook, directory: &Path, state_file: &Path) -> io::Result<()> {
    let (theirs, ours) = streams::open(None, false)?;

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
    command
        .current_dir(directory)
        .stdin(File::open(state_file)?)
        .stdout(Stdio::null())
        .stderr(theirs.stderr);

    let timeout = hook
        .timeout
        .map_or(OCI_RUNTIME_TIMEOUT, Duration::from_secs);
    oci::run(&mut command, &ours, timeout)
}
