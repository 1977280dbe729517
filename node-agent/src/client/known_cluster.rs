//! The cluster that this node belongs to, as it has learned from the first server that answered.
//!
//! The agent stops the pods that a list lacks, so it must not take one from a new cluster with the
//! old keys, or from a server that a restore has left behind. It names its cluster in each request,
//! and such servers refuse it.

use std::io;
use std::path::{Path, PathBuf};

use http::{HeaderMap, HeaderValue};
use kontiki_data_dir::identity::{ClusterIdentity, FILE, HEADER, Mismatch};

#[derive(Debug)]
pub(crate) struct KnownCluster {
    data_dir: PathBuf,
    identity: Option<ClusterIdentity>,
    /// The last one that was logged.
    reported: Option<Mismatch>,
}

impl KnownCluster {
    pub(crate) fn open(data_dir: &Path) -> io::Result<Self> {
        Ok(Self {
            data_dir: data_dir.to_owned(),
            identity: ClusterIdentity::read(data_dir)?,
            reported: None,
        })
    }

    pub(super) fn announce(&self, request: &mut HeaderMap) {
        if let Some(identity) = &self.identity {
            request.insert(
                HEADER,
                HeaderValue::try_from(identity.to_string()).expect("an identity is plain ASCII"),
            );
        }
    }

    /// Adopts the identity in a response if it is the first, or a later epoch. Returns whether it
    /// was a later epoch.
    pub(super) fn learn(&mut self, response: &HeaderMap) -> bool {
        let is_news = |server: &ClusterIdentity| {
            self.identity
                .as_ref()
                .is_none_or(|own| server.succeeds(own))
        };
        let Some(server) = identity_in(response).filter(is_news) else {
            return false;
        };

        // Even if this fails, the identity holds until the process exits.
        if let Err(error) = server.write(&self.data_dir) {
            tracing::warn!(%error, "cannot record the identity of the cluster");
        }
        self.identity.replace(server).is_some()
    }

    /// Why the server has refused this node, if that was for its identity. Logs the remedy, since
    /// the line about the outage may have named an earlier cause.
    pub(super) fn mismatch(&mut self, response: &HeaderMap) -> Option<Mismatch> {
        let mismatch = identity_in(response)?
            .admits(self.identity.as_ref()?)
            .err()?;

        if self.reported.replace(mismatch.clone()).as_ref() != Some(&mismatch) {
            let file = self.data_dir.join(FILE);
            tracing::warn!(
                "{mismatch}; to follow that server and stop the pods that it lacks, delete {} and restart",
                file.display()
            );
        }
        Some(mismatch)
    }
}

fn identity_in(headers: &HeaderMap) -> Option<ClusterIdentity> {
    headers.get(HEADER)?.to_str().ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_keeps_its_cluster_and_the_latest_epoch_across_restarts() {
        let dir = tempfile::tempdir().unwrap();
        for (server, is_later, is_refused, known) in [
            ("a/2", false, false, "a/2"),
            ("a/1", false, true, "a/2"),
            ("b/9", false, true, "a/2"),
            ("a/0", false, false, "a/2"),
            ("a/3", true, false, "a/3"),
        ] {
            let response = HeaderMap::from_iter([(
                HEADER.try_into().unwrap(),
                HeaderValue::from_static(server),
            )]);
            let mut cluster = KnownCluster::open(dir.path()).unwrap();
            assert_eq!(cluster.learn(&response), is_later, "{server}");
            assert_eq!(
                cluster.mismatch(&response).is_some(),
                is_refused,
                "{server}"
            );

            let mut request = HeaderMap::new();
            cluster.announce(&mut request);
            assert_eq!(request[HEADER], known, "{server}");
        }
    }
}
