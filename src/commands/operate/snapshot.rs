//! `kontiki snapshot`: saves a snapshot of a running member, inspects it, and restores it to a new
//! cluster.
//!
//! Snapshots are interchangeable with etcd's, and the flags are those of `etcdctl` and `etcdutl`.

use std::fs::{self, File};
use std::io::{IsTerminal, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use kontiki_admin::etcd::{Access, Connection};
use kontiki_admin::net;
use kontiki_admin::text::size;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::maintenance_client::MaintenanceClient;
use kontiki_control::rotation;
use kontiki_control::storage::Storage;
use kontiki_etcd_client::locate::{Choice, Store};
use kontiki_store::bolt::status::{self, Status};
use kontiki_store::bolt::{Db, trailer};
use kontiki_store::config::identity;
use kontiki_store::member::Peer;
use kontiki_store::restore::{Restore, Restored, restore};
use kontiki_store::url::Url;

use crate::commands::nearby;

/// A member without quorum gives snapshots, but does not say whether Secrets are encrypted.
const KEYS_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Clone, Debug)]
enum Command {
    /// Save a snapshot of a running member, Kontiki's or etcd's, to a file.
    Save(Save),
    /// Verify a snapshot and show its revision, key count and size.
    Status(StatusOf),
    /// Create a member's data directory from a snapshot. Use the same snapshot for all members of
    /// the new cluster.
    Restore(RestoreTo),
}

#[derive(clap::Args, Clone, Debug)]
struct Save {
    #[command(flatten)]
    member: Choice,
    #[command(flatten)]
    access: Access,
    /// The file to write.
    file: PathBuf,
}

#[derive(clap::Args, Clone, Debug)]
struct StatusOf {
    /// Output format.
    #[arg(short = 'w', long, visible_alias = "output", default_value = "table")]
    write_out: Format,
    /// The snapshot.
    file: PathBuf,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug)]
enum Format {
    Simple,
    Json,
    Table,
}

#[derive(clap::Args, Clone, Debug)]
struct RestoreTo {
    /// A snapshot, or with --skip-hash-check `member/snap/db` of an etcd that was shut down
    /// cleanly.
    file: PathBuf,
    /// Directory to create; must not exist or be empty [default: NAME.etcd].
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// Directory for the log; must not exist [default: inside the data directory].
    #[arg(long)]
    wal_dir: Option<PathBuf>,
    /// Name of this member.
    #[arg(long, default_value = "default")]
    name: String,
    /// All members of the new cluster: name=url,name=url [default: this member alone].
    #[arg(long, default_value = "")]
    initial_cluster: String,
    /// Distinguishes the new cluster from others with the same members.
    #[arg(long, default_value = "etcd-cluster")]
    initial_cluster_token: String,
    /// URLs at which the other members reach this one.
    #[arg(long, default_value = "http://localhost:2380")]
    initial_advertise_peer_urls: String,
    /// Skip the checksum; required for a file without one.
    #[arg(long)]
    skip_hash_check: bool,
    /// Revisions to skip, so that clients never see the revision decrease.
    #[arg(long, default_value_t = 0)]
    bump_revision: u32,
    /// Mark all skipped revisions as compacted, so that watchers notice the restore; required with
    /// --bump-revision.
    #[arg(long)]
    mark_compacted: bool,
}

pub fn run(arguments: &Arguments) -> Result<()> {
    match &arguments.command {
        Command::Save(arguments) => net::current_thread()?.block_on(save(arguments)),
        Command::Status(arguments) => print_status(arguments),
        Command::Restore(arguments) => restore_to(arguments),
    }
}

async fn save(arguments: &Save) -> Result<()> {
    let Save {
        member,
        access,
        file,
    } = arguments;
    let store = choose(member, access).await?;
    let endpoint = &store.endpoints[0];

    let saving = async { save_from(store.access.connect(endpoint).await?, file).await };
    let saved = saving.await;
    if saved.is_err() {
        // Unlike the first error, that of the check says what to do.
        store.check().await?;
    }
    saved
}

