//! What a member knows of itself and its cluster, with or without quorum: the peer port's `/status`
//! page.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::cluster::join::ListedMember;
use crate::ids::{ClusterId, LogIndex, MemberId};
use crate::maintenance::usage::Usage;

/// The page's path. Like `/members`, it requires a member's certificate.
pub const OVERVIEW_PATH: &str = "/status";

/// JSON. Other releases read it, so new fields need defaults.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Overview {
    pub id: MemberId,
    pub cluster: ClusterId,
    pub leader: Option<MemberId>,
    pub term: Option<u64>,
    pub committed: LogIndex,
    pub applied: LogIndex,
    /// How long the log's current write has waited for the disk.
    pub disk_wait: Duration,
    /// For how long it has led without committing any of its entries, if that is too long.
    pub standstill: Option<Duration>,
    /// Whether the member's disk is older than what it has promised, and it has not caught up yet.
    pub is_rolled_back: bool,
    /// Members that its small messages reach, but its large ones do not, or too slowly.
    pub degraded_links: Vec<MemberId>,
    pub members: Vec<ListedMember>,
    /// The members that count for the quorum.
    pub voters: Vec<MemberId>,
    pub size_bytes: u64,
    pub usage: Usage,
    /// `None` is no limit.
    pub quota_bytes: Option<u64>,
    /// The alarms of this member, by etcd's names.
    pub alarms: Vec<String>,
    pub format: u16,
    /// A note from the program that embeds the member.
    pub note: serde_json::Value,
}
