//! `kontiki import --from-kubeconfig`: copies the objects of any cluster through its API.
//!
//! The driver reads both clusters. From what it has read, pure functions [`select`] the objects,
//! [`rewrite`] them for the target and put them in [`order`]. The driver then writes them.
//!
//! Unlike an import from a snapshot, the target stays another cluster: uids, keys and nodes differ,
//! and its controllers run during the copy. Nothing here writes to the source, and a [`Plan`] has
//! no client for it.

#![deny(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "`kontiki_output` has guarded ones"
)]

#[macro_use]
extern crate kontiki_output;

mod clusters;
mod difference;
mod discovery;
mod driver;
mod k3s;
mod limits;
mod loss;
mod mark;
mod needs;
mod object;
mod order;
mod origin;
mod plan;
mod report;
mod rewrite;
mod rollout;
mod select;
mod services;
mod volumes;

use std::fmt;

use self::plan::Decisions;

#[derive(Debug, Default, clap::Args)]
#[group(skip)]
pub struct Options {
    /// Copy only this namespace, with the cluster-wide objects that it needs. May be repeated
    /// [default: all but those of the system]
    #[arg(long = "namespace", short = 'n', value_name = "NAME")]
    namespaces: Vec<String>,
}

/// What a copy would do. Its `Display` is the report.
pub struct Plan {
    target: kube::Client,
    decisions: Decisions,
}

/// Reads both clusters, and changes neither. `accepted` has the names of losses in the report.
///
/// # Errors
/// If a cluster does not answer, both are the same, or the source lacks a chosen namespace. A kind
/// that the source does not list is only reported.
pub async fn plan(
    source: kube::Client,
    target: kube::Client,
    options: &Options,
    accepted: &[String],
) -> anyhow::Result<Plan> {
    let chosen = options.namespaces.iter().cloned().collect();
    let reading = Box::pin(driver::read(source, target.clone(), chosen));
    let clusters = reading.await?;

    let mut decisions = plan::decide(&clusters.source, &clusters.target);
    decisions.accepted = accepted.iter().map(|it| it.trim().to_owned()).collect();
    decisions.objections = Box::pin(driver::try_creations(&target, &decisions.steps)).await?;
    Ok(Plan { target, decisions })
}

impl Plan {
    /// Whether there is nothing to write.
    pub fn is_empty(&self) -> bool {
        self.decisions.steps.is_empty()
    }

    /// The names of the losses that the user has yet to accept.
    pub fn unaccepted(&self) -> Vec<&'static str> {
        let names = self.decisions.losses.keys().map(|loss| loss.name());
        names
            .filter(|name| !self.decisions.accepted.contains(*name))
            .collect()
    }

    /// Whether all kinds could be read, and every object has passed its trial in the target.
    pub fn is_complete(&self) -> bool {
        self.decisions.objections.is_empty() && self.decisions.unread.is_empty()
    }

    /// Writes to the target, and prints its progress.
    ///
    /// # Errors
    /// At the end, if an object was refused or a kind could not be read. Each has been printed.
    pub async fn apply(self) -> anyhow::Result<()> {
        Box::pin(driver::write(self.target, self.decisions)).await
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.decisions.fmt(out)
    }
}