/// The store, with the endpoint of one member.
async fn choose(member: &Choice, access: &Access) -> Result<Store> {
    if let Some(store) = member.named(access) {
        ensure!(
            store.endpoints.len() == 1,
            "snapshot must be requested to one selected node, not multiple {}",
            store.endpoints.join(",")
        );
        return Ok(store);
    }

    let found = member.require(access, &nearby::stores).await?;
    for endpoint in &found.endpoints {
        let one = Store::at(endpoint, &found.access, found.source.clone());
        if one.check().await.is_ok() {
            kontiki_admin::kubeconfig::announce(endpoint);
            return Ok(one);
        }
    }
    bail!("no member answers: see `kontiki status`")
}

async fn save_from(connection: Connection, file: &Path) -> Result<()> {
    kontiki_admin::local::ensure_replaceable(file)?;

    // An interrupted download must not replace an earlier snapshot.
    let mut part = file.as_os_str().to_owned();
    part.push(".part");
    let part = PathBuf::from(part);
    let saved = fetch(MaintenanceClient::new(connection.clone()), &part).await;
    if saved.is_err() {
        // Report the first error only.
        let _ = fs::remove_file(&part);
    }
    let version = saved?;

    fs::rename(&part, file)
        .with_context(|| format!("could not rename {} to {}", part.display(), file.display()))?;
    let parent = file
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty())
        .unwrap_or(Path::new("."));
    File::open(parent)
        .and_then(|dir| dir.sync_all())
        .with_context(|| format!("cannot sync {}", parent.display()))?;

    println!("Snapshot saved at {}", file.display());
    if !version.is_empty() {
        println!("Server version {version}");
    }

    let keys = tokio::time::timeout(KEYS_TIMEOUT, async {
        rotation::State::read(&Storage::over(connection)).await
    });
    if keys
        .await
        .is_ok_and(|keys| keys.is_ok_and(|keys| keys.encrypts()))
    {
        eprintln!(
            "kontiki: warning: the snapshot lacks the key of its Secrets: keep the server's pki/encryption.yaml \
             with it, or use `kontiki backup save`"
        );
    }
    Ok(())
}

/// Downloads, syncs and verifies a snapshot. Returns the server's version.
async fn fetch(mut client: MaintenanceClient<Connection>, part: &Path) -> Result<String> {
    let mut file = File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(part);
    let file = file
        .as_mut()
        .map_err(|error| anyhow::anyhow!("could not open {}: {error}", part.display()))?;

    let mut stream = client
        .snapshot(pb::SnapshotRequest {})
        .await
        .context("cannot fetch a snapshot")?
        .into_inner();
    let mut progress = Progress {
        last_shown: Instant::now(),
        terminal: std::io::stderr().is_terminal(),
    };

    let mut size = 0;
    let mut version = String::new();
    while let Some(message) = stream
        .message()
        .await
        .context("the snapshot was interrupted")?
    {
        file.write_all(&message.blob)
            .with_context(|| format!("could not write {}", part.display()))?;
        size += message.blob.len() as u64;
        version = message.version;
        progress.show(size, size + message.remaining_bytes);
    }

    ensure!(
        trailer::is_present(size),
        "sha256 checksum not found [bytes: {size}]"
    );
    file.sync_all().context("could not fsync snapshot")?;
    trailer::verify(&File::open(part)?).context("the snapshot was corrupted in transit")?;
    Ok(version)
}

/// Prints progress once a second, on a terminal in place.
struct Progress {
    last_shown: Instant,
    terminal: bool,
}

impl Progress {
    fn show(&mut self, done: u64, all: u64) {
        if self.last_shown.elapsed() < Duration::from_secs(1) {
            return;
        }
        self.last_shown = Instant::now();
        let text = format!("{} of {} received", size(done), size(all));
        if self.terminal {
            kontiki_output::show_progress(text);
        } else {
            eprintln!("{text}");
        }
    }
}

fn refuse_backup(path: &Path) -> Result<()> {
    let is_backup = File::open(path).is_ok_and(|file| kontiki_backup::is_backup(&file));
    ensure!(
        !is_backup,
        "{} is a backup, not a snapshot: use `kontiki backup`",
        path.display()
    );
    Ok(())
}

fn print_status(arguments: &StatusOf) -> Result<()> {
    refuse_backup(&arguments.file)?;
    let path = arguments.file.display();
    let file = File::open(&arguments.file).with_context(|| format!("{path}"))?;
    let status = status::status(&Db::open(&file).with_context(|| format!("{path}"))?)?;
    println!("{}", text(&status, arguments.write_out)?);
    Ok(())
}

