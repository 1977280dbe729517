//! Which cluster a machine belongs to. Names, addresses and keys do not tell: a new cluster may
//! have the old one's.
//!
//! Servers and node agents record it in the file `cluster`, and backups in their manifest. An agent
//! sends its own with each request, and a server refuses those that are not meant for it.

use std::fmt;
use std::path::Path;
use std::str::FromStr;
use std::{fs, io};

use crate::durable;

/// The name of the identity's file in a data directory.
pub const FILE: &str = "cluster";
/// This header is in the requests of node agents, and in the responses to them.
pub const HEADER: &str = "kontiki-cluster";

/// Written as `UID/EPOCH`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterIdentity {
    /// Random, and the same in all backups of the cluster.
    pub uid: String,
    /// Raised by each restore and recovery. 0 while the store is too full to record it.
    pub epoch: u64,
}

/// Why a server must not serve a node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Mismatch {
    #[error("the server belongs to the cluster {server}, and the node to {node}")]
    OtherCluster { server: String, node: String },
    #[error(
        "the server is from before a restore or a recovery: its epoch is {server}, and the node's {node}"
    )]
    EarlierEpoch { server: u64, node: u64 },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not the identity of a cluster")]
pub struct InvalidIdentity;

impl ClusterIdentity {
    /// Whether a server with this identity may serve a `node`.
    ///
    /// # Errors
    /// If the node would take the server's data for the truth about its own pods, and stop them.
    pub fn admits(&self, node: &Self) -> Result<(), Mismatch> {
        if self.uid != node.uid {
            return Err(Mismatch::OtherCluster {
                server: self.uid.clone(),
                node: node.uid.clone(),
            });
        }

        if self.epoch != 0 && node.succeeds(self) {
            return Err(Mismatch::EarlierEpoch {
                server: self.epoch,
                node: node.epoch,
            });
        }
        Ok(())
    }

    /// Whether this is a later epoch of the same cluster.
    pub fn succeeds(&self, other: &Self) -> bool {
        self.uid == other.uid && self.epoch > other.epoch
    }

    /// `None` if the directory records none, as those of release 0.2.0.
    ///
    /// # Errors
    /// When the file is unreadable or damaged. The error names it.
    pub fn read(dir: &Path) -> io::Result<Option<Self>> {
        let file = dir.join(FILE);
        let parse = |text: String| text.trim().parse().map_err(io::Error::other);

        match fs::read_to_string(&file).and_then(parse) {
            Ok(identity) => Ok(Some(identity)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(io::Error::new(
                error.kind(),
                format!("{}: {error}", file.display()),
            )),
        }
    }

    /// # Errors
    /// When the directory cannot be written.
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        durable::write(&dir.join(FILE), format!("{self}\n").as_bytes())
    }
}

impl fmt::Display for ClusterIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.uid, self.epoch)
    }
}

impl FromStr for ClusterIdentity {
    type Err = InvalidIdentity;

    fn from_str(text: &str) -> Result<Self, InvalidIdentity> {
        let (uid, epoch) = text.split_once('/').ok_or(InvalidIdentity)?;

        // It goes into headers, logs and terminals.
        if uid.is_empty()
            || !uid
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        {
            return Err(InvalidIdentity);
        }
        Ok(Self {
            uid: uid.to_owned(),
            epoch: epoch.parse().map_err(|_| InvalidIdentity)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(text: &str) -> ClusterIdentity {
        text.parse().unwrap()
    }

    #[test]
    fn a_server_admits_the_nodes_of_its_own_and_of_earlier_epochs() {
        for (server, node, is_admitted) in [
            ("a/2", "a/2", true),
            ("a/2", "a/1", true),
            ("a/2", "a/3", false),
            ("a/0", "a/3", true),
            ("a/2", "b/2", false),
            ("a/0", "b/0", false),
        ] {
            assert_eq!(
                identity(server).admits(&identity(node)).is_ok(),
                is_admitted,
                "{server} {node}"
            );
        }
    }

    #[test]
    fn a_damaged_file_is_an_error_and_a_missing_one_is_none() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(ClusterIdentity::read(dir.path()).unwrap(), None);

        identity("a-1/7").write(dir.path()).unwrap();
        assert_eq!(
            ClusterIdentity::read(dir.path()).unwrap(),
            Some(identity("a-1/7"))
        );

        for text in ["", "a", "/1", "a/", "a/-1", "a\u{1b}/1"] {
            fs::write(dir.path().join(FILE), text).unwrap();
            let error = ClusterIdentity::read(dir.path()).unwrap_err();
            assert!(
                error
                    .to_string()
                    .ends_with("cluster: not the identity of a cluster"),
                "{text:?}"
            );
        }
    }
}
