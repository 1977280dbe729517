//! What the encryption of Secrets needs from a server: a key for a new cluster, and the data
//! format.

use std::fmt;
use std::path::Path;

use anyhow::Result;
use futures::future::BoxFuture;
use kontiki_control::local_member::LocalMember;
use kontiki_control::storage::encryption;
use kontiki_control::storage::encryption::FORMAT;
use kontiki_data_dir::format;
use kontiki_store::member::Member;
use tokio::sync::watch;

/// Runs before a member starts for the first time. With keys of the cluster's, no older release can
/// be a member, so the format need not wait for the others.
pub fn prepare(data_dir: &Path, creates_key: bool) -> Result<()> {
    let folder = data_dir.join("pki");
    if creates_key {
        encryption::create_key(&folder)?;
    }
    if encryption::is_on(&folder)? && format::open(data_dir)? < FORMAT {
        format::set(data_dir, FORMAT)?;
    }
    Ok(())
}

pub struct Embedded(Member, watch::Receiver<Option<u64>>);

impl Embedded {
    pub fn new(member: Member) -> Self {
        Self(member.clone(), super::steadiness::follow(member))
    }
}

impl fmt::Debug for Embedded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Embedded")
    }
}

impl LocalMember for Embedded {
    fn id(&self) -> u64 {
        self.0.status().id.0
    }

    fn term(&self) -> u64 {
        self.0.leadership().borrow().term.0
    }

    fn steady_revision(&self) -> Option<u64> {
        *self.1.borrow()
    }

    fn quota(&self) -> Option<u64> {
        self.0.quota_bytes().try_into().ok()
    }

    fn connected_members(&self) -> Option<watch::Receiver<Option<usize>>> {
        Some(self.0.connected_members())
    }

    fn request_format(&self, format: u16) -> bool {
        self.0.request_format(format);
        self.0.format() >= format
    }

    fn defragment(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.0.defragment())
    }
}
