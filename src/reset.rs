//! `kontiki reset`: removes from this machine what a server and a node agent have put there.
//!
//! Each step can be repeated, and a directory is marked before its first file goes. So an interrupted reset leaves no
//! server that starts with half its data, and the next one finishes the job.

mod leave;
mod spared;
mod stop;

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use kontiki_data_dir::{durable, format};
use kontiki_node_agent::agent::{self, erase};
use kontiki_rules::text::escaped;
use kontiki_store::io::wal;

use crate::confirm::Confirm;
use crate::node_agent::footprint::{self, Footprint};
use crate::{local, net, print, up};
use leave::Leaving;

/// Further volumes are only counted.
const VOLUMES_SHOWN_MAX: usize = 20;

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    /// Data directory of `kontiki up`, of a server or of a node agent.
    #[arg(long, value_name = "DIR", default_value = up::DATA_DIR)]
    data_dir: PathBuf,
    /// Delete only the server, so that it can join again. Pods and volumes stay.
    #[arg(long, conflicts_with = "keep_data")]
    server: bool,
    /// Remove pods, links, rules and cgroups, but stay in the cluster and keep store, backups, images and volumes.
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
        let marked =
            |dir: &Path, role: &str| fs::read(dir.join(local::BEING_RESET)).is_ok_and(|it| it == role.as_bytes());
        let is_server =
            |dir: &Path| marked(dir, up::SERVER) || has(dir, &["member/log", "pki/store-ca.key", "etcdctl.env"]);
        let is_agent = |dir: &Path| marked(dir, up::AGENT) || has(dir, &[footprint::FILE, "agent.kubeconfig"]);
        if is_server(dir) || is_agent(dir) {
            let if_so = |is: bool| is.then(|| dir.to_owned());
            return Ok(Self { root: None, server: if_so(is_server(dir)), agent: if_so(is_agent(dir)) });
        }
        // Elsewhere, a directory of that name may be somebody else's.
        let is_default = dir == Path::new(up::DATA_DIR);
        let below = |role: &str, is: &dyn Fn(&Path) -> bool| {
            Some(dir.join(role)).filter(|dir| dir.is_dir() && (is_default || is(dir) || has(dir, &["format"])))
        };
        let (server, agent) = (below(up::SERVER, &is_server), below(up::AGENT, &is_agent));
        if server.is_none() && agent.is_none() && !is_default && !entries(dir).is_empty() {
            bail!("{} is not a data directory of Kontiki", dir.display());
        }
        Ok(Self { root: Some(dir.to_owned()), server, agent })
    }
}

pub fn run(arguments: &Arguments) -> Result<()> {
    let mut found = Found::in_directory(&std::path::absolute(&arguments.data_dir).context("--data-dir")?)?;
    if arguments.server {
        found.agent = None;
    }
    if found.server.is_none() && found.agent.is_none() {
        remove_if_empty(found.root.as_deref());
        print(format!("Nothing to reset in {}.\n", arguments.data_dir.display()));
        return Ok(());
    }
    if found.agent.is_some() && !rustix::process::geteuid().is_root() {
        bail!("removing pods needs root: use sudo");
    }
    [&found.server, &found.agent].into_iter().flatten().try_for_each(|dir| format::check(dir))?;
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
        self.confirm.ask(&self.plan(found, leaving.as_ref()))?;
        if let Some(leaving) = &leaving {
            leaving.leave().await?;
        }
        let _locks = stop::all(found, self.server).await?;
        if let Some((dir, footprint)) = found.agent.as_ref().zip(footprint) {
            print("Removing pods, links, rules and cgroups\n");
            let config = footprint.config(dir);
            agent::remove_pods(&config).await.context("cannot remove the pods")?;
            remove_if_empty(config.run_dir.parent().filter(|parent| parent.ends_with("kontiki")));
            footprint.before.restore_forwarding().context("cannot turn off IP forwarding")?;
            if !self.keep_data {
                erase::erase_pods(&config, footprint.before.lacked_kubelet_dir)?;
                delete(dir, up::AGENT)?;
            }
        }
        if self.keep_data {
            print(format!("Done. The data stays in {}.\n", self.data_dir.display()));
            return Ok(());
        }
        found.server.iter().try_for_each(|dir| delete(dir, up::SERVER))?;
        remove_if_empty(found.root.as_deref());
        print("Done.\n");
        if let Some(node) = node.filter(|_| found.server.is_none()) {
            print(format!("If the cluster lives on, run: kubectl delete node {}\n", escaped(node)));
        }
        Ok(())
    }

    fn plan(&self, found: &Found, leaving: Option<&Leaving>) -> String {
        let mut steps = Vec::from_iter(leaving.map(Leaving::plan));
        steps.push("Stop Kontiki on this machine".to_owned());
        if let Some(dir) = &found.agent {
            steps.push("Kill all pods of this node, and remove their links, rules and cgroups".to_owned());
            if !self.keep_data {
                steps.push(format!("Delete everything in {}, with images and the logs of pods", dir.display()));
                let volumes = entries(&dir.join("volumes"));
                let shown = volumes.iter().take(VOLUMES_SHOWN_MAX);
                steps.extend(shown.map(|volume| format!("DELETE THE VOLUME {}", volume.display())));
                let further = volumes.len().saturating_sub(VOLUMES_SHOWN_MAX);
                steps.extend((further > 0).then(|| format!("DELETE {further} MORE VOLUMES")));
            }
        }
        if let Some(dir) = found.server.as_ref().filter(|_| !self.keep_data) {
            let (spared, backups) = (spared::of_server(dir), dir.join("backups"));
            let backups = if spared.contains(&backups) { 0 } else { entries(&backups).len() };
            steps.push(format!("Delete everything in {}: the store, the keys, and backups ({backups})", dir.display()));
            steps.extend(spared.iter().map(|kept| format!("Keep {}, a mount point or --backup-dir", kept.display())));
            let wal_dir = fs::read_link(dir.join(crate::server::WAL_LINK));
            steps.extend(wal_dir.map(|dir| format!("Delete the store's log in {}", dir.display())));
            steps.extend(leaving.is_none().then(|| leave::consequence(dir)));
        }
        format!("This will:\n{}", String::from_iter(steps.iter().map(|step| format!("  - {}\n", escaped(step)))))
    }
}

