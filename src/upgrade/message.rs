//! What `kontiki upgrade` and a machine say to each other.
//!
//! A request is one line of JSON, which the bytes of an upload follow. The two sides are of
//! different releases by design, so new fields need defaults.

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::owner::Owner;
use super::package::Digest;
use super::previous::Previous;

/// The path is the same on API servers and node agents.
pub const PATH: &str = "/kontiki/v1/upgrade";

/// The refusal of the verdict `Keep` begins with this text if a repetition will not help.
pub const CANNOT_KEEP: &str = "cannot keep the previous program";

/// The body of a response. The error is a sentence for the operator.
pub type Answer<T> = Result<T, String>;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Request {
    /// Asks for a [`Description`].
    Describe,
    /// Asks for the [`Progress`], which is cheap enough to poll.
    Progress,
    /// Appends the request's payload to the package. Offset 0 begins a new package.
    Upload { offset: u64 },
    /// Checks the uploaded package, and puts its program beside the installed program. The answer
    /// is a [`Release`].
    Stage { package: Digest, program: Digest },
    /// Works like `Stage`, with the machine's [`Previous`] program.
    StagePrevious { program: Digest },
    /// Restarts with the staged program. Without a verdict in time, the trial fails.
    Try {
        program: Digest,
        timeout: Duration,
        #[serde(default)]
        direction: Direction,
    },
    /// Ends the trial. It has no effect if the trial is over.
    Judge(Verdict),
    /// Removes the package and the staged program.
    Discard,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Verdict {
    Keep,
    Revert,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Direction {
    /// To the program of a package, which may be of an older release.
    #[default]
    Forward,
    /// To the previous program.
    Back,
}

/// What a server or a node agent says about its service.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Description {
    pub installation: Installation,
    pub service: ServiceId,
    /// The release of the running program.
    pub version: String,
    /// The checksum of the installed file.
    pub installed: Digest,
    pub owner: Option<Owner>,
    /// Why this service takes no part in upgrades.
    pub exemption: Option<String>,
    /// The program that a guard is trying right now.
    pub on_trial: Option<Digest>,
    pub progress: Progress,
    pub previous: Option<Previous>,
    /// Whether the service is `kontiki up`, whose restart also restarts the other part.
    #[serde(default)]
    pub has_both_parts: bool,
}

/// One program file on one machine. The services that share it are upgraded together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Installation {
    pub host_name: String,
    pub boot_id: String,
    pub program: PathBuf,
}

/// The data directory of a service. The server and the agent of `kontiki up` report the same.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceId(pub PathBuf);

/// How far the upgrade of a service has come.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Progress {
    pub runs: Runs,
    /// Whether a guard is alive, so that the trial's outcome is still open.
    pub is_guarded: bool,
    /// Whether an installation has begun and not ended, so that a package may be half configured.
    pub is_installing: bool,
    /// Why the last trial has failed.
    pub failure: Option<String>,
    /// What keeps the guard from finishing.
    pub waits_for: Option<Wait>,
    /// The process of the server or the agent that answers. It changes if that part crashes.
    pub pid: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Wait {
    /// Another server is down, and this server's restart would cost the quorum.
    Quorum,
    /// Another program holds dpkg's lock.
    PackageLock,
    /// The reason is of a later release.
    #[serde(other)]
    Unknown,
}

/// Which file a service is running.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Runs {
    Installed,
    Staged,
    /// The service runs another file, such as an installed file that has been replaced since.
    Other,
}

/// What a program says about itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Release {
    pub version: String,
    pub architecture: String,
    pub newest_format: u16,
}

impl Release {
    pub fn own() -> Self {
        Self {
            version: crate::version::VERSION.to_owned(),
            architecture: std::env::consts::ARCH.to_owned(),
            newest_format: kontiki_data_dir::format::NEWEST,
        }
    }
}

impl Request {
    pub fn encode(&self, payload: &[u8]) -> Vec<u8> {
        let mut message = serde_json::to_vec(self).expect("a request has no maps or paths");
        message.push(b'\n');
        message.extend_from_slice(payload);
        message
    }

    /// Splits a message into its request and its payload.
    pub fn decode(message: &[u8]) -> serde_json::Result<(Self, &[u8])> {
        let mut parts = message.splitn(2, |byte| *byte == b'\n');
        let request = serde_json::from_slice(parts.next().unwrap_or_default())?;
        Ok((request, parts.next().unwrap_or_default()))
    }
}
