//! The user who has asked for a command, which under sudo is not the one who runs it.

use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

/// A line of the user database.
pub struct Account {
    pub name: String,
    home: PathBuf,
}

impl Account {
    pub fn of(uid: u32) -> Option<Self> {
        // `getent` also knows the users of a directory service.
        let listed = Command::new("getent")
            .args(["passwd", &uid.to_string()])
            .output();
        let text = listed
            .map(|listed| listed.stdout)
            .or_else(|_| std::fs::read("/etc/passwd"))
            .ok()?;

        String::from_utf8_lossy(&text).lines().find_map(|line| {
            match line.split(':').collect::<Vec<_>>()[..] {
                [name, _, id, _, _, home, ..] if id.parse() == Ok(uid) => Some(Self {
                    name: name.to_owned(),
                    home: home.into(),
                }),
                _ => None,
            }
        })
    }
}

/// The user and group who ran sudo.
pub fn behind_sudo() -> Option<(u32, u32)> {
    let id = |variable| std::env::var(variable).ok()?.parse().ok();
    let ids = id("SUDO_UID").zip(id("SUDO_GID"));
    // After `sudo -u`, the variables name somebody else. Nor do they exist in a user namespace.
    let is_root = rustix::process::geteuid().is_root() && super::rootless::is_outside();
    ids.filter(|(uid, _)| is_root && *uid != 0)
}

pub fn home() -> Result<PathBuf> {
    let home = match behind_sudo() {
        Some((uid, _)) => Account::of(uid).map(|account| account.home),
        None => std::env::home_dir(),
    };
    home.context("cannot find your home directory")
}

/// Makes a file the caller's.
pub fn give(path: &Path) -> Result<()> {
    let Some((uid, gid)) = behind_sudo() else {
        return Ok(());
    };
    std::os::unix::fs::lchown(path, Some(uid), Some(gid))
        .with_context(|| format!("cannot give {} to user {uid}", path.display()))
}

/// Creates a private directory and its missing parents, all as the caller's.
pub fn create_dir(dir: &Path) -> Result<()> {
    let missing: Vec<_> = dir
        .ancestors()
        .take_while(|dir| !dir.as_os_str().is_empty() && !dir.exists())
        .collect();
    for dir in missing.into_iter().rev() {
        match std::fs::DirBuilder::new().mode(0o700).create(dir) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            created => created
                .with_context(|| format!("cannot create {}", dir.display()))
                .and_then(|()| give(dir))?,
        }
    }
    Ok(())
}
