//! Hidden flags with which `tests/integration` runs single controllers beside the API server.

use std::time::Duration;

use anyhow::{Result, ensure};
use kontiki_control::controllers::{self, ControllersConfig};
use kontiki_control::server::Running;
use kontiki_encodings::duration;
use kontiki_scheduler::profile::Profiles;
use tokio_util::sync::CancellationToken;

use crate::commands::run::control::file;

/// This name also stands for the control loops of the API server itself, which have no names.
const ALL: &str = "*";

#[derive(clap::Args, Debug)]
#[group(skip)]
pub struct Settings {
    #[arg(long, hide = true, value_delimiter = ',')]
    controllers: Vec<String>,
    #[arg(long, hide = true, value_parser = file(Profiles::parse), requires = "controllers")]
    scheduler_config: Option<Profiles>,
    #[arg(long, hide = true, value_parser = duration::parse, requires = "controllers")]
    job_backoff: Option<Duration>,
}

impl Settings {
    /// Whether all controllers are chosen. The control plane then runs them itself.
    pub fn includes_all(&self) -> bool {
        self.controllers == [ALL]
    }

    pub fn check(&self) -> Result<()> {
        for name in self.named() {
            ensure!(
                controllers::names().contains(&name.as_str()),
                "--controllers: {name:?} is unknown"
            );
        }
        Ok(())
    }

    pub fn configure(&self, config: &mut ControllersConfig) {
        config.scheduler_profiles = self.scheduler_config.clone().unwrap_or_default();
        if let Some(backoff) = self.job_backoff {
            config.job_backoff = backoff;
        }
    }

    /// Runs the named controllers until `shutdown`.
    pub async fn run(&self, control: &Running, shutdown: &CancellationToken) {
        if self.named().is_empty() {
            return std::future::pending().await;
        }

        let mut config = ControllersConfig {
            root_ca_pem: control.pki().ca_pem().to_owned(),
            signer: Some(control.pki().signer()),
            ..ControllersConfig::default()
        };
        self.configure(&mut config);

        controllers::run_only(
            self.named().to_vec(),
            control.clients(),
            config,
            shutdown.clone(),
        )
        .await;
    }

    /// Returns the controllers that run beside the control plane, and not as part of it.
    fn named(&self) -> &[String] {
        if self.includes_all() {
            &[]
        } else {
            &self.controllers
        }
    }
}