fn delete(dir: &Path, role: &str) -> Result<()> {
    print(format!("Deleting {}\n", dir.display()));
    let mark = dir.join(local::BEING_RESET);
    // On a full disk the mark finds room only later, and is not worth a failure.
    let _ = durable::write(&mark, role.as_bytes());
    let wal_dir = fs::read_link(dir.join(crate::server::WAL_LINK)).ok();
    // A mistyped --wal-dir is linked too, and has somebody else's files.
    let is_log = |file: &PathBuf| file.file_name().and_then(OsStr::to_str).is_some_and(wal::is_log_file);
    wal_dir.iter().flat_map(|dir| entries(dir)).filter(is_log).try_for_each(|file| erase::remove(&file))?;
    let spared = if role == up::SERVER { spared::of_server(dir) } else { Vec::new() };
    // The footprint and the record of --backup-dir are needed to resume.
    let last = [dir.join(footprint::FILE), dir.join(crate::backup::RECORD), mark];
    let files = entries(dir).into_iter().filter(|path| !last.contains(path) && !spared.contains(path));
    files.chain(last.clone()).try_for_each(|path| erase::remove(&path))?;
    remove_if_empty(Some(dir));
    Ok(())
}

fn remove_if_empty(dir: Option<&Path>) {
    // Also fails for a mount point.
    let _ = dir.map(fs::remove_dir);
}

/// Without that of `fsck`, which belongs to the disk.
fn entries(dir: &Path) -> Vec<PathBuf> {
    let all = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut all = Vec::from_iter(all.filter(|path| !path.ends_with("lost+found")));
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
            fs::write(file, up::SERVER).unwrap();
        }
        Found::in_directory(dir.path()).map(|it| (it.root.is_some(), it.server.is_some(), it.agent.is_some()))
    }

    #[test]
    fn of_a_separate_log_directory_only_the_log_is_deleted() {
        let (server, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let files =
            ["0000000000000001.wal", "3.spare", "notes.tmp", "thesis.tex"].map(|name| outside.path().join(name));
        files.iter().for_each(|file| fs::write(file, "").unwrap());
        std::os::unix::fs::symlink(outside.path(), server.path().join(crate::server::WAL_LINK)).unwrap();
        delete(server.path(), up::SERVER).unwrap();
        assert_eq!((entries(outside.path()), server.path().exists()), (files[2..].to_vec(), false));
    }

    #[test]
    fn a_backup_directory_stays_also_inside_the_data_directory() {
        let server = tempfile::tempdir().unwrap();
        let named = server.path().join("kept/backups");
        for dir in [&named, &server.path().join("backups"), &server.path().join("member")] {
            fs::create_dir_all(dir).unwrap();
        }
        let record = serde_json::json!({"backup_dir": named});
        fs::write(server.path().join(crate::backup::RECORD), record.to_string()).unwrap();

        delete(server.path(), up::SERVER).unwrap();
        assert_eq!((entries(server.path()), named.is_dir()), (vec![server.path().join("kept")], true));
    }

    #[test]
    fn only_directories_of_kontiki_are_found() {
        assert_eq!(found(&["server/format", "node-agent/agent.kubeconfig"]).unwrap(), (true, true, true));
        assert_eq!(found(&["member/log/1"]).unwrap(), (false, true, false));
        assert_eq!(found(&[local::BEING_RESET]).unwrap(), (false, true, false));
        assert!(found(&["server/main.go", "thesis.tex"]).unwrap_err().to_string().contains("is not a data directory"));
    }
}
