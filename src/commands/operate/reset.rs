//! `kontiki reset`: removes from this machine what a server and a node agent have put there.
//!
//! Each step can be repeated, and a directory is marked before its first file goes. So an
//! interrupted reset leaves no server that starts with half its data, and the next one finishes the
//! job.

mod contents;
mod leave;
mod stop;
mod volumes;

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use kontiki_admin::confirm::Confirm;
use kontiki_admin::text::print;
use kontiki_admin::{local, net};
use kontiki_backup::Disposal;
use kontiki_data_dir::{durable, format};
use kontiki_node_agent::agent::{self, erase};
use kontiki_rules::text::escaped;
use kontiki_store::wal;

use self::contents::Contents;
use self::leave::Leaving;
use self::volumes::Verdicts;
use crate::commands::run::node_agent::footprint;
use crate::commands::run::node_agent::footprint::Footprint;
use crate::commands::run::server::founding;

/// Further volumes and kept files are only counted.
const PATHS_SHOWN_MAX: usize = 20;

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    /// Data directory of `kontiki up`, of a server or of a node agent.
    #[arg(long, value_name = "DIR", default_value = kontiki_admin::layout::UP_DIR)]
    data_dir: PathBuf,
    /// Delete only the server, so that it can join again. Pods, volumes and manual backups stay.
    #[arg(long, conflicts_with = "keep_data")]
    server: bool,
    /// Remove pods, links, rules and cgroups, but stay in the cluster and keep store, backups,
    /// images and volumes.
    #[arg(long)]
    keep_data: bool,
    #[command(flatten)]
    confirm: Confirm,
}

/// The data directories that exist.
struct Found {
    /// The parent of the others, unless one of them was named.
    root: Option<PathBuf>,
    server: Option<PathBuf>,
    agent: Option<PathBuf>,
}

impl Found {
    fn in_directory(dir: &Path) -> Result<Self> {
        let has = |dir: &Path, names: &[&str]| names.iter().any(|name| dir.join(name).exists());
        let marked = |dir: &Path, role: &str| {
            fs::read(dir.join(local::BEING_RESET)).is_ok_and(|it| it == role.as_bytes())
        };
        let is_server = |dir: &Path| {
            marked(dir, kontiki_admin::layout::SERVER)
                || has(dir, &["member/log", "pki/store-ca.key", "etcdctl.env"])
        };
        let is_agent = |dir: &Path| {
            marked(dir, kontiki_admin::layout::AGENT)
                || has(dir, &[footprint::FILE, "agent.kubeconfig"])
        };

        if is_server(dir) || is_agent(dir) {
            let if_so = |is: bool| is.then(|| dir.to_owned());
            return Ok(Self {
                root: None,
                server: if_so(is_server(dir)),
                agent: if_so(is_agent(dir)),
            });
        }

        // Elsewhere, a directory of that name may be somebody else's.
        let is_default = dir == Path::new(kontiki_admin::layout::UP_DIR);
        let below = |role: &str, is: &dyn Fn(&Path) -> bool| {
            Some(dir.join(role))
                .filter(|dir| dir.is_dir() && (is_default || is(dir) || has(dir, &["format"])))
        };
        let server = below(kontiki_admin::layout::SERVER, &is_server);
        let agent = below(kontiki_admin::layout::AGENT, &is_agent);
        if server.is_none() && agent.is_none() && !is_default && !entries(dir).is_empty() {
            bail!("{} is not a data directory of Kontiki", dir.display());
        }
        Ok(Self {
            root: Some(dir.to_owned()),
            server,
            agent,
        })
    }
}

pub fn run(arguments: &Arguments) -> Result<()> {
    let mut found =
        Found::in_directory(&std::path::absolute(&arguments.data_dir).context("--data-dir")?)?;
    if arguments.server {
        found.agent = None;
    }
    if found.server.is_none() && found.agent.is_none() {
        remove_if_empty(found.root.as_deref());
        arguments.remove_mount_marks();
        print(format!(
            "Nothing to reset in {}.\n",
            arguments.data_dir.display()
        ));
        return Ok(());
    }

    if found.agent.is_some() && !rustix::process::geteuid().is_root() {
        bail!("removing pods needs root: use sudo");
    }
    [&found.server, &found.agent]
        .into_iter()
        .flatten()
        .try_for_each(|dir| format::check(dir))?;

    let footprint = match &found.agent {
        Some(dir) => Some(Footprint::read(dir)?.map_or_else(|| Footprint::assumed(dir), Ok)?),
        None => None,
    };
    net::current_thread()?.block_on(arguments.reset(&found, footprint.as_ref()))
}

