//! `kontiki bench api`, `pods` and `scale`: benchmarks of any Kubernetes cluster, alone or against
//! a second one.
//!
//! Without `--kubeconfig`, each starts its own `kontiki dev` with three servers. This file has the
//! command line, and turns it into a list of [`Step`]s. The [`driver`] gives each cluster its
//! [`turn`] at each step, and has it cleaned up.

mod admission;
mod agents;
mod api;
mod clean_up;
mod client;
mod cluster;
mod devices;
mod driver;
mod nodes;
mod oci_runtimes;
mod pods;
mod results;
mod scale;
mod turn;

use std::path::PathBuf;

use anyhow::{Context as _, Result};
use clap::ValueEnum;

pub(crate) use self::driver::run;
use self::nodes::Fleet;
use self::turn::{Shrink, Turn};
use crate::report;

#[derive(clap::Subcommand, Clone, Debug)]
pub(crate) enum Benchmark {
    /// Measure the API server and the scheduler, of a new cluster on this machine or of any other.
    Api {
        /// Loads to run [default: all].
        loads: Vec<api::Load>,
        /// Number of requests of the loads create, patch and get.
        #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
        requests: Option<u32>,
        #[command(flatten)]
        common: Common,
    },
    /// Measure how fast pods start, in a new cluster on this machine, which needs root, or in any
    /// other.
    Pods {
        /// Loads to run [default: all].
        loads: Vec<pods::Load>,
        #[command(flatten)]
        options: pods::Options,
        #[command(flatten)]
        common: Common,
    },
    /// Measure a control plane with many simulated nodes, of a new cluster on this machine or of
    /// any other.
    Scale {
        /// Loads to run [default: all].
        loads: Vec<scale::Load>,
        #[command(flatten)]
        options: scale::Options,
        #[command(flatten)]
        common: Common,
    },
}

#[derive(clap::Args, Clone, Debug)]
pub(crate) struct Common {
    /// Measure the cluster of this file's current context instead of a new one. The benchmark works
    /// in namespaces and on simulated nodes of its own, and removes them. It needs an
    /// administrator's rights.
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// The processes of that cluster's control plane and store on this machine, to measure their
    /// CPU time, writes and memory.
    #[arg(long, value_delimiter = ',', requires = "kubeconfig")]
    pids: Vec<u32>,
    /// Kubeconfig of a second cluster to compare with the first.
    #[arg(long, value_name = "FILE")]
    vs: Option<PathBuf>,
    /// Like --pids, for the second cluster.
    #[arg(long, value_name = "PIDS", value_delimiter = ',', requires = "vs")]
    vs_pids: Vec<u32>,
    /// Pairs of runs per comparison.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    pairs: u32,
    /// Runs of each load on a single cluster [default: 1; 3 with --baseline].
    #[arg(long, conflicts_with = "vs", value_parser = clap::value_parser!(u32).range(1..))]
    runs: Option<u32>,
    /// Divide all numbers of objects and requests by this, for a quick run.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    shrink: u32,
    /// Measure nothing, but remove all that benchmarks have created in the cluster. For use after
    /// kill -9.
    #[arg(long, requires = "kubeconfig")]
    clean_up: bool,
    #[command(flatten)]
    reporting: report::Flags,
}

/// A load at one size.
#[derive(Clone, Copy)]
enum Step<'a> {
    Api(api::Load, Option<u32>),
    Pods(pods::Load, &'a pods::Options),
    Scale(scale::Load, Fleet, &'a scale::Options),
}

impl Benchmark {
    fn common(&self) -> &Common {
        let (Self::Api { common, .. } | Self::Pods { common, .. } | Self::Scale { common, .. }) =
            self;
        common
    }

    fn name(&self) -> &'static str {
        match self {
            Self::Api { .. } => "api",
            Self::Pods { .. } => "pods",
            Self::Scale { .. } => "scale",
        }
    }

    fn steps(&self) -> Result<Vec<Step<'_>>> {
        Ok(match self {
            Self::Api {
                loads, requests, ..
            } => or_all(loads)
                .iter()
                .map(|load| Step::Api(*load, *requests))
                .collect(),
            Self::Pods { loads, options, .. } => or_all(loads)
                .iter()
                .map(|load| Step::Pods(*load, options))
                .collect(),
            Self::Scale {
                loads,
                options,
                common,
            } => {
                let mut steps = Vec::new();
                for load in or_all(loads) {
                    let fleets = options.fleets(*load, Shrink(common.shrink))?;
                    steps.extend(
                        fleets
                            .into_iter()
                            .map(|fleet| Step::Scale(*load, fleet, options)),
                    );
                }
                steps
            }
        })
    }
}

fn or_all<T: ValueEnum>(chosen: &[T]) -> &[T] {
    if chosen.is_empty() {
        T::value_variants()
    } else {
        chosen
    }
}

impl Step<'_> {
    async fn run(self, turn: &Turn<'_>) -> Result<()> {
        turn.open().await?;
        match self {
            Self::Api(load, requests) => api::run(load, turn, requests).await,
            Self::Pods(load, options) => pods::run(load, turn, options).await,
            Self::Scale(load, fleet, options) => scale::run(load, turn, fleet, options).await,
        }
    }

    fn value(self) -> clap::builder::PossibleValue {
        let value = match self {
            Self::Api(load, _) => load.to_possible_value(),
            Self::Pods(load, _) => load.to_possible_value(),
            Self::Scale(load, ..) => load.to_possible_value(),
        };
        value.expect("no load is hidden")
    }

    fn name(self) -> String {
        self.value().get_name().to_owned()
    }

    /// What it will do to a cluster, for its owner.
    fn announcement(self) -> String {
        let help = self
            .value()
            .get_help()
            .map(ToString::to_string)
            .unwrap_or_default();
        match self {
            Self::Api(..) | Self::Pods(..) => format!("{}: {help}", self.name()),
            Self::Scale(_, Fleet { nodes, pods, .. }, _) => {
                format!("{}: {help} ({nodes} nodes, {pods} pods)", self.name())
            }
        }
    }

    /// Whether what earlier steps have left in the servers' memory would distort its figures.
    fn wants_new_cluster(self) -> bool {
        use api::Load::{Definitions, Fill, Idle};
        matches!(
            self,
            Self::Api(Idle | Definitions | Fill, _) | Self::Pods(..) | Self::Scale(..)
        )
    }

    /// For `kontiki dev`.
    fn flags(self, is_alone: bool) -> Result<Vec<String>> {
        let Self::Pods(load, options) = self else {
            // Each node takes 256 addresses, so this has room for 16,384.
            return Ok(["--agents=0", "--", "--pod-network=10.128.0.0/10"]
                .map(String::from)
                .into());
        };

        let image = options
            .image
            .as_deref()
            .context("a new cluster needs --image")?;
        let image = image
            .canonicalize()
            .with_context(|| format!("--image {}", image.display()))?;

        let agents = if is_alone && load == pods::Load::Burst {
            2
        } else {
            1
        };
        Ok(vec![
            format!("--agents={agents}"),
            format!("--image=bench={}", image.display()),
        ])
    }
}
