//! `kontiki backup restore`: makes this machine the only server of a new cluster with the data of a
//! backup.
//!
//! Everything is verified before the user is asked, and nothing is changed before the answer.

use std::fs::{self, File};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use kontiki_admin::confirm::Confirm;
use kontiki_admin::layout::{ADDRESS_FILE, PEER_PORT};
use kontiki_admin::stopped::{STILL_RUNNING, listens};
use kontiki_admin::{ballast, local, machine, net};
use kontiki_data_dir::{durable, format};
use kontiki_rules::text::escaped;
use kontiki_store::bolt::{Db, status};
use kontiki_store::config::identity;
use kontiki_store::engine;
use kontiki_store::member::{Peer, member_file};
use kontiki_store::restore::{Restore, restore_from};
use kontiki_store::url::Url;
use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;

use super::settings::Destination;
use super::source::{Choice, Input};
use super::swap;
use crate::IsForeign;

/// This file in a node agent's directory has the credentials that the agent had in another cluster.
pub const FORMER_CREDENTIALS: &str = "agent.kubeconfig.before-restore";

/// More than any cluster writes in the long run.
const REVISIONS_PER_MS: i64 = 100;
/// The revision is raised by this much for a clock that is behind.
const BUMP_WITHOUT_CLOCK: i64 = 1_000_000_000;

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub(crate) struct Arguments {
    #[command(flatten)]
    choice: Choice,
    /// Name of the server [default: the host name].
    #[arg(long)]
    name: Option<String>,
    /// Address at which other machines reach this one [default: as for `kontiki server`].
    #[arg(long, value_name = "IP")]
    address: Option<IpAddr>,
    /// For a server that runs with this flag [default: https://ADDRESS:2380].
    #[arg(long, value_name = "URLS", conflicts_with = "address")]
    initial_advertise_peer_urls: Option<String>,
    #[command(flatten)]
    destination: Destination,
    #[command(flatten)]
    confirm: Confirm,
}

impl Arguments {
    pub(crate) async fn run(&self, data_dir: &Path, is_foreign: impl IsForeign) -> Result<()> {
        format::check(data_dir)?;
        let held = data_dir
            .exists()
            .then(|| local::lock(data_dir))
            .transpose()?;
        ensure!(
            !is_state_open(data_dir),
            "{} is in use by a running member: stop it first",
            data_dir.display()
        );
        swap::ensure_possible(data_dir)?;

        let opened = self.choice.open(&self.destination, data_dir).await?;
        self.restore(&opened.input()?, data_dir, held, is_foreign)
            .await
    }

    async fn restore(
        &self,
        input: &Input<'_>,
        data_dir: &Path,
        held: Option<File>,
        is_foreign: impl IsForeign,
    ) -> Result<()> {
        let name = self.name.clone().map_or_else(net::host_name, Ok)?;
        let address = self
            .address
            .or_else(|| recorded_address(data_dir))
            .unwrap_or_else(machine::primary_address);
        let derived = format!("https://{}", SocketAddr::new(address, PEER_PORT));
        let urls = self
            .initial_advertise_peer_urls
            .as_ref()
            .unwrap_or(&derived);
        let parsed = Url::parse_list(urls)
            .map_err(|error| anyhow::anyhow!("invalid peer URLs {urls:?}: {error}"))?;
        ensure!(
            !name.is_empty() && !parsed.is_empty(),
            "the server needs a name and a peer URL"
        );
        let peers = identity::initial_peers(&name, &parsed, "")?;

        eprintln!("Verifying {}", escaped(&input.title));
        let revision = input.verify()?;

        let mut plan = plan(input, revision, &format!("{name} ({urls})"), data_dir);
        plan += &running_servers(input, data_dir).await;
        let foreign_agent = foreign_agent(input, data_dir, is_foreign).await;
        if foreign_agent.is_some() {
            plan += "This machine's node joins the restored cluster, and stops the pods of its present one.\n";
        }

        // On a new machine, there is nothing to lose.
        if data_dir.join("member").exists()
            || data_dir.join("pki").exists()
            || foreign_agent.is_some()
        {
            self.confirm.ask(&plan)?;
        } else {
            print!("{plan}");
        }

        durable::create_dir(data_dir)
            .with_context(|| format!("cannot create {}", data_dir.display()))?;
        let _held = held.map_or_else(|| local::lock(data_dir), Ok)?;
        ballast::release_if_full(data_dir);
        let data_format = match input.manifest {
            Some(manifest) => manifest.data_format,
            // The keys stay, and may be of a later format.
            None if data_dir.join("format").exists() => format::open(data_dir)?,
            None => format::INITIAL,
        };

        eprintln!("Restoring");
        let server = NewServer {
            name,
            peers,
            address,
            data_format,
        };
        server.install(input, revision, data_dir)?;

        if let Some(dir) = foreign_agent {
            let moved = fs::rename(
                dir.join(kontiki_admin::layout::CREDENTIALS),
                dir.join(FORMER_CREDENTIALS),
            );
            moved.with_context(|| {
                format!(
                    "restored, but cannot move the credentials in {} aside",
                    dir.display()
                )
            })?;
        }

        println!("Restored. Start the server as usual, such as with `systemctl start kontiki`.");
        println!(
            "On each other server, run `kontiki reset --server`, and join it again with the command that"
        );
        println!("`kontiki token create --role server` prints here.");
        Ok(())
    }
}

