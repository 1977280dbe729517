//! The shim's journal, and the state obtained by replaying it.
//!
//! The shim appends each [`Record`] to `run_dir/pods/<uid>/journal` before applying it to its
//! [`ShimState`]. A restarted agent gets that state from a live shim, and replays the journal of a
//! dead one. `/run` is a tmpfs, so journals do not survive a reboot, as their processes do not.

#![allow(clippy::disallowed_methods)]

use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use super::plan::{ContainerKey, ContainerPlan, Exit, Sandbox, SandboxPlan, Started};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Record {
    Sandbox {
        plan: Box<SandboxPlan>,
        sandbox: Sandbox,
    },
    Started {
        key: ContainerKey,
        plan: Box<ContainerPlan>,
        started: Started,
    },
    Exited {
        key: ContainerKey,
        exit: Exit,
    },
    Acknowledged {
        key: ContainerKey,
    },
    Removed {
        key: ContainerKey,
    },
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ShimState {
    pub(super) sandbox: Option<(SandboxPlan, Sandbox)>,
    /// The containers are in start order.
    pub(super) containers: Vec<ContainerRecord>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ContainerRecord {
    pub(super) key: ContainerKey,
    pub(super) plan: ContainerPlan,
    pub(super) started: Started,
    pub(super) exit: Option<Exit>,
    pub(super) acknowledged: bool,
}

impl ShimState {
    pub(super) fn apply(&mut self, record: Record) {
        match record {
            Record::Sandbox { plan, sandbox } => self.sandbox = Some((*plan, sandbox)),
            Record::Started { key, plan, started } => {
                self.containers.push(ContainerRecord {
                    key,
                    plan: *plan,
                    started,
                    exit: None,
                    acknowledged: false,
                });
            }
            Record::Exited { key, exit } => {
                self.edit(&key, |container| container.exit = Some(exit))
            }
            Record::Acknowledged { key } => {
                self.edit(&key, |container| container.acknowledged = true)
            }
            Record::Removed { key } => self.containers.retain(|container| container.key != key),
        }
    }

    fn edit(&mut self, key: &ContainerKey, edit: impl FnOnce(&mut ContainerRecord)) {
        if let Some(container) = self
            .containers
            .iter_mut()
            .find(|container| container.key == *key)
        {
            edit(container);
        }
    }

    /// Exits that the agent has not acknowledged.
    pub(super) fn unacknowledged(&self) -> impl Iterator<Item = (&ContainerKey, &Exit)> {
        let waiting = self
            .containers
            .iter()
            .filter(|container| !container.acknowledged);
        waiting.filter_map(|container| Some((&container.key, container.exit.as_ref()?)))
    }

    /// Replays a dead shim's journal. The last record may be truncated, and is then skipped.
    pub(super) fn read(path: &Path) -> io::Result<Self> {
        let mut state = Self::default();
        for line in std::fs::read(path)?
            .split(|byte| *byte == b'\n')
            .filter(|line| !line.is_empty())
        {
            match serde_json::from_slice(line) {
                Ok(record) => state.apply(record),
                Err(error) => {
                    tracing::warn!(%error, path = %path.display(), "skipping an unreadable journal record")
                }
            }
        }
        Ok(state)
    }
}

/// The journal, open for appending. Never synced, because it must survive the shim and not the
/// machine.
#[derive(Debug)]
pub(super) struct Journal {
    file: File,
    /// What a full disk did not accept. May start in the middle of a record.
    unwritten: Vec<u8>,
}

impl Journal {
    pub(super) fn create(path: &Path) -> io::Result<Self> {
        Ok(Self {
            file: OpenOptions::new()
                .create(true)
                .append(true)
                .mode(0o600)
                .open(path)?,
            unwritten: Vec::new(),
        })
    }

    /// Replaces the journal at `path` by the shortest one that leads to `state`. After a failure
    /// the old one goes on.
    pub(super) fn compact(&mut self, path: &Path, state: ShimState) -> io::Result<()> {
        let draft = path.with_extension("new");
        let mut new = Self::create(&draft)?;
        new.file.set_len(0)?;

        if let Some((plan, sandbox)) = state.sandbox {
            let plan = Box::new(plan);
            new.append(&Record::Sandbox { plan, sandbox })?;
        }
        for container in state.containers {
            let key = || container.key.clone();
            new.append(&Record::Started {
                key: key(),
                plan: Box::new(container.plan),
                started: container.started,
            })?;
            if let Some(exit) = container.exit {
                new.append(&Record::Exited { key: key(), exit })?;
            }
            if container.acknowledged {
                new.append(&Record::Acknowledged { key: key() })?;
            }
        }

        std::fs::rename(draft, path)?;
        *self = new;
        Ok(())
    }

    /// Appends a record. After a failure the next call continues where this one stopped, so that no
    /// record is torn.
    pub(super) fn append(&mut self, record: &Record) -> io::Result<()> {
        serde_json::to_writer(&mut self.unwritten, record)
            .expect("invariant: all map keys are strings");
        self.unwritten.push(b'\n');
        while !self.unwritten.is_empty() {
            match self.file.write(&self.unwritten) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => drop(self.unwritten.drain(..written)),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Parent of the pods' state directories.
pub(super) fn pods_dir(run_dir: &Path) -> PathBuf {
    run_dir.join("pods")
}

/// State directory of a pod's shim: socket, journal, log.
pub(super) fn state_dir(run_dir: &Path, pod_uid: &str) -> PathBuf {
    pods_dir(run_dir).join(pod_uid)
}

/// The inverse of [`state_dir`].
pub(super) fn run_dir_of(state_dir: &Path) -> &Path {
    state_dir.ancestors().nth(2).unwrap_or(state_dir)
}

/// The journal's name in the state directory.
pub(super) const FILE_NAME: &str = "journal";

pub(super) fn key_of(pod_uid: &str, plan: &ContainerPlan) -> ContainerKey {
    ContainerKey {
        pod_uid: pod_uid.to_owned(),
        name: plan.name.clone(),
        attempt: plan.attempt,
        id: plan.id.clone(),
    }
}

/// Combines the result of `waitid` with what the shim knows of the container.
pub(super) fn exit_of(
    code: Option<i32>,
    signal: Option<i32>,
    oom: bool,
    started: SystemTime,
    finished: SystemTime,
) -> Exit {
    let code = code.unwrap_or_else(|| signal.map_or(255, |signal| 128 + signal));
    Exit {
        code,
        signal,
        oom,
        started_at: started,
        finished_at: finished,
    }
}
