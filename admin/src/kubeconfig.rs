//! Finds and reads the kubeconfig of a command.
//!
//! The order is kubectl's, with one more place before `~/.kube/config`: the kubeconfig of a server
//! on this machine.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use kube::config::{KubeConfigOptions, Kubeconfig};

use crate::layout::SERVER_DIR;

/// The flags that choose a cluster.
#[derive(clap::Args, Clone, Debug, Default)]
#[group(skip)]
pub struct Source {
    /// The kubeconfig [default: KUBECONFIG, else that of a server on this machine, else
    /// ~/.kube/config].
    #[arg(long, global = true, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// The kubeconfig's context [default: its current one].
    #[arg(long, global = true, value_name = "NAME")]
    context: Option<String>,
}

impl Source {
    pub async fn load(&self) -> Result<kube::Config> {
        let file = self.read()?;
        kontiki_kubeconfig::direct(file, &KubeConfigOptions::default())
            .await
            .context("invalid kubeconfig")
    }

    /// The file, with the chosen context as its current one.
    pub fn read(&self) -> Result<Kubeconfig> {
        let mut file = self.find()?;
        if !self.has_context(&file) {
            let names = Vec::from_iter(file.contexts.iter().map(|context| context.name.as_str()));
            bail!(
                "--context: the kubeconfig has no such context, only: {}",
                names.join(", ")
            );
        }

        file.current_context = self.context.clone().or(file.current_context);
        Ok(file)
    }

    fn find(&self) -> Result<Kubeconfig> {
        if let Some(path) = &self.kubeconfig {
            return Kubeconfig::read_from(path)
                .with_context(|| format!("--kubeconfig {}", path.display()));
        }
        if let Some(file) = Kubeconfig::from_env().context("KUBECONFIG")? {
            return Ok(file);
        }

        let own = Path::new(SERVER_DIR).join("admin.kubeconfig");
        let home = std::env::home_dir().map(|home| home.join(".kube/config"));
        match (
            Kubeconfig::read_from(&own),
            home.filter(|home| home.exists()),
        ) {
            (Ok(file), home) if home.is_none() || self.has_context(&file) => Ok(file),
            (_, Some(home)) => Kubeconfig::read_from(&home)
                .with_context(|| format!("cannot read {}", home.display())),
            (found, None) => found.with_context(|| {
                format!(
                    "cannot read {} or ~/.kube/config; set --kubeconfig or KUBECONFIG",
                    own.display()
                )
            }),
        }
    }

    fn has_context(&self, file: &Kubeconfig) -> bool {
        let has = |name: &String| file.contexts.iter().any(|context| context.name == *name);
        self.context.as_ref().is_none_or(has)
    }

    fn at(path: Option<&Path>) -> Self {
        Self {
            kubeconfig: path.map(Path::to_owned),
            context: None,
        }
    }
}

/// The current context of the file that [`read`] finds.
pub async fn load(path: Option<&Path>) -> Result<kube::Config> {
    Source::at(path).load().await
}

/// Reads `path`, or else the kubeconfig in the usual places.
pub fn read(path: Option<&Path>) -> Result<Kubeconfig> {
    Source::at(path).read()
}
