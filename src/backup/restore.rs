//! `kontiki backup restore`: makes this machine the only server of a new cluster with the data of a backup.
//!
//! Everything is verified before the user is asked, and nothing is changed before the answer.

use std::fs::File;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, bail, ensure};
use kontiki_data_dir::{durable, format};
use kontiki_rules::text::escaped;
use kontiki_store::bolt::{Db, Source, trailer};
use kontiki_store::config::identity;
use kontiki_store::config::url::Url;
use kontiki_store::io::{engine, member_list};
use kontiki_store::restore::{Restore, restore_from};
use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;

use super::catalog::{self, Name};
use super::file::{Backup, Keys, is_backup, verify_snapshot};
use super::s3::{self, Bucket};
use super::settings::{Destination, Record};
use super::{Progress, list, swap};
use crate::confirm::Confirm;
use crate::recover::{STILL_RUNNING, listens};
use crate::server::{ADDRESS_FILE, PEER_PORT};
use crate::{local, machine, net};

/// More than any cluster writes in the long run.
const REVISIONS_PER_MS: i64 = 100;
/// For a clock that is behind.
const BUMP_WITHOUT_CLOCK: i64 = 1_000_000_000;

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    /// A backup or a snapshot: its file, its name in `backup list`, or its s3:// URL. A directory or a prefix stands
    /// for the newest backup in it [default: --backup-dir].
    backup: Option<String>,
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

/// What a restore reads.
struct Input<'a> {
    snapshot: &'a dyn Source,
    /// `None` for a plain snapshot.
    keys: Option<Keys>,
    data_format: u16,
    /// Where it comes from, and what it says about itself.
    title: String,
}

impl Arguments {
    pub async fn run(&self, data_dir: &Path) -> Result<()> {
        format::check(data_dir)?;
        let held = data_dir.exists().then(|| local::lock(data_dir)).transpose()?;
        ensure!(!is_state_open(data_dir), "{} is in use by a running member: stop it first", data_dir.display());
        // The restore may be the cure for a damaged directory.
        let recorded = Record::load(data_dir).unwrap_or_default().destination;
        let destination = self.destination.or(&recorded);
        let (location, file) = find(self.backup.as_deref(), &destination, data_dir).await?;
        if !is_backup(&file) {
            let is_snapshot = trailer::is_present(file.metadata()?.len()) && Db::open(&file).is_ok();
            ensure!(is_snapshot, "{location} is neither a backup nor a complete snapshot");
            let title = format!("the snapshot {location}");
            // The keys stay, and may be of a later format.
            let data_format = if data_dir.join("format").exists() { format::open(data_dir)? } else { format::INITIAL };
            let input = Input { snapshot: &file, keys: None, data_format, title };
            return self.restore(&input, data_dir, held).await;
        }
        let backup = Backup::open(file, || destination.passphrase()).context(location.clone())?;
        let (manifest, contents) = (&backup.manifest, backup.contents());
        let (member, release) = (escaped(&manifest.member), escaped(&manifest.release));
        ensure!(manifest.data_format <= format::NEWEST, "{location} has a newer data format: use release {release}");
        if manifest.encryption.is_none() && destination.backup_passphrase_file.is_some() {
            eprintln!("Warning: this backup is not encrypted, so the passphrase does not prove where it comes from.");
        }
        let keys = Some(contents.keys().context(location.clone())?);
        let title = format!("{location}, taken on {member} at {}", catalog::timestamp(manifest.unix_s));
        self.restore(&Input { snapshot: &contents, keys, data_format: manifest.data_format, title }, data_dir, held)
            .await
    }

