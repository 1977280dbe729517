//! The format in which a volume travels between agents.
//!
//! A frame is a length and that much JSON. A volume is the [`Frame::File`] of its root, and
//! [`Frame::End`]. A directory's frame is followed by its entries in the order of their names, a
//! regular file's by its data, and both then by [`Frame::Close`]. tar would not do: its readers
//! resolve paths, while here a name is a single component, and a digest ends the stream.

use std::io::{self, Read, Write};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::io::directory::Directory;
use crate::limits::VOLUME_FRAME_BYTES_MAX;

/// Attributes that belong to the machine: its label, and the project of its quota.
const OF_THE_MACHINE: [&[u8]; 2] = [b"security.selinux", b"trusted.kontiki.project"];

/// Unknown fields and variants are refused, so a newer agent's additions are never dropped.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) enum Frame {
    File(File),
    /// Another name of the file at `path`, whose components start below the root.
    HardLink {
        name: Vec<u8>,
        path: Vec<Vec<u8>>,
    },
    /// `len` bytes follow the frame. What no frame covers is a hole.
    Data {
        offset: u64,
        len: u64,
    },
    /// The entries of a directory, or the data of a regular file, end here.
    Close,
    /// The volume is complete, and the sender has computed this digest of it.
    End {
        digest: Vec<u8>,
    },
    /// The sender gives up, for this reason.
    Failed(String),
}

/// An entry of any type, without its contents.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct File {
    /// The name is empty for the root.
    pub name: Vec<u8>,
    /// The mode includes the file's type.
    pub mode: u32,
    pub owner: u32,
    pub group: u32,
    pub modified_s: i64,
    pub modified_ns: i64,
    /// The size of a regular file.
    pub size: u64,
    /// The number of a device.
    pub device: u64,
    /// The target of a symlink.
    pub target: Vec<u8>,
    pub attributes: Vec<Attribute>,
}

/// An extended attribute. ACLs and file capabilities are among them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Attribute {
    pub name: Vec<u8>,
    pub value: Vec<u8>,
}

impl Frame {
    pub(super) fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        let json = serde_json::to_vec(self)?;
        out.write_all(&(json.len() as u64).to_be_bytes())?;
        out.write_all(&json)
    }

    /// Reads the next frame. A [`Self::Failed`] becomes an error.
    pub(super) fn read(input: &mut dyn Read) -> io::Result<Self> {
        let mut len = [0; 8];
        input.read_exact(&mut len)?;
        let len = u64::from_be_bytes(len);
        if len > VOLUME_FRAME_BYTES_MAX {
            return Err(invalid("a file's attributes are too large"));
        }

        let mut json = vec![0; len as usize];
        input.read_exact(&mut json)?;
        match serde_json::from_slice(&json)? {
            Self::Failed(why) => Err(io::Error::other(format!("cannot read the volume: {why}"))),
            frame => Ok(frame),
        }
    }
}

/// Whether an extended attribute of this name is copied with its file.
pub(super) fn travels(attribute: &[u8]) -> bool {
    !OF_THE_MACHINE.contains(&attribute)
}

/// Returns a path to an entry, for the calls that take no descriptor. The pod controls only the last
/// component.
pub(super) fn path_of(parent: &Directory, name: impl AsRef<Path>) -> PathBuf {
    Path::new(&format!("/proc/self/fd/{}", parent.as_fd().as_raw_fd())).join(name)
}

pub(super) fn invalid(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}