impl Arguments {
    async fn reset(&self, found: &Found, footprint: Option<&Footprint>) -> Result<()> {
        let node = footprint.map(|footprint| footprint.node_name.as_str());
        let leaving = match &found.server {
            Some(dir) if !self.keep_data => Leaving::prepare(dir, node).await?,
            _ => None,
        };

        let verdicts = match found.agent.as_ref().zip(footprint) {
            Some((dir, footprint)) if !self.keep_data => {
                Verdicts::ask(&footprint.config(dir)).await
            }
            _ => Verdicts::default(),
        };

        if let Some(data_dir) = found.server.clone() {
            local::Server { data_dir }.announce();
        }
        self.confirm
            .ask(&self.plan(found, leaving.as_ref(), &verdicts))?;

        // Leaving goes through this machine's server, so that stops only afterwards.
        if let Some(leaving) = &leaving {
            leaving.leave().await?;
        }
        let _locks = stop::all(found, self.server).await?;

        if let Some((dir, footprint)) = found.agent.as_ref().zip(footprint) {
            print("Removing pods, links, rules and cgroups\n");
            let config = footprint.config(dir);
            agent::remove_pods(&config)
                .await
                .context("cannot remove the pods")?;
            remove_if_empty(
                config
                    .run_dir
                    .parent()
                    .filter(|parent| parent.ends_with("kontiki")),
            );
            footprint
                .before
                .restore_forwarding()
                .context("cannot turn off IP forwarding")?;
            if !self.keep_data {
                erase::erase_pods(&config, footprint.before.lacked_kubelet_dir)?;
                delete(dir, kontiki_admin::layout::AGENT, self.disposal())?;
            }
        }

        if self.keep_data {
            print(format!(
                "Done. The data stays in {}.\n",
                self.data_dir.display()
            ));
            return Ok(());
        }

        found
            .server
            .iter()
            .try_for_each(|dir| delete(dir, kontiki_admin::layout::SERVER, self.disposal()))?;
        remove_if_empty(found.root.as_deref());
        self.remove_mount_marks();

        print("Done.\n");
        if found.server.is_none()
            && let Some(node) = node
        {
            print(format!(
                "If the cluster lives on, run: kubectl delete node {}\n",
                escaped(node)
            ));
        }
        Ok(())
    }

    /// A server that joins again saves new scheduled backups, but nothing replaces a manual one.
    fn disposal(&self) -> Disposal {
        if self.server {
            Disposal::Scheduled
        } else {
            Disposal::All
        }
    }

    /// Removes the marks, which would keep the machine from founding a cluster.
    fn remove_mount_marks(&self) {
        if self.server || self.keep_data {
            return;
        }
        for server_dir in [
            self.data_dir.clone(),
            self.data_dir.join(kontiki_admin::layout::SERVER),
        ] {
            // Most machines have none.
            founding::own_directories(&server_dir)
                .for_each(|dir| drop(fs::remove_file(founding::mount_mark(dir))));
        }
    }