/// The only server of a new cluster.
pub(crate) struct NewServer {
    pub name: String,
    pub peers: Vec<Peer>,
    pub address: IpAddr,
    pub data_format: u16,
}

impl NewServer {
    /// Gives it the data of `input`, which is at `revision`. The caller has locked `data_dir`.
    pub(crate) fn install(self, input: &Input<'_>, revision: i64, data_dir: &Path) -> Result<()> {
        self.install_with(input, revision, data_dir, &|| Ok(()))
    }

    /// Works like [`Self::install`], and runs `before_commit` when the new data is complete.
    pub(crate) fn install_with(
        self,
        input: &Input<'_>,
        revision: i64,
        data_dir: &Path,
        before_commit: &dyn Fn() -> Result<()>,
    ) -> Result<()> {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let options = Restore {
            snapshot: Default::default(),
            data_dir: swap::begin(data_dir)?,
            wal_dir: None,
            name: self.name,
            peers: self.peers,
            // Members of the old cluster, and of any other restore, reject the ids that come from
            // it.
            token: format!("{:x}", rand::random::<u128>()),
            skip_hash_check: false,
            bump_revision: bump(revision, now),
            mark_compacted: true,
        };

        build(&options, input, self.address, self.data_format)
            .and_then(|()| before_commit())
            .inspect_err(|_| swap::abandon(data_dir))?;
        if let Some(aside) = swap::commit(data_dir)? {
            println!(
                "The previous data is in {}. Remove it when you no longer need it.",
                aside.display()
            );
        }
        Ok(())
    }
}

/// The address that the server had, if this machine still has it.
fn recorded_address(data_dir: &Path) -> Option<IpAddr> {
    let recorded = std::fs::read_to_string(data_dir.join(ADDRESS_FILE)).ok()?;
    recorded
        .split_whitespace()
        .next()?
        .parse()
        .ok()
        .filter(|address| machine::is_own(*address))
}

/// A server of an earlier release locks only its state database.
fn is_state_open(data_dir: &Path) -> bool {
    let state = data_dir.join("member/state");
    let Ok(Some(generation)) = engine::current_generation(&state) else {
        return false;
    };
    let lock = File::options()
        .write(true)
        .open(engine::generation_path(&state, generation).join("LOCK"));
    lock.is_ok_and(|lock| {
        fcntl_lock(&lock, FlockOperation::NonBlockingLockExclusive) == Err(Errno::AGAIN)
    })
}

fn plan(input: &Input<'_>, revision: i64, member: &str, data_dir: &Path) -> String {
    let mut plan = format!(
        "This restores revision {revision} into {}, for a new cluster whose only server is {member}.\n\
         Later changes are lost, and nodes stop the pods that were created since. Stop all other servers first.\n",
        data_dir.display()
    );
    if data_dir.join("member").exists() {
        plan += "The present data is moved aside, not deleted.\n";
    }
    if input
        .manifest
        .is_some_and(|manifest| manifest.is_foreign(data_dir))
    {
        plan += "The backup is of ANOTHER CLUSTER than this server.\n";
    }
    if input.keys.is_none() && !data_dir.join("pki").exists() {
        plan += "A snapshot lacks the keys of the `pki` folder: without a copy of it, encrypted Secrets are unreadable.\n";
    }
    plan
}

