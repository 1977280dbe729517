//! `kontiki backup verify`: does what a restore would, in a scratch directory, and reads every
//! object there.
//!
//! Checksums show that a backup is what was written. This also shows that it opens, and that its
//! keys fit its data.

use std::path::Path;

use anyhow::{Context, Result, bail};
use kontiki_admin::stopped::Stopped;
use kontiki_admin::text::print;
use kontiki_control::storage::Storage;
use kontiki_control::storage::encryption::Configuration;
use kontiki_control::storage::encryption::inventory::Inventory;
use kontiki_data_dir::durable;
use kontiki_rules::text::escaped;
use kontiki_store::edge::{self, EdgeConfig};
use kontiki_store::member::Peer;
use kontiki_store::restore::Restore;

use super::restore::unpack;
use super::settings::Destination;
use super::source::{Choice, Input};

/// The name of the member in the scratch directory, which has no listener.
const NAME: &str = "verify";
const PEER_URL: &str = "unix://verify:0";

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub(crate) struct Arguments {
    #[command(flatten)]
    choice: Choice,
    /// The servers' flag of this name, if they have it.
    #[arg(long, value_name = "FILE", value_parser = kontiki_admin::local::encryption_configuration)]
    encryption_provider_config: Option<Configuration>,
    #[command(flatten)]
    destination: Destination,
}

impl Arguments {
    pub(crate) async fn run(&self, data_dir: &Path) -> Result<()> {
        let opened = self.choice.open(&self.destination, data_dir).await?;
        let input = opened.input()?;
        eprintln!("Verifying {}", escaped(&input.title));
        let revision = input.verify()?;

        let inventory = self.restore_and_read(&input, data_dir).await?;
        print(report(&inventory));

        if let Some((key, count)) = inventory.undecryptable.first_key_value() {
            bail!(
                "{count} objects need the encryption key {key:?}, which is missing or wrong: if the servers have \
                 --encryption-provider-config, pass it here too"
            );
        }
        print(format!("The backup restores, at revision {revision}.\n"));
        Ok(())
    }

    async fn restore_and_read(&self, input: &Input<'_>, data_dir: &Path) -> Result<Inventory> {
        let scratch = tempfile::Builder::new().prefix("kontiki-verify-").tempdir();
        let scratch =
            scratch.context("cannot create a scratch directory: TMPDIR names its place")?;
        // Private, since it gets the cluster's keys.
        let dir = scratch.path().join("server");
        durable::create_dir(&dir).with_context(|| format!("cannot create {}", dir.display()))?;

        let options = Restore {
            snapshot: Default::default(),
            data_dir: dir.clone(),
            wal_dir: None,
            name: NAME.to_owned(),
            peers: vec![Peer {
                name: NAME.to_owned(),
                peer_urls: vec![PEER_URL.to_owned()],
            }],
            token: NAME.to_owned(),
            skip_hash_check: false,
            bump_revision: 0,
            mark_compacted: false,
        };
        unpack(&options, input).context("in the scratch directory, whose place TMPDIR names")?;

        // A plain snapshot is restored with the keys of this machine.
        let keys = if input.keys.is_some() { &dir } else { data_dir }.join("pki");
        let stopped = Stopped::lock(&dir, None)?;
        let member = stopped.start().await?;
        let storage = Storage::new(edge::embedded(member.clone(), EdgeConfig::default()));
        let inventory =
            Inventory::take(&storage, &keys, self.encryption_provider_config.as_ref()).await;
        member.shutdown().await;
        inventory.context("cannot read the restored objects")
    }
}

fn report(
    Inventory {
        objects,
        decrypted,
        undecryptable,
        malformed,
    }: &Inventory,
) -> String {
    let mut text: String = objects
        .iter()
        .map(|(resource, count)| format!("{count:8}  {}\n", escaped(resource)))
        .collect();

    let all: usize = objects.values().sum();
    let lost: usize = undecryptable.values().sum();
    text += &format!("{all:8}  objects were read, of which {decrypted} were decrypted\n");
    if lost > 0 {
        text += &format!("{lost:8}  objects cannot be decrypted\n");
    }
    for key in malformed {
        text += &format!(
            "Warning: {} is not an object, so the API leaves it out.\n",
            escaped(key)
        );
    }
    text
}
