//! Replaces the cluster's keys while it runs, and brings keys to the servers that lack them.
//!
//! A [`Record`] in the store takes one key after another through the [`Phase`]s. Every server does
//! what the phase asks (`follow.rs`) and says so in its [`Report`]. The leader moves on once all
//! members have (`lead.rs`). No step depends on anything but the store and the disks, so any server
//! may stop at any time. `kontiki rotate` only starts and shows.
//!
//! The encryption key and the store's CA must not be in snapshots, so they travel sealed
//! (`sealed.rs`).

mod clients;
mod follow;
mod lead;
mod rewrite;
mod sealed;
mod state;

use std::fmt;

use serde::{Deserialize, Serialize};

pub(crate) use self::follow::{Follower, Settings};
pub use self::state::{Report, State};
pub use crate::local_member::LocalMember;
use crate::storage::Storage;

/// The keys that can be replaced, in the order in which they are. The store's CA comes first,
/// because a server that has been removed could ask for the others with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Target {
    StoreCa,
    EncryptionKey,
    Ca,
    TokenKey,
}

impl Target {
    pub const ALL: [Self; 4] = [Self::StoreCa, Self::EncryptionKey, Self::Ca, Self::TokenKey];

    pub fn name(self) -> &'static str {
        match self {
            Self::StoreCa => "store-ca",
            Self::EncryptionKey => "encryption-key",
            Self::Ca => "ca",
            Self::TokenKey => "token-key",
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    /// Servers only answer, which shows that they run and know rotations. The command ends this
    /// phase.
    Check,
    /// The leader makes the new key.
    Create,
    /// Servers accept the new key.
    Trust,
    /// Servers sign or encrypt with it.
    Use,
    /// Objects, nodes and pods move to it.
    Migrate,
    /// Servers forget the old key. For a token key that pods still hold, the time of that is set.
    Retire,
}

/// An unfinished rotation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// What is being replaced now.
    pub target: Target,
    /// What follows.
    pub queue: Vec<Target>,
    pub phase: Phase,
    /// Unique to this phase of this rotation. Reports repeat it.
    step: String,
    /// The name of the new key, if it is not kept in the store.
    new: Option<String>,
    /// When the phase began, as Unix time.
    since_s: u64,
    /// Retire old keys without waiting for nodes and pods.
    pub is_forced: bool,
    /// What the leader waits for, in words.
    pub waiting: String,
}

impl Record {
    /// Begins the rotation of these keys. `None` if there are none.
    pub fn new(targets: &[Target], phase: Phase, is_forced: bool) -> Option<Self> {
        let (target, queue) = targets.split_first()?;
        Some(Self {
            target: *target,
            queue: queue.to_vec(),
            phase,
            step: crate::clock::new_uid(),
            new: None,
            since_s: crate::clock::unix_s(),
            is_forced,
            waiting: String::new(),
        })
    }

    /// The keys that are still to be replaced.
    pub fn targets(&self) -> Vec<Target> {
        [&[self.target], &self.queue[..]].concat()
    }

    fn at(&self, phase: Phase) -> Self {
        let mut next =
            Self::new(&self.targets(), phase, self.is_forced).expect("there is a target");
        // Going back to `Create` abandons the new key.
        if phase > Phase::Create {
            next.new.clone_from(&self.new);
        }
        next
    }

    /// The phase, in words.
    pub fn doing(&self) -> String {
        let doing = match (self.phase, self.target) {
            (Phase::Check, _) => "checking the servers",
            (Phase::Create, _) => "creating the new key",
            (Phase::Trust, _) => "distributing the new key",
            (Phase::Use, _) => "switching to the new key",
            (Phase::Migrate, Target::EncryptionKey) => "rewriting Secrets",
            (Phase::Migrate, _) => "moving clients to the new key",
            (Phase::Retire, Target::TokenKey) => "finishing",
            (Phase::Retire, _) => "retiring the old key",
        };
        format!("{}: {doing}", self.target)
    }
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.doing())?;
        if self.waiting.is_empty() {
            Ok(())
        } else {
            write!(f, ", waiting for {}", self.waiting)
        }
    }
}

/// Describes the unfinished rotation. `None` if there is none, or if the store does not answer.
pub async fn in_progress(storage: &Storage) -> Option<String> {
    Some(State::read(storage).await.ok()?.record?.to_string())
}

/// Why a step has failed. It is tried again.
#[derive(Debug, thiserror::Error)]
pub enum RotationError {
    #[error(transparent)]
    Store(#[from] crate::storage::StoreFailure),
    #[error(transparent)]
    Pki(#[from] kontiki_auth::pki::PkiError),
    #[error(transparent)]
    Api(#[from] kontiki_schema::status::ApiError),
    #[error("{0}")]
    Invalid(String),
}
