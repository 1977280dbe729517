//! `/var/log/containers`: links to logs, whose names tell log collectors the pod and the container.

use std::io;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;

use super::directory::Directory;

/// Leaves room for `.log` in a file name.
const STEM_LEN_MAX: usize = 251;

#[derive(Debug, Clone)]
pub(crate) struct LogLinks {
    parent: PathBuf,
}

impl LogLinks {
    pub(crate) fn new(parent: &Path) -> Self {
        Self {
            parent: parent.to_owned(),
        }
    }

    pub(crate) fn add(
        &self,
        pod: &Pod,
        container: &str,
        container_id: &str,
        log: &Path,
    ) -> io::Result<()> {
        let stem = format!(
            "{}_{}_{container}-{container_id}",
            pod.name_any(),
            pod.namespace().unwrap_or_default()
        );
        self.open()?
            .make_link(log, format!("{stem:.STEM_LEN_MAX$}.log").as_ref())
    }

    /// Removes the links to those logs of a pod that no longer exist.
    pub(crate) fn remove_dangling(&self, pod_uid: &str) -> io::Result<()> {
        let links = self.open()?;
        let of_pod = format!("_{pod_uid}/");

        for name in links.names()? {
            if links.read_link(&name).is_ok_and(|log| {
                log.to_string_lossy().contains(&of_pod) && !Path::new(&log).exists()
            }) {
                links.remove(&name)?;
            }
        }
        Ok(())
    }

    fn open(&self) -> io::Result<Directory> {
        Directory::open(&self.parent)?.make("containers", 0o755)
    }
}