/// The directory of the agent beside this server, if the restored cluster would not accept its
/// credentials.
async fn foreign_agent(
    input: &Input<'_>,
    data_dir: &Path,
    is_foreign: impl IsForeign,
) -> Option<PathBuf> {
    let dir = local::agent_beside(data_dir)?;
    let ca_pem = input.keys.as_ref()?.get("ca.crt")?;
    is_foreign(&dir, &String::from_utf8_lossy(ca_pem))
        .await
        .then_some(dir)
}

/// A line for each server that this machine or the backup knows of, and that still answers.
async fn running_servers(input: &Input<'_>, data_dir: &Path) -> String {
    // The restore may be the cure for a damaged list.
    let known = member_file::load(&data_dir.join("member")).ok().flatten();
    let mut members = known.map(|list| list.members).unwrap_or_default();
    for saved in Db::open(&*input.snapshot)
        .and_then(|db| status::members(&db))
        .unwrap_or_default()
    {
        if members
            .iter()
            .all(|known| known.peer_urls != saved.peer_urls)
        {
            members.push(saved);
        }
    }
    let answers =
        futures::future::join_all(members.iter().map(|member| listens(&member.peer_urls))).await;

    let mut lines = String::new();
    for (member, _) in members.iter().zip(answers).filter(|(_, is_up)| *is_up) {
        lines += &format!(
            "  {} at {}: {STILL_RUNNING}\n",
            escaped(&member.name),
            escaped(&member.peer_urls.join(","))
        );
    }
    lines
}

fn build(options: &Restore, input: &Input<'_>, address: IpAddr, data_format: u16) -> Result<()> {
    unpack(options, input)?;
    // The server starts at this address, and knows that it may change its peer URL if it is given
    // another.
    if !address.is_loopback() {
        durable::write(
            &options.data_dir.join(ADDRESS_FILE),
            address.to_string().as_bytes(),
        )
        .context("cannot restore")?;
    }
    Ok(format::set(
        &options.data_dir,
        data_format.max(format::INITIAL),
    )?)
}

/// Writes the member's data and the keys into an empty directory.
pub(super) fn unpack(options: &Restore, input: &Input<'_>) -> Result<()> {
    restore_from(options, &*input.snapshot).context("cannot restore")?;

    let Some(keys) = &input.keys else {
        return Ok(());
    };
    let folder = options.data_dir.join("pki");
    durable::create_dir(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
    let write = |(name, key): (&String, &Vec<u8>)| durable::write(&folder.join(name), key);
    keys.iter()
        .try_for_each(write)
        .with_context(|| format!("cannot write to {}", folder.display()))
}

/// How many revisions to skip, so that the new one exceeds any that a client has seen.
///
/// A fixed number would not do: after a second restore of the same backup, clients would know
/// higher ones. So the new revision comes from the clock. It stays below 2⁵³, which clients in
/// JavaScript can represent.
fn bump(revision: i64, since_epoch: Duration) -> i64 {
    let by_clock = i64::try_from(since_epoch.as_millis())
        .unwrap_or(0)
        .saturating_mul(REVISIONS_PER_MS);
    if by_clock > revision {
        by_clock - revision
    } else {
        BUMP_WITHOUT_CLOCK
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_restore_of_a_backup_starts_beyond_what_the_first_has_reached() {
        let (first, hour) = (
            Duration::from_secs(1_800_000_000),
            Duration::from_secs(3600),
        );
        let restored = |revision, time| revision + bump(revision, time);
        let reached = restored(7, first) + 3600 * 50_000;
        assert!(restored(7, first + hour) > reached);
        assert_eq!(
            restored(reached, Duration::ZERO),
            reached + BUMP_WITHOUT_CLOCK
        );
    }
}
