//! Cluster membership and keys of a server: it founds a cluster, joins one, or is already a member.

use std::fs;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, bail};
use kontiki_admin::layout::WAL_LINK;
use kontiki_admin::machine;
use kontiki_auth::pki::store::{StoreFiles, StorePki};
use kontiki_auth::pki::{ServerKeys, adopt_keys, private_folder, write_private};
use kontiki_control::cluster_settings::Flags;
use kontiki_control::join::client::join_server;
use kontiki_data_dir::{durable, format};
use kontiki_store::config::values::Values;
use kontiki_store::io::disk::{Disk as _, LocalDisk};
use kontiki_store::wal;

use super::founding;
use super::settings::{self, Uncertified};
use crate::commands::run::control::FORMAT_1_KEYS;
use crate::commands::run::joining::{Join, retry};

pub struct Joining<'a> {
    pub join: &'a Join,
    /// The flags that are given. They must not contradict the cluster's.
    pub settings: Flags,
}

pub struct Membership {
    pub data_dir: PathBuf,
    pub has_founded: bool,
    /// The server has been admitted, but its member has never run.
    pub is_joining: bool,
    /// `None` when the user provides all certificates.
    pub store: Option<StoreCertificates>,
    /// Whether this server can hand out keys to servers that join.
    pub admits_servers: bool,
}

/// Issues and renews the certificates of this server's member and of the store's clients.
pub struct StoreCertificates {
    pki: StorePki,
    names: Vec<String>,
    addresses: Vec<IpAddr>,
    /// From the first issue until its renewal is due.
    fresh: Range<SystemTime>,
}

/// Finds a server of format 1 that ran without `--data-dir`, and so kept its data where etcd does.
/// Starting an empty cluster in today's default directory instead would look as if all data were
/// lost.
pub fn find_format_1_directory(values: &Values) -> Option<String> {
    let old = format!("{}.etcd", values.text("name"));
    let is_used = !values.is_given("data-dir") && Path::new(&old).join(FORMAT_1_KEYS).is_dir();
    (is_used && has_log(values, Path::new(kontiki_admin::layout::SERVER_DIR)).is_ok_and(|has| !has))
        .then_some(old)
}

/// Founds or joins the cluster, and sets the flags in `values` that depend on it.
pub async fn establish(
    values: &mut Values,
    Joining {
        join,
        settings: shared,
    }: &Joining<'_>,
    host_name: &str,
    address: IpAddr,
    lifetime: Duration,
) -> Result<Membership> {
    let data_dir = PathBuf::from(values.text("data-dir"));
    let folder = data_dir.join("pki");
    let invitation = data_dir.join("initial-cluster");
    format::check(&data_dir)?;
    adopt_keys(&data_dir.join(FORMAT_1_KEYS), &folder)?;

    let is_member = has_log(values, &data_dir)?;
    if is_member {
        refuse_other_cluster(join, &data_dir)?;
        // The member's own data supersedes it.
        let _ = fs::remove_file(&invitation);
    } else {
        if let Some(target) = join.target()? {
            if values.is_given("initial-cluster") {
                bail!(
                    "--join and --initial-cluster exclude each other: the cluster provides its member list"
                );
            }
            let name = values.text("name").to_owned();
            let urls = urls(values);
            let grant = retry(async || {
                join_server(&target.url, &target.token, (&name, &urls), shared).await
            })
            .await;
            let grant =
                grant.map_err(|refusal| founding::explain_refusal(refusal, &data_dir, &name))?;

            // First, or a crash would leave the cluster's keys to a server that founds another one.
            private_folder(&folder)?;
            write_private(&invitation, &grant.initial_cluster)?;
            grant.keys.write(&folder)?;
            join.remember(&data_dir);
        }

        // Resumes an earlier attempt that was admitted but never started its member. Needs no
        // token.
        match fs::read_to_string(&invitation) {
            Ok(cluster) => settings::join_existing(values, &cluster),
            Err(error) if is_absent(&error) => {}
            Err(error) => {
                return Err(error).with_context(|| format!("cannot read {}", invitation.display()));
            }
        }
        if values.text("initial-cluster-state") != "existing" {
            founding::ensure_first_start(&data_dir, values.text("name"))?;
        }
    }

    link_wal_dir(values, &data_dir)
        .with_context(|| format!("--data-dir {}", data_dir.display()))?;
    let uncertified = Uncertified::of(values);
    let has_founded = !is_member && !values.is_given("initial-cluster");
    if let Some(token) = founding::cluster_token(&data_dir, has_founded)? {
        settings::default(values, "initial-cluster-token", &token);
    }
    let is_joining = !is_member && invitation.exists();

    let membership = Membership {
        data_dir,
        has_founded,
        is_joining,
        store: None,
        admits_servers: uncertified.peers,
    };
    if !uncertified.any() {
        return Ok(membership);
    }

    let keys = match ServerKeys::read(&folder)? {
        Some(keys) => keys,
        None if settings::has_other_members(values) => bail!(
            "--initial-cluster has several members, but this one does not share keys with them: start one server alone and \
the others with --join, or copy {} from one server to all, or set --peer-cert-file and --cert-file",
            folder.display()
        ),
        None => ServerKeys::open(&folder)?,
    };
    private_folder(&folder)?;
    uncertified.certify(values, &StoreFiles::in_folder(&folder));

    let (names, addresses) = settings::certificate_names(values, host_name, address);
    let pki = StorePki::new(&keys, &folder, lifetime)?;
    let mut store = StoreCertificates {
        pki,
        names,
        addresses,
        fresh: SystemTime::now()..SystemTime::UNIX_EPOCH,
    };
    store.fresh.end = store.write()?;
    Ok(Membership {
        store: Some(store),
        ..membership
    })
}

