//! Chooses the program to which an upgrade or a rollback leads. Pure.

use anyhow::{Context, Result};

use super::Service;
use crate::upgrade::message::{Description, Runs};
use crate::upgrade::package::Digest;
use crate::upgrade::previous::Previous;

pub(super) enum Target {
    Package(Digest),
    Previous(Previous),
}

impl Target {
    /// A rollback undoes the latest change. After an upgrade that has stopped halfway, the other
    /// machines have older predecessors, and stay as they are.
    pub(super) fn new(package: Option<&Digest>, services: &[Service]) -> Result<Self> {
        if let Some(program) = package {
            return Ok(Self::Package(program.clone()));
        }

        let kept = services
            .iter()
            .filter_map(|it| it.description.previous.as_ref());
        let latest = kept.max_by_key(|previous| previous.replaced_at).context(
            "no machine has kept a previous program: pass the package of the release that you want",
        )?;
        Ok(Self::Previous(latest.clone()))
    }

    pub(super) fn program(&self) -> &Digest {
        match self {
            Self::Package(program) | Self::Previous(Previous { program, .. }) => program,
        }
    }

    /// Returns the release, if a machine has kept the program or runs it.
    pub(super) fn release(&self, services: &[Service]) -> Option<String> {
        let runs_it = |service: &&Service| {
            let Description {
                on_trial, progress, ..
            } = &service.description;
            let is_tried =
                on_trial.as_ref() == Some(self.program()) && progress.runs == Runs::Staged;
            is_tried || service.is_done(self.program())
        };

        match self {
            Self::Package(_) => Some(services.iter().find(runs_it)?.description.version.clone()),
            Self::Previous(previous) => Some(previous.version.clone()),
        }
    }

    pub(super) fn is_available_to(&self, service: &Service) -> bool {
        let Description {
            installed,
            previous,
            ..
        } = &service.description;

        match self {
            Self::Package(_) => true,
            Self::Previous(Previous { program, .. }) => {
                installed == program || previous.as_ref().is_some_and(|it| it.program == *program)
            }
        }
    }
}
