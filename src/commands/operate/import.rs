//! `kontiki import`: moves another cluster in.

use std::path::{Path, PathBuf};

use anyhow::Result;
use kontiki_admin::confirm::Confirm;

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    /// A snapshot of the etcd of a kubeadm cluster, whose control plane this machine replaces.
    snapshot: PathBuf,
    /// Only print the report.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirm: Confirm,
    #[command(flatten)]
    kubeadm: kontiki_backup::import::Options,
}

/// `check` fails unless a server would start with a configuration file.
pub fn run(arguments: &Arguments, check: &dyn Fn(&Path) -> Result<()>) -> Result<()> {
    let confirm = (!arguments.dry_run).then_some(arguments.confirm);
    arguments.kubeadm.run(&arguments.snapshot, confirm, check)
}
