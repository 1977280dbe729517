//! The last known member list, in a small file beside the log and the state.
//!
//! A member whose state is corrupt needs its peers to rebuild it, so their addresses must not be
//! stored only in that state. The flags are no substitute: they may predate added or moved members.
//! The file is replaced atomically.
//!
//! ```text
//! magic 8 | crc32c of the list u32 | list, encoded by [`crate::codec`]
//! ```

use std::io;
use std::path::Path;

use crate::cluster::join::MemberList;
use crate::codec;
use crate::io::disk::disk;

const MAGIC: &[u8; 8] = b"kontikiM";
const HEADER: usize = 12;
const NAME: &str = "members";

/// Replaces the list in `dir` durably. Blocks on the disk.
///
/// # Errors
/// When it cannot be written.
pub fn save(dir: &Path, list: &MemberList) -> io::Result<()> {
    let body = codec::encode(list);
    disk().replace(
        &dir.join(NAME),
        &[&MAGIC[..], &crc32c::crc32c(&body).to_le_bytes(), &body].concat(),
    )
}

/// Loads the list from `dir`, if there is one. Blocks on the disk.
///
/// # Errors
/// When the file is unreadable or corrupt.
pub fn load(dir: &Path) -> io::Result<Option<MemberList>> {
    let bytes = match disk().read(&dir.join(NAME)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read?,
    };

    let damaged = || io::Error::new(io::ErrorKind::InvalidData, "the member list is corrupt");
    let (header, body) = bytes.split_at_checked(HEADER).ok_or_else(damaged)?;
    let (magic, checksum) = header.split_at(MAGIC.len());
    if magic != MAGIC || checksum != crc32c::crc32c(body).to_le_bytes() {
        return Err(damaged());
    }
    codec::decode(body).map(Some).map_err(|_| damaged())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::cluster::join::ListedMember;
    use crate::ids::{ClusterId, MemberId};

    #[test]
    fn the_last_list_is_loaded_and_corruption_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(load(dir.path()).unwrap(), None);
        let listed = |id| ListedMember {
            id: MemberId(id),
            name: format!("m{id}"),
            peer_urls: vec![format!("http://h:{id}")],
        };
        for members in [vec![listed(1)], vec![listed(1), listed(2)]] {
            let list = MemberList {
                cluster: ClusterId(7),
                members,
            };
            save(dir.path(), &list).unwrap();
            assert_eq!(load(dir.path()).unwrap(), Some(list));
        }
        let path = dir.path().join(NAME);
        let whole = fs::read(&path).unwrap();
        let failure = || load(dir.path()).err().map(|error| error.kind());
        for at in 0..whole.len() {
            let mut changed = whole.clone();
            changed[at] ^= 1;
            fs::write(&path, changed).unwrap();
            assert_eq!(failure(), Some(io::ErrorKind::InvalidData), "byte {at}");
            fs::write(&path, &whole[..at]).unwrap();
            assert_eq!(failure(), Some(io::ErrorKind::InvalidData), "{at} bytes");
        }
    }
}
