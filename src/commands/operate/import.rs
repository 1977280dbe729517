//! `kontiki import`: moves another cluster in, from a snapshot of its etcd or through its API.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use kontiki_admin::confirm::Confirm;
use kontiki_admin::kubeconfig::Source;
use kontiki_admin::net;
use kontiki_backup::import::NetworkError;
use kontiki_control::cluster_settings::{POD_NETWORK, SERVICE_NETWORK};

use crate::commands::run::control::shared::SettingsError;
use crate::process::config_file::InvalidValue;

const OF_SNAPSHOT: &str = "From a snapshot";
const OF_API: &str = "Through the API, into the cluster of --kubeconfig";

#[derive(clap::Args, Debug)]
#[group(skip)]
pub struct Arguments {
    /// A snapshot of the etcd of a kubeadm cluster, whose control plane this machine replaces.
    #[arg(
        required_unless_present = "from_kubeconfig",
        conflicts_with_all = ["from_kubeconfig", "from_context", "namespaces", "kubeconfig", "context", "cluster"]
    )]
    snapshot: Option<PathBuf>,
    /// Only print the report.
    #[arg(long)]
    dry_run: bool,
    /// Comma-separated names from the report: go on with these losses.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    accept: Vec<String>,
    #[command(flatten)]
    confirm: Confirm,
    #[command(flatten, next_help_heading = OF_SNAPSHOT)]
    kubeadm: kontiki_backup::import::Options,
    /// The kubeconfig of the cluster whose objects are copied. It is only read.
    #[arg(long, value_name = "FILE", conflicts_with = "kubeadm", help_heading = OF_API)]
    from_kubeconfig: Option<PathBuf>,
    /// Its context [default: its current one].
    #[arg(long, value_name = "NAME", help_heading = OF_API)]
    from_context: Option<String>,
    #[command(flatten, next_help_heading = OF_API)]
    copy: kontiki_copy::Options,
    #[command(flatten, next_help_heading = OF_API)]
    target: Source,
}

/// `check` fails unless a server would start with a configuration file.
pub fn run(arguments: &Arguments, check: &dyn Fn(&Path) -> Result<()>) -> Result<()> {
    match &arguments.snapshot {
        Some(snapshot) => {
            let confirm = (!arguments.dry_run).then_some(arguments.confirm);
            let check = |file: &Path| check(file).map_err(mark_network_error);
            arguments
                .kubeadm
                .run(snapshot, &arguments.accept, confirm, &check)
        }
        None => net::current_thread()?.block_on(arguments.copy()),
    }
}

/// Tells the import that the networks are at fault, so that it does not advise `--accept`.
fn mark_network_error(error: anyhow::Error) -> anyhow::Error {
    let flag = error.downcast_ref().and_then(InvalidValue::flag);
    let is_invalid = matches!(flag, Some(POD_NETWORK | SERVICE_NETWORK));
    let is_unfit = matches!(
        error.downcast_ref(),
        Some(SettingsError::NetworksOverlap { .. } | SettingsError::NoIpv6ForPods)
    );

    if is_invalid || is_unfit {
        NetworkError(error).into()
    } else {
        error
    }
}

impl Arguments {
    async fn copy(&self) -> Result<()> {
        let source = Source::at(self.from_kubeconfig.as_deref()).with_flag_prefix("from-");
        let source = source.in_context(self.from_context.clone()).choose();
        let source = source.context("the cluster to copy from")?.client().await?;
        let target = self.target.choose()?;
        target.announce();

        let plan =
            kontiki_copy::plan(source, target.client().await?, &self.copy, &self.accept).await?;
        let unaccepted = plan.unaccepted().join(",");
        if !unaccepted.is_empty() {
            println!("{plan}");
            bail!("nothing was changed. To go on with these losses, pass --accept {unaccepted}");
        }

        if self.dry_run {
            println!("{plan}\nThis was a dry run: nothing was changed.");
            ensure!(
                plan.is_complete(),
                "the copy would be incomplete, or could not be checked"
            );
            return Ok(());
        }

        if plan.is_empty() {
            println!("{plan}");
        } else {
            self.confirm.ask(&plan.to_string())?;
        }
        // Even an empty plan is applied, because that fails if the source has not listed a kind.
        plan.apply().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_networks_make_a_network_error() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (settings, is_network_error) in [
            ("pod-network: nonsense", true),
            (
                "pod-network: 10.0.0.0/16\nservice-network: 10.0.0.0/24",
                true,
            ),
            ("authorization-config: /missing/pod-network.yaml", false),
        ] {
            std::fs::write(&file, settings).unwrap();
            let error = crate::check_server_config(file.path()).unwrap_err();
            let text = format!("{error:#}");

            let marked = mark_network_error(error);

            assert_eq!(marked.is::<NetworkError>(), is_network_error, "{text}");
            assert_eq!(format!("{marked:#}"), text);
        }
    }
}
