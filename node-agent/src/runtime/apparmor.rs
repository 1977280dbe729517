//! Confines containers with AppArmor.
//!
//! Before a start, the agent checks that the kernel has the profile, and loads the default one if
//! it is missing. Each process that the shim starts in the container then asks the kernel to apply
//! the profile at `execve`, so that it need not allow the setup.

#![allow(clippy::disallowed_methods)]

use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::process::Stdio;
use std::sync::LazyLock;

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use tokio::io::AsyncWriteExt as _;

use super::limits::APPARMOR_PARSER_TIMEOUT;
use super::plan::AppArmor;
use crate::io::{id_map, machine};

const DEFAULT_PROFILE: &str = include_str!("apparmor/default.profile");
const PARSER: &str = "/sbin/apparmor_parser";
/// One line for each loaded profile: `NAME (MODE)`.
const PROFILES: &str = "/sys/kernel/security/apparmor/profiles";

#[derive(Debug, thiserror::Error)]
pub(super) enum ProfileError {
    #[error("apparmor is not supported: {0}")]
    Unsupported(&'static str),
    /// The message is in the words of containerd.
    #[error("apparmor profile not found {0}")]
    NotFound(String),
    #[error("cannot load the default AppArmor profile with {PARSER}: {0}")]
    Load(#[from] io::Error),
}

/// Why this node cannot apply any profile. Like a kubelet, the agent looks only once.
pub(crate) fn obstacle() -> Option<&'static str> {
    static OBSTACLE: LazyLock<Option<&str>> = LazyLock::new(|| {
        // Kontiki's own profile, for user namespaces on Ubuntu, has the mode `unconfined`.
        let label = machine::read("/proc/self/attr/apparmor/current");
        let is_unconfined = matches!(
            label.split_whitespace().last(),
            Some("unconfined" | "(unconfined)")
        );

        if !Path::new(PROFILES).exists() {
            Some("AppArmor is not enabled on the host")
        } else if id_map::is_rootless() {
            Some("the node agent runs without root")
        } else if !is_unconfined {
            Some("the node agent is confined itself")
        } else {
            None
        }
    });
    *OBSTACLE
}

/// Succeeds once the kernel has the profile.
pub(super) async fn provide(profile: &AppArmor) -> Result<(), ProfileError> {
    /// After a boot, all pods start at once, and one parser is enough.
    static LOADING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

    if let Some(obstacle) = obstacle() {
        return Err(ProfileError::Unsupported(obstacle));
    }

    // The kernel would also take names that are no profiles, such as `unconfined`.
    let _loading = LOADING.lock().await;
    let loaded = machine::read(PROFILES);
    let mut entries = loaded.lines().filter_map(|line| line.rsplit_once(" ("));
    if entries.any(|(name, _)| name == profile.name()) {
        return Ok(());
    }

    match profile {
        AppArmor::Localhost(name) => Err(ProfileError::NotFound(name.clone())),
        AppArmor::DefaultIfAvailable | AppArmor::RuntimeDefault => Ok(load_default().await?),
    }
}

async fn load_default() -> io::Result<()> {
    // Under a later ABI, the profile would deny the kinds of access that it does not know.
    let has_abi = Path::new("/etc/apparmor.d/abi/3.0").exists();
    let abi = if has_abi { "abi <abi/3.0>,\n" } else { "" };

    let mut parser = tokio::process::Command::new(PARSER)
        .args(["--replace", "--skip-cache"])
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    if let Some(mut input) = parser.stdin.take() {
        input
            .write_all([abi, DEFAULT_PROFILE].concat().as_bytes())
            .await?;
    }

    let output = tokio::time::timeout(APPARMOR_PARSER_TIMEOUT, parser.wait_with_output()).await??;
    if output.status.success() {
        Ok(())
    } else {
        Err(io::Error::other(
            String::from_utf8_lossy(&output.stderr).trim(),
        ))
    }
}

/// Applies the profile at the next `execve` of this process, or of its children. No pod may have
/// had a say in what is at `/proc` below `root`: a plain file would swallow the request
/// (CVE-2019-16884).
pub(super) fn apply_at_exec(root: impl AsFd, name: &str) -> Result<(), Errno> {
    let path = c"proc/thread-self/attr/apparmor/exec";
    let attribute =
        rustix::fs::openat(root, path, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())?;

    let request = format!("exec {name}");
    if rustix::io::write(attribute, request.as_bytes())? == request.len() {
        Ok(())
    } else {
        Err(Errno::NAMETOOLONG)
    }
}
