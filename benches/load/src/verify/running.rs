//! Rounds on a cluster that is running already, under the faults of the user's own [`commands`].
//!
//! The cluster may be in use. So each round keeps to a key prefix or a namespace of its own, which
//! is removed afterwards, and nothing is compacted.

mod api;
mod commands;
mod store;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use tokio::time::sleep;

use self::api::Api;
use self::commands::Commands;
use self::store::Store;
use super::round::{Cluster, Round};
use super::{Arguments, FOR_NEW_CLUSTERS, Run};
use crate::access::Access;
use crate::commands::Console;
use crate::signals::Signals;

/// The duration is divided into equal rounds that are no longer.
const ROUND_MAX: Duration = Duration::from_secs(20);
const DURATION_MIN: Duration = Duration::from_secs(1);

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
#[command(group(
    clap::ArgGroup::new("running")
        .args(["endpoints", "kubeconfig"])
        .multiple(true)
        .conflicts_with_all(FOR_NEW_CLUSTERS)
))]
pub(super) struct Flags {
    /// Verify the running store with these comma-separated client URLs, one for each member. With
    /// --kubeconfig, they only tell the leader.
    #[arg(long, value_name = "URLS")]
    endpoints: Option<String>,
    /// With --api: verify the running cluster of this file's current context.
    #[arg(long, value_name = "FILE", requires = "api")]
    kubeconfig: Option<PathBuf>,
    /// Comma-separated URLs of all its API servers [default: the one in the kubeconfig].
    #[arg(long, value_name = "URLS", value_delimiter = ',', requires = "kubeconfig", conflicts_with_all = FOR_NEW_CLUSTERS)]
    servers: Vec<http::Uri>,
    /// Shell command to run after a fifth of each round of a running cluster. KONTIKI_LEADER holds
    /// the leader's name.
    #[arg(long, value_name = "COMMAND", requires = "running", conflicts_with_all = FOR_NEW_CLUSTERS)]
    fault: Option<String>,
    /// Shell command to run after three fifths, also after Ctrl-C, with the same KONTIKI_LEADER.
    #[arg(long, value_name = "COMMAND", requires = "fault", conflicts_with_all = FOR_NEW_CLUSTERS)]
    heal: Option<String>,
    #[command(flatten)]
    access: Access,
}

/// What the clients of a round talk to.
enum Target {
    Store(Box<Store>),
    Api {
        api: Box<Api>,
        store: Option<Box<Store>>,
    },
}

impl Flags {
    /// Only a flag selects a running cluster. `ETCDCTL_ENDPOINTS` and `KUBECONFIG` never do.
    pub(super) fn is_chosen(&self) -> bool {
        self.endpoints.is_some() || self.kubeconfig.is_some()
    }
}

pub(super) async fn verify(arguments: &Arguments, seed: u64, run: &mut Run<'_>) -> Result<()> {
    let mut signals = Signals::listen()?;
    let target = signals.interrupt(Target::connect(arguments)).await?;

    let rounds = arguments
        .duration
        .as_millis()
        .div_ceil(ROUND_MAX.as_millis());
    let rounds = u32::try_from(rounds).context("--duration is too long")?;
    let length = arguments.duration / rounds;

    let start = Instant::now();
    for seed in (0..rounds).map(|round| seed.wrapping_add(round.into())) {
        let scope = format!("{:08x}", rand::random::<u32>());
        let console = Console::open(run.report.is_text());
        let mut commands = Commands::new(&arguments.running, length, &console);
        let playing = target.round(arguments, seed, &scope, &mut commands);
        let played = signals.interrupt(playing).await;

        // No signal interrupts the healing. A further one ends the clean-up.
        let outage = commands.finish().await;
        let cleaned = clean_up(&target, &scope, &mut signals).await;
        // Its lines come before that of the round.
        drop(console);

        let round = match played {
            Ok(round) => Round {
                cluster: Cluster::Running(outage),
                ..round
            },
            Err(error) => {
                let failure = outage.and_then(|outage| outage.failure);
                let cleaning = cleaned.err().map(|error| format!("{error:#}"));
                for warning in failure.into_iter().chain(cleaning) {
                    eprintln!("warning: {warning}");
                }
                return Err(error);
            }
        };
        run.add(&round, start.elapsed())?;
        cleaned?;

        // A further fault could cost the cluster its quorum.
        if round.has_ended_badly() {
            return Ok(());
        }
    }

    run.complete();
    Ok(())
}

async fn clean_up(target: &Target, scope: &str, signals: &mut Signals) -> Result<()> {
    let removal = async {
        match target {
            Target::Store(store) => store.remove(scope).await,
            Target::Api { api, .. } => api.remove(scope).await,
        }
    };

    let removed = signals.interrupt_anew(removal).await;
    removed.with_context(|| match target {
        Target::Store(_) => format!("keys stay below {}/", store::directory(scope)),
        Target::Api { .. } => format!("the namespace {} stays", api::namespace(scope)),
    })
}

impl Target {
    async fn connect(arguments: &Arguments) -> Result<Self> {
        let flags = &arguments.running;
        ensure!(
            arguments.duration >= DURATION_MIN,
            "--duration must be at least 1s for a running cluster"
        );
        ensure!(
            arguments.api == flags.kubeconfig.is_some(),
            "a running API needs both --api and --kubeconfig"
        );
        store::ensure_harmless(&arguments.workloads)?;

        let mut lines = flags.fault.iter().chain(&flags.heal);
        ensure!(
            flags.endpoints.is_some() || !lines.any(|line| line.contains("KONTIKI_LEADER")),
            "the API does not tell its store's leader: KONTIKI_LEADER needs --endpoints too"
        );

        let store = match &flags.endpoints {
            Some(urls) => Some(Box::new(Store::connect(urls, &flags.access).await?)),
            None => None,
        };
        match &flags.kubeconfig {
            Some(path) => Ok(Self::Api {
                api: Box::new(Api::connect(path, &flags.servers).await?),
                store,
            }),
            None => Ok(Self::Store(store.expect("a flag has chosen the cluster"))),
        }
    }

    async fn round(
        &self,
        arguments: &Arguments,
        seed: u64,
        scope: &str,
        commands: &mut Commands<'_>,
    ) -> Result<Round> {
        match self {
            Self::Store(store) => store.round(arguments, seed, scope, commands).await,
            Self::Api { api, store } => {
                api.round(arguments, seed, scope, commands, store.as_deref())
                    .await
            }
        }
    }
}

/// Tries until `attempt` succeeds, and returns its last error once `limit` has passed.
async fn retry<T>(limit: Duration, mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    const PAUSE: Duration = Duration::from_millis(200);

    let deadline = Instant::now() + limit;
    loop {
        match attempt().await {
            Err(_) if Instant::now() < deadline => sleep(PAUSE).await,
            outcome => return outcome,
        }
    }
}
