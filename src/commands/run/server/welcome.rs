//! The first server of a new cluster prints how other machines join and how to connect with
//! kubectl.

use std::io::IsTerminal as _;
use std::os::fd::AsFd as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use kontiki_auth::pki::pem::fingerprint_of_pem;
use kontiki_control::join::Role;
use kontiki_control::server::Running;

use crate::commands::operate::token;

/// Lifetime of the tokens in the message.
const TOKEN_LIFETIME: Duration = Duration::from_secs(24 * 60 * 60);

/// Prints the commands with which other machines join.
pub async fn print(control: &Running, kubeconfig: &Path, servers_run_pods: bool) -> Result<()> {
    if is_journal() {
        // The journal keeps lines for long and has many readers: no secrets there.
        tracing::info!(
            "the cluster is ready; `kontiki token create` prints how other machines join"
        );
        return Ok(());
    }

    let authority = fingerprint_of_pem(control.pki().ca_pem())
        .context("cannot read the cluster's CA certificate")?;
    let url = control.url();
    println!(
        "The cluster is ready. To add a server or a node agent, run one of these on another machine within 24 hours:\n"
    );
    for role in [Role::Server, Role::Agent] {
        let token = token::issue(
            &control.client(),
            authority,
            role,
            Some(TOKEN_LIFETIME),
            "first start",
        )
        .await?;
        let command = token::command(&url, &token, role, servers_run_pods);
        kontiki_output::reveal(format_args!("  {command}\n"));
    }

    println!("\n`kontiki token create` creates further tokens. To use the cluster:\n");
    println!("  export KUBECONFIG={}", kubeconfig.display());
    println!("  kubectl get nodes");
    println!(
        "\n`kontiki backup save` includes the key that encrypts Secrets; a snapshot of the store lacks it."
    );
    Ok(())
}

/// Whether standard output is systemd's journal; `JOURNAL_STREAM` holds its device and inode.
fn is_journal() -> bool {
    let stdout = std::io::stdout();
    let Ok(named) = std::env::var("JOURNAL_STREAM") else {
        return false;
    };
    let stat = rustix::fs::fstat(stdout.as_fd());
    !stdout.is_terminal()
        && stat.is_ok_and(|stat| named == format!("{}:{}", stat.st_dev, stat.st_ino))
}
