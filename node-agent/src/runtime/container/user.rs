//! Resolves an image's `USER` (`name`, `uid`, `name:group`, `uid:gid`) with the image's `passwd`
//! and `group` files.
//!
//! The files are opened with `RESOLVE_IN_ROOT` in a detached read-only overlay of the layers, so a
//! symlink in the image cannot make the agent read a file of the node (compare CVE-2024-9676). They
//! must be regular and small, because reading a FIFO would block the agent.

use std::io::{self, Read as _};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::path::PathBuf;

use rustix::fs::{OFlags, ResolveFlags};

use super::{overlay, paths};
use crate::io::confined::open_confined;
use crate::runtime::limits::USER_FILE_SIZE_MAX;

/// The identity of a container's process.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct User {
    pub uid: u32,
    pub gid: u32,
    /// Supplementary groups from `etc/group`, without `gid`.
    pub groups: Vec<u32>,
    pub home: Option<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum UserError {
    #[error("unable to find user {0}: no matching entries in passwd file")]
    UnknownUser(String),
    #[error("unable to find group {0}: no matching entries in group file")]
    UnknownGroup(String),
    #[error("cannot read the image's {file}: {source}")]
    Io {
        file: &'static str,
        source: io::Error,
    },
}

/// Resolves `spec`, where empty is root, in the image made of `layers`, lowest first. Blocks for
/// about 1 ms.
pub fn lookup_user(layers: &[PathBuf], spec: &str) -> Result<User, UserError> {
    let root = open_merged(layers).map_err(|source| UserError::Io {
        file: "layers",
        source,
    })?;

    let read = |file: &'static str| match &root {
        Some(root) => {
            read_below(root.as_fd(), file).map_err(|source| UserError::Io { file, source })
        }
        None => Ok(None),
    };
    let passwd = read("etc/passwd")?.unwrap_or_default();
    let group = read("etc/group")?.unwrap_or_default();
    resolve(&passwd, &group, spec)
}

/// The home directory of `uid` in a mounted image, by default `/`.
pub(super) fn home_of(root: BorrowedFd<'_>, uid: u32) -> String {
    let passwd = read_below(root, "etc/passwd")
        .ok()
        .flatten()
        .unwrap_or_default();
    let uid = uid.to_string();
    let entry = passwd
        .lines()
        .filter_map(PasswdEntry::parse)
        .find(|entry| entry.matches(&uid));
    entry.map_or("/", |entry| entry.home).to_owned()
}

fn read_below(root: BorrowedFd<'_>, path: &str) -> io::Result<Option<String>> {
    let how = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    match open_confined(root, path, OFlags::RDONLY | OFlags::NONBLOCK, how) {
        Ok(file) => read_small(std::fs::File::from(file)).map(Some),
        Err(rustix::io::Errno::NOENT | rustix::io::Errno::NOTDIR) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn read_small(file: std::fs::File) -> io::Result<String> {
    let metadata = file.metadata()?;
    if !metadata.is_file() || metadata.len() > USER_FILE_SIZE_MAX {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "not a regular file, or too large",
        ));
    }

    let mut bytes = Vec::new();
    file.take(USER_FILE_SIZE_MAX).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Opens the merged layers. `None` for an image without layers.
fn open_merged(layers: &[PathBuf]) -> io::Result<Option<OwnedFd>> {
    match layers {
        [] => Ok(None),
        // Overlayfs rejects a single layer.
        [layer] => Ok(Some(paths::open_directory(layer)?)),
        layers => overlay::mount_read_only(layers).map(Some),
    }
}

pub(crate) fn resolve(passwd: &str, group: &str, spec: &str) -> Result<User, UserError> {
    let (user_part, group_part) = match spec.split_once(':') {
        Some((user, group)) => (user, Some(group)),
        None => (spec, None),
    };
    let user_part = if user_part.is_empty() { "0" } else { user_part };

    let entry = passwd
        .lines()
        .filter_map(PasswdEntry::parse)
        .find(|entry| entry.matches(user_part));
    let uid = match (&entry, user_part.parse()) {
        (Some(entry), _) => entry.uid,
        // A numeric user needs no entry in `passwd`.
        (None, Ok(uid)) => uid,
        (None, Err(_)) => return Err(UserError::UnknownUser(user_part.to_owned())),
    };

    let mut user = User {
        uid,
        gid: 0,
        groups: Vec::new(),
        home: entry.as_ref().map(|entry| entry.home.to_owned()),
    };
    if let Some(entry) = &entry {
        user.gid = entry.gid;
        user.groups = memberships(group, entry.name);
    }
    if let Some(group_part) = group_part.filter(|part| !part.is_empty()) {
        // Unlike Docker, containerd keeps the user's supplementary groups.
        user.gid = find_group(group, group_part)?;
    }

    let gid = user.gid;
    user.groups.retain(|group| *group != gid);
    Ok(user)
}

struct PasswdEntry<'a> {
    name: &'a str,
    uid: u32,
    gid: u32,
    home: &'a str,
}

