//! The protocol between the agent and a shim: JSON frames prefixed with a 4-byte big-endian length.
//!
//! A shim keeps running the program that started it, so a new agent must support the shims of the
//! previous release: new fields need defaults, and [`VERSION`] changes when that is not enough. A
//! reply carries the number of its request. The shim sends exits on its own, again on each new
//! connection until they are acknowledged.

use std::net::IpAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::error::StartError;
use super::journal::ShimState;
use super::limits::FRAME_SIZE_MAX;
use super::plan::{ContainerKey, ContainerPlan, Exit, Sandbox, SandboxPlan, Started};

pub(super) const VERSION: u32 = 8;
/// The first version that knows [`Call::Exec`], [`Call::Attach`] and [`Call::EndSession`].
pub(super) const HAS_SESSIONS: u32 = 2;
/// The first version that knows [`ContainerPlan::pid_namespace_of`].
pub(super) const SHARES_PIDS: u32 = 3;
/// The first version that knows custom seccomp profiles.
pub(super) const HAS_PROFILES: u32 = 4;
/// The first version that knows [`super::raw_bytes`].
pub(super) const HAS_RAW_BYTES: u32 = 5;
/// The first version that knows [`ContainerPlan::devices`].
pub(super) const HAS_DEVICES: u32 = 6;
/// The first version that knows [`ContainerPlan::hooks`].
pub(super) const HAS_HOOKS: u32 = 7;
/// The first version that knows [`ContainerPlan::apparmor`].
pub(super) const HAS_APPARMOR: u32 = 8;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) number: u64,
    pub(super) call: Call,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Call {
    /// The first request on every connection.
    Hello {
        version: u32,
    },
    CreateSandbox(Box<CreateSandbox>),
    /// Assigns the addresses, once the agent has moved the veth into the shim's network namespace.
    ConfigureNetwork(Vec<Address>),
    /// Gives the sandbox to a pod, and records that in the journal. Until then, the shim exits with
    /// its agent.
    CompleteSandbox {
        request: Box<CreateSandbox>,
        sandbox: Sandbox,
    },
    StartContainer(Box<ContainerPlan>),
    Signal {
        container: String,
        signal: i32,
    },
    Stop {
        container: String,
        grace_ms: u64,
    },
    Kill {
        container: String,
    },
    RemoveContainer {
        container: ContainerKey,
    },
    Acknowledge {
        container: ContainerKey,
    },
    /// Runs a command in a running container. The request's number identifies the session until the
    /// connection ends.
    Exec {
        container: String,
        argv: Vec<String>,
        stdin: bool,
        tty: bool,
    },
    /// Copies the output of a running container to new pipes.
    Attach {
        container: String,
        stdin: bool,
    },
    /// Kills the command of [`Call::Exec`], or ends [`Call::Attach`].
    EndSession {
        session: u64,
    },
    /// The shim kills all containers, replies and exits.
    RemoveSandbox,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct CreateSandbox {
    pub(super) plan: SandboxPlan,
    /// `run_dir/pods/<uid>`, for the journal.
    pub(super) state_dir: PathBuf,
    pub(super) cgroup_parent: PathBuf,
    /// The file with the node's lease.
    pub(super) lease: PathBuf,
}

/// Address configuration of the pod's `eth0`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Address {
    pub(super) address: IpAddr,
    pub(super) gateway: IpAddr,
    pub(super) gateway_mac: [u8; 6],
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Message {
    Reply {
        number: u64,
        answer: Answer,
    },
    Exited {
        container: ContainerKey,
        exit: Exit,
    },
    /// The command of [`Call::Exec`] or the container of [`Call::Attach`] has exited.
    SessionEnded {
        session: u64,
        exit: Exit,
    },
}

/// A descriptor that the shim passes with [`Answer::Session`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Stream {
    /// The write end of the process's stdin.
    Stdin,
    Stdout,
    Stderr,
    /// The master of the process's terminal.
    Terminal,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Answer {
    Done,
    Hello {
        version: u32,
        pid: u32,
        #[serde(rename = "snapshot")]
        state: Box<ShimState>,
    },
    /// `warnings` lists limits that could not be set.
    SandboxCreated {
        warnings: Vec<String>,
    },
    Started(Started),
    NotStarted(StartError),
    /// The descriptors of `streams` arrive, in this order, with the message.
    Session {
        streams: Vec<Stream>,
        /// Whether an attachment ends when its client closes stdin.
        #[serde(default)]
        ends_with_stdin: bool,
    },
    NoContainer,
    Failed(String),
}

/// Serialises a message with its length prefix.
pub(super) fn encode<T: Serialize>(message: &T) -> Vec<u8> {
    let body = serde_json::to_vec(message).expect("invariant: all map keys are strings");
    let length = u32::try_from(body.len()).expect("invariant: a message is smaller than 4 GiB");
    let mut frame = Vec::with_capacity(body.len() + 4);
    frame.extend_from_slice(&length.to_be_bytes());
    frame.extend_from_slice(&body);
    frame
}

#[derive(Debug, thiserror::Error)]
pub(super) enum FrameError {
    #[error("frame of {0} bytes exceeds the limit")]
    TooLarge(usize),
    #[error("malformed message: {0}")]
    Malformed(#[from] serde_json::Error),
}

/// Removes the first complete message from `buffer`.
pub(super) fn decode<T: for<'de> Deserialize<'de>>(
    buffer: &mut Vec<u8>,
) -> Result<Option<T>, FrameError> {
    let Some(header) = buffer.first_chunk::<4>() else {
        return Ok(None);
    };
    let length = u32::from_be_bytes(*header) as usize;
    if length > FRAME_SIZE_MAX {
        return Err(FrameError::TooLarge(length));
    }
    if buffer.len() < 4 + length {
        return Ok(None);
    }

    let message = serde_json::from_slice(&buffer[4..4 + length])?;
    buffer.drain(..4 + length);
    Ok(Some(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_decoded_across_partial_reads() {
        let frame = encode(&Request {
            number: 7,
            call: Call::Hello { version: 1 },
        });
        let mut buffer = Vec::new();
        for byte in &frame[..frame.len() - 1] {
            buffer.push(*byte);
            assert!(decode::<Request>(&mut buffer).unwrap().is_none());
        }
        buffer.extend([frame[frame.len() - 1], 0]);
        assert_eq!(decode::<Request>(&mut buffer).unwrap().unwrap().number, 7);
        assert_eq!(buffer, [0]);
    }

    #[test]
    fn an_oversized_frame_is_rejected() {
        let mut several_large_plans = (20_u32 << 20).to_be_bytes().to_vec();
        decode::<Message>(&mut several_large_plans).unwrap();

        let mut buffer = u32::MAX.to_be_bytes().to_vec();
        assert!(matches!(
            decode::<Request>(&mut buffer),
            Err(FrameError::TooLarge(_))
        ));
    }
}