/// Otherwise the machine would seem to have joined, and serve a cluster of its own.
fn refuse_other_cluster(join: &Join, data_dir: &Path) -> Result<()> {
    if fs::read_to_string(data_dir.join("pki/ca.crt"))
        .is_ok_and(|ca_pem| join.is_foreign(data_dir, &ca_pem))
    {
        bail!(
            "this server belongs to a different cluster than the token, perhaps one that it has founded alone: run \
             `kontiki reset` to delete {} and join, or leave out --join to keep it",
            data_dir.display()
        );
    }
    Ok(())
}

/// This also creates the data directory.
fn link_wal_dir(values: &Values, data_dir: &Path) -> std::io::Result<()> {
    durable::create_dir(data_dir)?;
    let link = data_dir.join(WAL_LINK);
    let wanted = Some(values.text("wal-dir"))
        .filter(|dir| !dir.is_empty())
        .map(std::path::absolute)
        .transpose()?;
    if fs::read_link(&link).ok() == wanted {
        return Ok(());
    }

    let _ = fs::remove_file(&link);
    wanted.map_or(Ok(()), |dir| std::os::unix::fs::symlink(dir, link))
}

impl StoreCertificates {
    pub fn files(&self) -> StoreFiles {
        self.pki.files()
    }

    fn write(&self) -> Result<SystemTime> {
        let due = self.pki.write_member(&self.names, &self.addresses)?;
        Ok(due.min(self.pki.write_client()?))
    }

    /// Renews the certificates whenever they are due. The store reloads changed files.
    pub async fn keep_renewed(self) {
        machine::keep_renewed_outside("the store's certificates", self.fresh.clone(), || {
            self.write()
        })
        .await;
    }
}

fn urls(values: &Values) -> Vec<String> {
    values
        .urls("initial-advertise-peer-urls")
        .iter()
        .map(ToString::to_string)
        .collect()
}

/// Whether a member has run here before.
fn has_log(values: &Values, data_dir: &Path) -> Result<bool> {
    let log = match values.text("wal-dir") {
        "" => data_dir.join("member/log"),
        dir => PathBuf::from(dir),
    };

    // A new disk has a `lost+found`.
    match LocalDisk.list(&log) {
        Ok(names) => Ok(names.iter().any(|name| wal::is_log_file(name))),
        Err(error) if is_absent(&error) => Ok(false),
        Err(error) => {
            Err(error).with_context(|| format!("cannot read the store's log in {}", log.display()))
        }
    }
}

/// A data directory that is a file is reported when it is created.
fn is_absent(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}