    async fn restore(&self, input: &Input<'_>, data_dir: &Path, held: Option<File>) -> Result<()> {
        let name = self.name.clone().map_or_else(net::host_name, Ok)?;
        let address = self.address.or_else(|| recorded_address(data_dir)).unwrap_or_else(machine::primary_address);
        let derived = format!("https://{}", SocketAddr::new(address, PEER_PORT));
        let urls = self.initial_advertise_peer_urls.as_ref().unwrap_or(&derived);
        let parsed = Url::parse_list(urls).map_err(|error| anyhow::anyhow!("invalid peer URLs {urls:?}: {error}"))?;
        ensure!(!name.is_empty() && !parsed.is_empty(), "the server needs a name and a peer URL");
        let peers = identity::initial_peers(&name, &parsed, "")?;
        eprintln!("Verifying {}", escaped(&input.title));
        let revision = verify_snapshot(input.snapshot).with_context(|| format!("cannot use {}", input.title))?;
        let plan = plan(input, revision, &format!("{name} ({urls})"), data_dir) + &running_servers(data_dir).await;
        // On a new machine, there is nothing to lose.
        if data_dir.join("member").exists() || data_dir.join("pki").exists() {
            self.confirm.ask(&plan)?;
        } else {
            print!("{plan}");
        }
        durable::create_dir(data_dir).with_context(|| format!("cannot create {}", data_dir.display()))?;
        let _held = held.map_or_else(|| local::lock(data_dir), Ok)?;
        let order = Restore {
            snapshot: Default::default(),
            data_dir: swap::begin(data_dir)?,
            wal_dir: None,
            name,
            peers,
            // Members of the old cluster, and of any other restore, reject the ids that come from it.
            token: format!("{:x}", rand::random::<u128>()),
            skip_hash_check: false,
            bump_revision: bump(revision, SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()),
            mark_compacted: true,
        };
        eprintln!("Restoring");
        build(&order, input, address).inspect_err(|_| swap::abandon(data_dir))?;
        if let Some(aside) = swap::commit(data_dir)? {
            println!("The previous data is in {}. Remove it when you no longer need it.", aside.display());
        }
        println!("Restored. Start the server as usual, such as with `systemctl start kontiki`.");
        println!("On each other server, run `kontiki reset --server`, and join it again with the command that");
        println!("`kontiki token create --role server` prints here.");
        Ok(())
    }
}

/// The address that the server had, if this machine still has it.
fn recorded_address(data_dir: &Path) -> Option<IpAddr> {
    let recorded = std::fs::read_to_string(data_dir.join(ADDRESS_FILE)).ok()?;
    recorded.split_whitespace().next()?.parse().ok().filter(|address| machine::is_own(*address))
}

/// A server of an earlier release locks only its state database.
fn is_state_open(data_dir: &Path) -> bool {
    let state = data_dir.join("member/state");
    let Ok(Some(generation)) = engine::current_generation(&state) else { return false };
    let lock = File::options().write(true).open(engine::generation_path(&state, generation).join("LOCK"));
    lock.is_ok_and(|lock| fcntl_lock(&lock, FlockOperation::NonBlockingLockExclusive) == Err(Errno::AGAIN))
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
    if input.keys.is_none() && !data_dir.join("pki").exists() {
        plan +=
            "A snapshot lacks the keys of the `pki` folder: without a copy of it, encrypted Secrets are unreadable.\n";
    }
    plan
}

/// A line for each server that this machine knows of and that still answers.
async fn running_servers(data_dir: &Path) -> String {
    // The restore may be the cure for a damaged list.
    let known = member_list::load(&data_dir.join("member")).ok().flatten();
    let members = known.map(|list| list.members).unwrap_or_default();
    let answers = futures::future::join_all(members.iter().map(|member| listens(&member.peer_urls))).await;

    let mut lines = String::new();
    for (member, _) in members.iter().zip(answers).filter(|(_, is_up)| *is_up) {
        lines += &format!("  {} at {}: {STILL_RUNNING}\n", escaped(&member.name), escaped(&member.peer_urls.join(",")));
    }
    lines
}