    fn plan(&self, found: &Found, leaving: Option<&Leaving>, verdicts: &Verdicts) -> String {
        let mut steps = Vec::from_iter(leaving.map(Leaving::plan));
        steps.push("Stop Kontiki on this machine".to_owned());

        if let Some(dir) = &found.agent {
            steps.push(
                "Kill all pods of this node, and remove their links, rules and cgroups".to_owned(),
            );
            if !self.keep_data {
                let Contents { volumes, kept, .. } =
                    Contents::of(dir, kontiki_admin::layout::AGENT, self.disposal());
                steps.push(format!(
                    "Delete the node's files in {}, with images and the logs of pods",
                    dir.display()
                ));
                let volumes = volumes.iter().filter_map(|path| verdicts.describe(path));
                steps.extend(listed(
                    &volumes.collect::<Vec<_>>(),
                    |volume| format!("DELETE THE VOLUME {volume}"),
                    "DELETE",
                    "MORE VOLUMES",
                ));
                steps.extend(keep(&kept));
            }
        }

        if !self.keep_data
            && let Some(dir) = &found.server
        {
            let Contents { backups, kept, .. } =
                Contents::of(dir, kontiki_admin::layout::SERVER, self.disposal());
            steps.push(format!(
                "Delete the server's files in {}: the store, the keys, and backups ({backups})",
                dir.display()
            ));
            steps.extend(keep(&kept));
            let wal_dir = fs::read_link(dir.join(kontiki_admin::layout::WAL_LINK));
            steps.extend(wal_dir.map(|dir| format!("Delete the store's log in {}", dir.display())));
            steps.extend(leaving.is_none().then(|| leave::consequence(dir)));
        }

        format!(
            "This will:\n{}",
            steps
                .iter()
                .map(|step| format!("  - {}\n", escaped(step)))
                .collect::<String>()
        )
    }
}

fn keep(kept: &[PathBuf]) -> Vec<String> {
    listed(
        &kept.iter().map(|path| path.display()).collect::<Vec<_>>(),
        |path| format!("Keep {path}, which is mounted, a manual backup, or not this machine's own"),
        "Keep",
        "more such files",
    )
}

/// A step for each of the first paths, and one that counts the others.
fn listed<T>(paths: &[T], step: impl Fn(&T) -> String, verb: &str, others: &str) -> Vec<String> {
    let (shown, further) = paths.split_at(paths.len().min(PATHS_SHOWN_MAX));
    let further = (!further.is_empty()).then(|| format!("{verb} {} {others}", further.len()));
    shown.iter().map(step).chain(further).collect()
}

fn delete(dir: &Path, role: &str, disposal: Disposal) -> Result<()> {
    print(format!("Deleting {}\n", dir.display()));
    // On a full disk the mark finds room only later, and is not worth a failure.
    let _ = durable::write(&dir.join(local::BEING_RESET), role.as_bytes());

    let wal_dir = fs::read_link(dir.join(kontiki_admin::layout::WAL_LINK)).ok();
    // A mistyped --wal-dir is linked too, and has somebody else's files.
    let is_log = |file: &PathBuf| {
        file.file_name()
            .and_then(OsStr::to_str)
            .is_some_and(wal::is_log_file)
    };
    wal_dir
        .iter()
        .flat_map(|dir| entries(dir))
        .filter(is_log)
        .try_for_each(|file| erase::remove(&file))?;

    let Contents { own, folders, .. } = Contents::of(dir, role, disposal);
    own.iter().try_for_each(|path| erase::remove(path))?;
    folders
        .iter()
        .for_each(|folder| remove_if_empty(Some(folder)));
    remove_if_empty(Some(dir));
    Ok(())
}

fn remove_if_empty(dir: Option<&Path>) {
    // Also fails for a mount point.
    let _ = dir.map(fs::remove_dir);
}