impl<'a> PasswdEntry<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let mut fields = line.trim().split(':');
        let name = fields.next()?;
        let _password = fields.next()?;
        let uid = fields.next()?.parse().ok()?;
        let gid = fields.next()?.parse().ok()?;
        let _comment = fields.next();
        let home = fields.next().unwrap_or("/");
        Some(Self {
            name,
            uid,
            gid,
            home: if home.is_empty() { "/" } else { home },
        })
    }

    fn matches(&self, wanted: &str) -> bool {
        is_named(self.name, self.uid, wanted)
    }
}

/// A number is never a name, as in runc. Otherwise an entry `1000:x:0:0` would make `USER 1000`
/// root.
fn is_named(name: &str, id: u32, wanted: &str) -> bool {
    wanted
        .parse()
        .map_or(name == wanted, |number: u32| number == id)
}

/// (name, gid, comma-separated members) of a line of `etc/group`.
fn parse_group(line: &str) -> Option<(&str, u32, &str)> {
    let mut fields = line.trim().split(':');
    let name = fields.next()?;
    let _password = fields.next()?;
    Some((
        name,
        fields.next()?.parse().ok()?,
        fields.next().unwrap_or_default(),
    ))
}

fn memberships(group: &str, user: &str) -> Vec<u32> {
    let mut gids: Vec<u32> = group
        .lines()
        .filter_map(parse_group)
        .filter(|(_, _, members)| members.split(',').any(|member| member == user))
        .map(|(_, gid, _)| gid)
        .collect();
    gids.sort_unstable();
    gids.dedup();
    gids
}

fn find_group(group: &str, wanted: &str) -> Result<u32, UserError> {
    let found = group
        .lines()
        .filter_map(parse_group)
        .find(|(name, gid, _)| is_named(name, *gid, wanted));
    match (found, wanted.parse()) {
        (Some((_, gid, _)), _) | (None, Ok(gid)) => Ok(gid),
        (None, Err(_)) => Err(UserError::UnknownGroup(wanted.to_owned())),
    }
}

// xtask: root
#[cfg(test)]
mod tests {
    use super::*;

    const PASSWD: &str =
        "root:x:0:0:root:/root:/bin/sh\nweb:x:33:34:www:/var/www:/bin/false\nbroken\n";
    const GROUP: &str = "root:x:0:\nweb:x:34:\nlogs:x:40:root,web\nextra:x:41:web\n";

    #[test]
    fn users_are_looked_up_in_the_merged_layers() {
        let directory = tempfile::tempdir().unwrap();
        let layers: Vec<PathBuf> = ["low", "top"]
            .iter()
            .map(|name| directory.path().join(name))
            .collect();
        for layer in &layers {
            std::fs::create_dir_all(layer.join("etc")).unwrap();
        }

        // A symlink in one layer to a file of the other, and a file with a whiteout in the upper
        // layer.
        std::fs::write(layers[0].join("etc/real"), PASSWD).unwrap();
        std::os::unix::fs::symlink("/etc/real", layers[1].join("etc/passwd")).unwrap();
        std::fs::write(layers[0].join("etc/group"), GROUP).unwrap();
        let removed = layers[1].join("etc/group");
        rustix::fs::mknodat(
            rustix::fs::CWD,
            removed,
            rustix::fs::FileType::CharacterDevice,
            rustix::fs::Mode::empty(),
            0,
        )
        .unwrap();
        let user = lookup_user(&layers, "web").unwrap();
        assert_eq!((user.uid, user.gid, user.groups), (33, 34, Vec::new()));
        assert!(
            matches!(lookup_user(&layers, "web:logs"), Err(UserError::UnknownGroup(name)) if name == "logs")
        );
    }

    fn check(spec: &str, uid: u32, gid: u32, groups: &[u32], home: Option<&str>) {
        let user = resolve(PASSWD, GROUP, spec).unwrap();
        assert_eq!(
            user,
            User {
                uid,
                gid,
                groups: groups.to_vec(),
                home: home.map(str::to_owned)
            },
            "{spec}"
        );
    }

    #[test]
    fn users_resolve_by_name_and_number() {
        check("", 0, 0, &[40], Some("/root"));
        check("web", 33, 34, &[40, 41], Some("/var/www"));
        check("33", 33, 34, &[40, 41], Some("/var/www"));
        check("1000", 1000, 0, &[], None);
        check("web:logs", 33, 40, &[41], Some("/var/www"));
        check("1000:1001", 1000, 1001, &[], None);
    }

    #[test]
    fn a_number_is_never_a_name() {
        let user = resolve("1000:x:0:0::/root\n", "1001:x:0:\n", "1000:1001").unwrap();
        assert_eq!(
            user,
            User {
                uid: 1000,
                gid: 1001,
                groups: Vec::new(),
                home: None
            }
        );
    }

    #[test]
    fn unknown_names_are_errors() {
        assert!(
            matches!(resolve(PASSWD, GROUP, "nobody"), Err(UserError::UnknownUser(name)) if name == "nobody")
        );
        assert!(
            matches!(resolve(PASSWD, GROUP, "web:none"), Err(UserError::UnknownGroup(name)) if name == "none")
        );
    }
}
