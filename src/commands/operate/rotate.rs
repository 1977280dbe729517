//! `kontiki rotate`: starts the replacement of the cluster's keys, and shows its progress.
//!
//! The servers do the work, so nothing is lost when this command ends early. Run again, it finds
//! the same rotation.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail};
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use kontiki_admin::confirm::Confirm;
use kontiki_admin::{local, net};
use kontiki_control::rotation::{Phase, Record, State, Target};
use kontiki_control::storage::Storage;
use kontiki_rules::text::escaped;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Shorter waits are not worth a line.
const REPEAT_INTERVAL: Duration = Duration::from_secs(2);
/// Time for all servers to answer before anything is changed.
const CHECK_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    /// The keys to replace [default: all]. `encryption-key` also turns the encryption of Secrets
    /// on.
    #[arg(value_name = "KEY", value_parser = PossibleValuesParser::new(Target::ALL.map(Target::name)).map(target))]
    keys: Vec<Target>,
    /// Retire old keys without waiting for nodes and pods. Those that still depend on one lose
    /// their access.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    confirm: Confirm,
    #[command(flatten)]
    intent: local::Intent,
    #[command(flatten)]
    server: local::Server,
}

fn target(name: String) -> Target {
    Target::ALL
        .into_iter()
        .find(|target| target.name() == name)
        .expect("clap allows only these names")
}

pub fn run(arguments: &Arguments) -> Result<()> {
    arguments.intent.check(&arguments.server)?;
    net::current_thread()?.block_on(arguments.rotate())
}

impl Arguments {
    async fn rotate(&self) -> Result<()> {
        let mut wanted = Vec::from_iter(Target::ALL);
        wanted.retain(|target| self.keys.is_empty() || self.keys.contains(target));
        let storage = self.connect().await?;
        let state = State::read(&storage)
            .await
            .context("the cluster needs a quorum of its servers")?;

        if let Some(record) = state
            .record
            .as_ref()
            .filter(|record| record.phase != Phase::Check)
        {
            println!(
                "Following the unfinished rotation of {}.",
                names(&record.targets())
            );
            if self.force && !record.is_forced {
                self.confirm.ask(FORCE)?;
            }
            self.follow(storage).await;
            wanted.retain(|target| !record.targets().contains(target));
            if !self.keys.is_empty() && !wanted.is_empty() {
                bail!(
                    "it did not include {0}: run `kontiki rotate {0}` if you still want that",
                    names(&wanted)
                );
            }
            return Ok(());
        }

        self.confirm
            .ask(&plan(&wanted, state.encrypts(), self.force))?;
        self.start(&storage, &wanted).await?;
        println!(
            "The servers go on by themselves if you interrupt this command. Run it again to see how far they are."
        );
        self.follow(storage).await;
        Ok(())
    }

    async fn connect(&self) -> Result<Storage> {
        Ok(Storage::over(self.server.store().await?))
    }

    /// Starts the rotation once all servers have answered.
    async fn start(&self, storage: &Storage, wanted: &[Target]) -> Result<()> {
        let deadline = Instant::now() + CHECK_TIMEOUT;
        loop {
            let state = State::read(storage).await?;
            let laggards = state.laggards();
            match &state.record {
                Some(record) if record.phase != Phase::Check => {
                    if self
                        .keys
                        .iter()
                        .any(|target| !record.targets().contains(target))
                    {
                        bail!(
                            "a rotation of {} has just begun: try again after it",
                            names(&record.targets())
                        );
                    }
                    return Ok(());
                }
                Some(_) if laggards.is_empty() => {
                    // If a key cannot be rotated, this deletes the record of the check.
                    let possible = self.possible(&state, wanted);
                    let record = possible
                        .as_ref()
                        .ok()
                        .and_then(|all| Record::new(all, Phase::Create, self.force));
                    if state.set_record(storage, record.as_ref()).await? {
                        return possible.map(drop);
                    }
                }
                Some(_) if Instant::now() > deadline => {
                    state.set_record(storage, None).await?;
                    bail!(
                        "nothing was changed, because these servers are down or run an older release: {}. Start or \
                         upgrade them, or remove them with `kontiki member remove`",
                        laggards.join(", ")
                    );
                }
                Some(_) => tokio::time::sleep(POLL_INTERVAL).await,
                // First a check that changes no key: every server has to report on it.
                None => drop(
                    state
                        .set_record(storage, Record::new(wanted, Phase::Check, false).as_ref())
                        .await?,
                ),
            }
        }
    }

