//! Finds and reads the kubeconfig of a command.

use std::path::Path;

use anyhow::{Context, Result};
use kube::config::{KubeConfigOptions, Kubeconfig};

use crate::layout::SERVER_DIR;

/// The current context of the file that [`read`] finds.
pub async fn load(path: Option<&Path>) -> Result<kube::Config> {
    kontiki_kubeconfig::direct(read(path)?, &KubeConfigOptions::default())
        .await
        .context("invalid kubeconfig")
}

/// Reads `path`, or else KUBECONFIG, or else the kubeconfig of a server on this machine.
pub fn read(path: Option<&Path>) -> Result<Kubeconfig> {
    if let Some(path) = path {
        return Kubeconfig::read_from(path)
            .with_context(|| format!("--kubeconfig {}", path.display()));
    }
    if let Some(file) = Kubeconfig::from_env().context("KUBECONFIG")? {
        return Ok(file);
    }
    let own = Path::new(SERVER_DIR).join("admin.kubeconfig");
    Kubeconfig::read_from(&own).with_context(|| {
        format!(
            "cannot read {}; set --kubeconfig or KUBECONFIG",
            own.display()
        )
    })
}
