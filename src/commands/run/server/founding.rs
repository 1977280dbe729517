//! Keeps a server that has lost its store from founding a cluster.
//!
//! A disk that did not mount looks like a first start. Beside the other servers, the new, empty
//! cluster would acknowledge writes that they never see.

use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use kontiki_admin::local;
use kontiki_backup;
use kontiki_data_dir::{durable, identity};

/// This file is in the data directory of the server that has founded its cluster. It has that
/// server's `--initial-cluster-token`.
pub const TOKEN_FILE: &str = "cluster-token";

/// What a server writes only after its member has started. Keys prove nothing: they may be copied
/// to a new machine.
const TRACES: [&str; 4] = [
    local::ETCDCTL_ENV,
    local::KUBECONFIG,
    kontiki_backup::RECORD,
    identity::FILE,
];
const MOUNT_MARK: &str =
    "Kontiki has its data on the disk that is mounted at this name without `.mounted`.
While this file exists, a missing disk does not look like a first start. `kontiki reset` removes it.
";

/// Fails if the machine has been in a cluster. This is for a server without a log that is not about
/// to join.
pub fn ensure_first_start(data_dir: &Path, member_name: &str) -> Result<()> {
    // They outlive `kontiki reset --server`, and a disk that holds the whole server.
    let credentials =
        local::agent_beside(data_dir).map(|agent| agent.join(kontiki_admin::layout::CREDENTIALS));
    let Some(trace) = first_present(own_traces(data_dir).chain(credentials))? else {
        return Ok(());
    };

    let trace = trace.display();
    let remedies = remedies(member_name);
    bail!(
        "this server has no store, but {trace} shows that the machine has been in a cluster, so it founds no new one.\n{remedies}"
    )
}

/// The cluster refuses a server that has lost its store for its name or its expired token, which
/// hides the cause.
pub fn explain_refusal(
    refusal: anyhow::Error,
    data_dir: &Path,
    member_name: &str,
) -> anyhow::Error {
    let Ok(Some(trace)) = first_present(own_traces(data_dir)) else {
        return refusal;
    };

    let trace = trace.display();
    let remedies = remedies(member_name);
    anyhow::anyhow!(
        "{refusal:#}\nThis server has no store, but {trace} shows that the machine has been in a cluster.\n{remedies}"
    )
}

fn remedies(member_name: &str) -> String {
    format!(
        "  - If the store's disk is not mounted, mount it.
  - If other servers remain, run `kontiki member remove {member_name}` on one of them and `kontiki reset --server` here. \
Then start with the command that `kontiki token create --role server` prints there.
  - If none remains, run `kontiki backup restore`.
  - To delete all data and found an empty cluster, run `kontiki reset`."
    )
}

/// The store's ids follow from the addresses and this token. A random one keeps a reinstalled
/// machine from founding a cluster with the ids of its old one. It is kept, because a first start
/// may be interrupted.
pub fn cluster_token(data_dir: &Path, is_founding: bool) -> Result<Option<String>> {
    let file = data_dir.join(TOKEN_FILE);
    let token = match std::fs::read_to_string(&file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound && is_founding => {
            let token = format!("{:032x}", rand::random::<u128>());
            durable::write(&file, token.as_bytes()).map(|()| Some(token))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    };
    token.with_context(|| file.display().to_string())
}

/// If the data is on a disk of its own, leaves a trace that is not.
pub fn mark_mounts(data_dir: &Path) {
    for dir in own_directories(data_dir).filter(|dir| local::is_mount_point(dir).unwrap_or(false)) {
        // The root file system may be read-only.
        if let Err(error) = durable::write(&mount_mark(dir), MOUNT_MARK.as_bytes()) {
            tracing::info!(%error, "cannot record that {} is a mount point", dir.display());
        }
    }
}

/// Returns the path of the mark. It lies beside the directory, where it is seen while nothing is
/// mounted.
pub fn mount_mark(dir: &Path) -> PathBuf {
    dir.with_added_extension("mounted")
}

/// The server's, and that of `kontiki up`.
pub fn own_directories(data_dir: &Path) -> impl Iterator<Item = &Path> {
    let parent = data_dir.parent().filter(|parent| {
        data_dir.ends_with(kontiki_admin::layout::SERVER) && parent.file_name().is_some()
    });
    [data_dir].into_iter().chain(parent)
}

fn own_traces(data_dir: &Path) -> impl Iterator<Item = PathBuf> {
    TRACES
        .map(|name| data_dir.join(name))
        .into_iter()
        .chain(own_directories(data_dir).map(mount_mark))
}

fn first_present(files: impl Iterator<Item = PathBuf>) -> Result<Option<PathBuf>> {
    for file in files {
        match file.symlink_metadata() {
            Ok(_) => return Ok(Some(file)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                return Err(error)
                    .with_context(|| format!("cannot tell whether {} exists", file.display()));
            }
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn each_founding_has_its_own_token_and_keeps_it() {
        let [one, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        assert_eq!(cluster_token(one.path(), false).unwrap(), None);

        let token = cluster_token(one.path(), true).unwrap();
        assert_eq!(
            [true, false].map(|is_founding| cluster_token(one.path(), is_founding).unwrap()),
            [token.clone(), token.clone()]
        );
        assert_ne!(cluster_token(other.path(), true).unwrap(), token);
    }

    #[test]
    fn only_what_a_running_cluster_leaves_prevents_founding() {
        for (data_dir, file, may_found) in [
            ("server", "server/pki/ca.key", true),
            ("server", "server/lost+found/1", true),
            ("server", "node-agent/images/index.json", true),
            ("scratch", "node-agent/agent.kubeconfig", true),
            ("server", "node-agent/agent.kubeconfig", false),
            ("server", "server/etcdctl.env", false),
            ("scratch", "scratch/admin.kubeconfig", false),
            ("server", "server/backup.json", false),
            ("server", "server.mounted", false),
            ("kontiki/server", "kontiki.mounted", false),
        ] {
            let root = tempfile::tempdir().unwrap();
            fs::create_dir_all(root.path().join(file).parent().unwrap()).unwrap();
            fs::write(root.path().join(file), "").unwrap();

            let refusal = ensure_first_start(&root.path().join(data_dir), "first").err();
            assert_eq!(refusal.is_none(), may_found, "{file}");
            assert!(
                refusal.is_none_or(|why| why.to_string().contains(file)),
                "{file}"
            );
        }
    }
}