    /// Leaves out keys that the operator manages. To name one is an error.
    fn possible(&self, state: &State, wanted: &[Target]) -> Result<Vec<Target>> {
        let mut possible = Vec::new();
        for target in wanted {
            let reason = |(id, name)| Some((name, state.reports.get(id)?.unmanaged.get(target)?));
            match state.members.iter().find_map(reason) {
                Some((server, why)) if self.keys.is_empty() => {
                    println!(
                        "{}",
                        escaped(&format!(
                            "{target}: skipped because of the server {server}: {why}"
                        ))
                    );
                }
                Some((server, why)) => {
                    bail!("cannot rotate {target} because of the server {server}: {why}")
                }
                None => possible.push(*target),
            }
        }
        Ok(possible)
    }

    /// Prints each change until the rotation is over. Outlasts restarts of this machine's server.
    async fn follow(&self, mut storage: Storage) {
        let mut shown = String::new();
        let mut shown_at = Instant::now();
        loop {
            let (step, line) = match self.progress(&storage).await {
                Ok(Some(record)) => (record.doing(), record.to_string()),
                Ok(None) => break,
                Err(_) => {
                    // The files may name a new CA by now.
                    storage = self.connect().await.unwrap_or(storage);
                    (
                        String::new(),
                        "waiting for the server on this machine".to_owned(),
                    )
                }
            };

            // A new step is shown at once, and its details only if it takes long.
            let next = if shown.starts_with(&step) {
                line
            } else {
                step.clone()
            };
            if next != shown && (next == step || shown_at.elapsed() > REPEAT_INTERVAL) {
                println!("{}", escaped(&next));
                shown = next;
                shown_at = Instant::now();
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }

        let end_s = State::read(&storage)
            .await
            .ok()
            .and_then(|state| state.token_key_end_s);
        let left = end_s.and_then(|end_s| {
            (UNIX_EPOCH + Duration::from_secs(end_s))
                .duration_since(SystemTime::now())
                .ok()
        });
        if let Some(left) = left {
            let minutes = left.as_secs().div_ceil(60);
            println!("Old tokens stay valid for {minutes} minutes, while pods renew theirs.");
        }
        println!(
            "Done. Earlier backups have the old keys: save a new one with `kontiki backup save`."
        );
    }

    async fn progress(&self, storage: &Storage) -> Result<Option<Record>> {
        let state = State::read(storage).await?;
        let record = state
            .record
            .clone()
            .filter(|record| record.phase != Phase::Check);
        if let Some(mut record) = record
            .clone()
            .filter(|record| self.force && !record.is_forced)
        {
            record.is_forced = true;
            state.set_record(storage, Some(&record)).await?;
        }
        Ok(record)
    }
}

const FORCE: &str = "With --force, nodes that have not renewed their certificates must join again, and running pods \
                     are refused by the API until their tokens are renewed.";

fn plan(targets: &[Target], encrypts: bool, is_forced: bool) -> String {
    let effect = |target: &Target| match target {
        Target::StoreCa => {
            "replaces the store's CA. Copies of its client certificate on other machines stop working."
        }
        Target::EncryptionKey if encrypts => {
            "encrypts all Secrets with a new key, and deletes the old key and the store's history. Only backups keep \
             the old key, so Secrets in earlier plain snapshots become unreadable."
        }
        Target::EncryptionKey => {
            "turns the encryption of Secrets on, and deletes the store's history. From then on, releases that read \
             only data format 2 cannot run this cluster, and a snapshot needs the key in pki/encryption.yaml."
        }
        Target::Ca => {
            "replaces the cluster's CA. Existing join tokens, all kubeconfigs but each server's own, and node agents \
             that were started with --kubeconfig stop working. Waits until all nodes have renewed their certificates."
        }
        Target::TokenKey => {
            "replaces the key of ServiceAccount tokens. Tokens that were copied out of the cluster stop working once \
             pods have renewed theirs, usually within an hour."
        }
    };

    let lines = targets
        .iter()
        .map(|target| format!("{target}: {}", effect(target)));
    lines
        .chain(is_forced.then(|| FORCE.to_owned()))
        .collect::<Vec<_>>()
        .join("\n")
}

fn names(targets: &[Target]) -> String {
    targets
        .iter()
        .map(|target| target.name())
        .collect::<Vec<_>>()
        .join(" ")
}