fn build(order: &Restore, input: &Input<'_>, address: IpAddr) -> Result<()> {
    restore_from(order, input.snapshot).context("cannot restore")?;
    // The server starts at this address, and knows that it may change its peer URL if it is given another.
    if !address.is_loopback() {
        durable::write(&order.data_dir.join(ADDRESS_FILE), address.to_string().as_bytes()).context("cannot restore")?;
    }
    format::set(&order.data_dir, input.data_format.max(format::INITIAL))?;
    let Some(keys) = &input.keys else { return Ok(()) };
    let folder = order.data_dir.join("pki");
    durable::create_dir(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
    let write = |(name, key): (&String, &Vec<u8>)| durable::write(&folder.join(name), key);
    keys.iter().try_for_each(write).with_context(|| format!("cannot write to {}", folder.display()))
}

/// How many revisions to skip, so that the new one exceeds any that a client has seen.
///
/// A fixed number would not do: after a second restore of the same backup, clients would know higher ones. So the new
/// revision comes from the clock. It stays below 2⁵³, which clients in JavaScript can represent.
fn bump(revision: i64, since_epoch: Duration) -> i64 {
    let by_clock = i64::try_from(since_epoch.as_millis()).unwrap_or(0).saturating_mul(REVISIONS_PER_MS);
    if by_clock > revision { by_clock - revision } else { BUMP_WITHOUT_CLOCK }
}

/// The location and the file of a backup or a snapshot.
async fn find(wanted: Option<&str>, destination: &Destination, data_dir: &Path) -> Result<(String, File)> {
    if let Some(url) = wanted.filter(|wanted| wanted.starts_with("s3://")) {
        let remote = Destination { backup_s3: Some(s3::check_url(url)?), ..destination.clone() };
        return download(&remote.bucket()?.expect("it has a URL"), "", data_dir).await;
    }
    let directory = destination.directory(data_dir);
    let path = match wanted {
        None => directory,
        Some(path) if Path::new(path).exists() => path.into(),
        Some(name) if directory.join(name).is_file() => directory.join(name),
        Some(name) => match Name::parse(name).map(|_| destination.bucket()).transpose()?.flatten() {
            Some(bucket) => return download(&bucket, name, data_dir).await,
            None => bail!("there is no file {name}, neither here nor in {}", directory.display()),
        },
    };
    let path = if path.is_dir() || wanted.is_none() {
        let missing = || format!("no backups in {}: name a file or an s3:// URL", path.display());
        path.join(&list::newest(&list::local(&path)?)?.with_context(missing)?.name)
    } else {
        path
    };
    let file = File::open(&path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok((path.display().to_string(), file))
}

/// Fetches `name`. The empty name is the bucket's prefix: an object, or else the newest backup below it.
async fn download(bucket: &Bucket, name: &str, data_dir: &Path) -> Result<(String, File)> {
    // Some servers present a prefix as an empty object.
    let (name, size) = match bucket.size(name).await?.filter(|size| *size > 0) {
        Some(size) => (name.to_owned(), size),
        None if name.is_empty() => {
            let newest = bucket.list().await?.pop().with_context(|| format!("no backup at {}", bucket.url("")))?;
            (newest.0.to_string(), newest.1)
        }
        None => bail!("no backup at {}", bucket.url(name)),
    };
    // On the disk of the data, because /tmp may be small. The file has no name, so it never outlives the process.
    let place = data_dir.ancestors().find(|dir| dir.is_dir()).unwrap_or(Path::new("."));
    let file = tempfile::tempfile_in(place).with_context(|| format!("cannot write to {}", place.display()))?;
    bucket.download(&name, size, &file, Progress::shown()).await?;
    Ok((bucket.url(&name), file))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_restore_of_a_backup_starts_beyond_what_the_first_has_reached() {
        let (first, hour) = (Duration::from_secs(1_800_000_000), Duration::from_secs(3600));
        let restored = |revision, time| revision + bump(revision, time);
        let reached = restored(7, first) + 3600 * 50_000;
        assert!(restored(7, first + hour) > reached);
        assert_eq!(restored(reached, Duration::ZERO), reached + BUMP_WITHOUT_CLOCK);
    }
}