fn text(status: &Status, format: Format) -> Result<String> {
    let row = [
        format!("{:x}", status.hash),
        status.revision.to_string(),
        status.total_key.to_string(),
        size(status.total_size),
        status.version.clone(),
    ];
    Ok(match format {
        Format::Simple => row.join(", "),
        Format::Json => serde_json::to_string(status)?,
        Format::Table => table(
            ["HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE", "VERSION"],
            &row,
        ),
    })
}

/// Formatted as by `etcdutl` 3.6.
fn table(head: [&str; 5], row: &[String; 5]) -> String {
    let widths = [0, 1, 2, 3, 4].map(|i| head[i].len().max(row[i].len()));
    let rule: String = widths
        .iter()
        .map(|width| format!("+{}", "-".repeat(width + 2)))
        .collect::<String>()
        + "+";
    let head: String = head
        .iter()
        .zip(widths)
        .map(|(cell, width)| format!("| {cell:^width$} "))
        .collect();
    let row: String = row
        .iter()
        .zip(widths)
        .map(|(cell, width)| format!("| {cell:>width$} "))
        .collect();
    format!("{rule}\n{head}|\n{rule}\n{row}|\n{rule}")
}

fn restore_to(arguments: &RestoreTo) -> Result<()> {
    refuse_backup(&arguments.file)?;
    if arguments.mark_compacted != (arguments.bump_revision > 0) {
        bail!("--mark-compacted required if --bump-revision > 0");
    }

    let data_dir = arguments
        .data_dir
        .clone()
        .unwrap_or_else(|| PathBuf::from(format!("{}.etcd", arguments.name)));
    let Restored { imported, place } = restore(&Restore {
        snapshot: arguments.file.clone(),
        data_dir: data_dir.clone(),
        wal_dir: arguments.wal_dir.clone(),
        name: arguments.name.clone(),
        peers: members_of(arguments)?,
        token: arguments.initial_cluster_token.clone(),
        skip_hash_check: arguments.skip_hash_check,
        bump_revision: arguments.bump_revision.into(),
        mark_compacted: arguments.mark_compacted,
    })?;

    for (id, Peer { name, peer_urls }) in &place.peers {
        println!("added member {id} ({name}) at {}", peer_urls.join(","));
    }
    println!(
        "restored {} records and {} leases at revision {} into {} (member {}, cluster {})",
        imported.records,
        imported.leases,
        imported.revision,
        data_dir.display(),
        place.id,
        place.cluster_id
    );
    Ok(())
}

/// The members of the new cluster.
fn members_of(arguments: &RestoreTo) -> Result<Vec<Peer>> {
    let RestoreTo {
        name,
        initial_cluster,
        initial_advertise_peer_urls,
        ..
    } = arguments;
    let advertised = Url::parse_list(initial_advertise_peer_urls)
        .map_err(|error| anyhow::anyhow!("--initial-advertise-peer-urls: {error}"))?;
    Ok(identity::initial_peers(name, &advertised, initial_cluster)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_formatted_as_by_etcdutl() {
        let sizes = [9, 999, 1000, 20_480, 1_048_576, 82_854_982].map(size);
        assert_eq!(
            sizes,
            ["9 B", "999 B", "1.0 kB", "20 kB", "1.0 MB", "83 MB"]
        );
    }

    #[test]
    fn status_is_formatted_as_by_etcdutl() {
        let status = Status {
            hash: 0xae6b_9c0c,
            revision: 4,
            total_key: 3,
            total_size: 20_480,
            version: "3.6.0".into(),
        };
        assert_eq!(
            text(&status, Format::Simple).unwrap(),
            "ae6b9c0c, 4, 3, 20 kB, 3.6.0"
        );

        let json =
            r#"{"hash":2926287884,"revision":4,"totalKey":3,"totalSize":20480,"version":"3.6.0"}"#;
        assert_eq!(text(&status, Format::Json).unwrap(), json);

        let table = "\
+----------+----------+------------+------------+---------+
|   HASH   | REVISION | TOTAL KEYS | TOTAL SIZE | VERSION |
+----------+----------+------------+------------+---------+
| ae6b9c0c |        4 |          3 |      20 kB |   3.6.0 |
+----------+----------+------------+------------+---------+";
        assert_eq!(text(&status, Format::Table).unwrap(), table);
    }
}
