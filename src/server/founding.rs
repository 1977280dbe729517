//! Keeps a server that has lost its store from founding a cluster.
//!
//! A disk that did not mount looks like a first start. The new, empty cluster would have the old one's keys and ids: its
//! nodes would stop their pods, and beside the other servers it would acknowledge writes that they never see.

use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

use crate::{backup, local, node_agent, up};

/// What a server writes only after its member has started. Keys prove nothing: they may be copied to a new machine.
const TRACES: [&str; 3] = [local::ETCDCTL_ENV, local::KUBECONFIG, backup::RECORD];

/// For a server without a log that is not about to join: fails if the machine has been in a cluster.
pub fn ensure_first_start(data_dir: &Path, member_name: &str) -> Result<()> {
    let Some(trace) = find_trace(data_dir)? else { return Ok(()) };

    bail!(
        "this server has no store, but {trace} shows that the machine has been in a cluster, so it founds no new one.
  - If the store's disk is not mounted, mount it.
  - If other servers remain, run `kontiki member remove {member_name}` on one of them and `kontiki reset --server` here. \
Then start with the command that `kontiki token create --role server` prints there.
  - If none remains, run `kontiki backup restore`.
  - To delete all data and found an empty cluster, run `kontiki reset`.",
        trace = trace.display(),
    )
}

fn find_trace(data_dir: &Path) -> Result<Option<PathBuf>> {
    // They outlive `kontiki reset --server`, and a disk that holds the whole server.
    let has_agent_beside = data_dir.ends_with(up::SERVER);
    let credentials = has_agent_beside.then(|| data_dir.with_file_name(up::AGENT).join(node_agent::CREDENTIALS));

    for file in TRACES.map(|name| data_dir.join(name)).into_iter().chain(credentials) {
        match file.symlink_metadata() {
            Ok(_) => return Ok(Some(file)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error).with_context(|| format!("cannot tell whether {} exists", file.display())),
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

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
        ] {
            let root = tempfile::tempdir().unwrap();
            fs::create_dir_all(root.path().join(file).parent().unwrap()).unwrap();
            fs::write(root.path().join(file), "").unwrap();

            let refusal = ensure_first_start(&root.path().join(data_dir), "first").err();
            assert_eq!(refusal.is_none(), may_found, "{file}");
            assert!(refusal.is_none_or(|why| why.to_string().contains(file)), "{file}");
        }
    }
}