/// Lists a directory without the entry of `fsck`, which belongs to the disk.
fn entries(dir: &Path) -> Vec<PathBuf> {
    let all = fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    let mut all: Vec<_> = all.filter(|path| !path.ends_with("lost+found")).collect();
    all.sort();
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(files: &[&str]) -> Result<(bool, bool, bool)> {
        let dir = tempfile::tempdir().unwrap();
        for file in files.iter().map(|file| dir.path().join(file)) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, kontiki_admin::layout::SERVER).unwrap();
        }
        Found::in_directory(dir.path())
            .map(|it| (it.root.is_some(), it.server.is_some(), it.agent.is_some()))
    }

    #[test]
    fn of_a_separate_log_directory_only_the_log_is_deleted() {
        let (server, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let files = ["0000000000000001.wal", "3.spare", "notes.tmp", "thesis.tex"]
            .map(|name| outside.path().join(name));
        files.iter().for_each(|file| fs::write(file, "").unwrap());
        std::os::unix::fs::symlink(
            outside.path(),
            server.path().join(kontiki_admin::layout::WAL_LINK),
        )
        .unwrap();
        delete(server.path(), kontiki_admin::layout::SERVER, Disposal::All).unwrap();

        assert_eq!(
            (entries(outside.path()), server.path().exists()),
            (files[2..].to_vec(), false)
        );
    }

    #[test]
    fn a_backup_directory_stays_also_inside_the_data_directory() {
        let server = tempfile::tempdir().unwrap();
        let named = server.path().join("kept/backups");
        for dir in [
            &named,
            &server.path().join("backups"),
            &server.path().join("member"),
        ] {
            fs::create_dir_all(dir).unwrap();
        }
        let record = serde_json::json!({"backup_dir": named});
        fs::write(
            server.path().join(kontiki_backup::RECORD),
            record.to_string(),
        )
        .unwrap();

        delete(server.path(), kontiki_admin::layout::SERVER, Disposal::All).unwrap();
        assert_eq!(
            (entries(server.path()), named.is_dir()),
            (vec![server.path().join("kept")], true)
        );
    }

    #[test]
    fn a_server_that_joins_again_keeps_all_backups_but_the_scheduled_ones() {
        let server = tempfile::tempdir().unwrap();
        let backups = server.path().join("backups");
        fs::create_dir(&backups).unwrap();
        fs::write(
            server.path().join(kontiki_backup::RECORD),
            r#"{"member": "a"}"#,
        )
        .unwrap();
        let files = ["manual", "recover", "scheduled"]
            .map(|reason| backups.join(format!("{reason}-a-20200101T000000Z.backup")));
        files.iter().for_each(|file| fs::write(file, "").unwrap());

        delete(
            server.path(),
            kontiki_admin::layout::SERVER,
            Disposal::Scheduled,
        )
        .unwrap();

        assert_eq!(entries(&backups), files[..2]);
    }

    #[test]
    fn only_what_this_machine_has_made_is_deleted() {
        const OWN_BACKUP: &str = "backups/manual-a-20200101T000000Z.backup";
        let record = r#"{"member": "a"}"#;
        for (role, record, own, foreign) in [
            (
                kontiki_admin::layout::SERVER,
                record,
                &["member/log/1", "pki/ca.key", "address.7.next", OWN_BACKUP][..],
                &["notes.txt"][..],
            ),
            (
                kontiki_admin::layout::SERVER,
                record,
                &[],
                &[
                    "backups/manual-b-20200101T000000Z.backup",
                    "backups/mine",
                    "member/notes",
                ],
            ),
            (
                kontiki_admin::layout::SERVER,
                r#"{"member": "a", "first_start_unix_s": 1700000000}"#,
                &[],
                &[OWN_BACKUP],
            ),
            (
                kontiki_admin::layout::SERVER,
                "damaged",
                &["format"],
                &[OWN_BACKUP, "kept/backups/1"],
            ),
            (
                kontiki_admin::layout::AGENT,
                "",
                &["volumes/pvc-1/data", "images/index.json"],
                &["volumes/photos/1", "mine/1"],
            ),
        ] {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join(kontiki_backup::RECORD), record).unwrap();
            for file in own.iter().chain(foreign).map(|file| dir.path().join(file)) {
                fs::create_dir_all(file.parent().unwrap()).unwrap();
                fs::write(file, "").unwrap();
            }

            delete(dir.path(), role, Disposal::All).unwrap();
            let left = Vec::from_iter(
                own.iter()
                    .chain(foreign)
                    .copied()
                    .filter(|file| dir.path().join(file).exists()),
            );
            assert_eq!(left, foreign);
        }
    }

    #[test]
    fn only_directories_of_kontiki_are_found() {
        assert_eq!(
            found(&["server/format", "node-agent/agent.kubeconfig"]).unwrap(),
            (true, true, true)
        );
        assert_eq!(found(&["member/log/1"]).unwrap(), (false, true, false));
        assert_eq!(found(&[local::BEING_RESET]).unwrap(), (false, true, false));
        assert!(
            found(&["server/main.go", "thesis.tex"])
                .unwrap_err()
                .to_string()
                .contains("is not a data directory")
        );
    }
}
