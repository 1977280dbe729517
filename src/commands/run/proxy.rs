//! `kontiki proxy`: one local address for all API servers, so that kubectl survives the loss of any
//! of them.

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::Result;
pub use kontiki_admin::failover::Failover;
use kontiki_admin::{kubeconfig, net};

use crate::process::{logging, signals};

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    /// Address to listen on.
    #[arg(long, default_value = "127.0.0.1:6442")]
    listen: SocketAddr,
    /// Names the servers, and has the credentials for health checks [default: KUBECONFIG, else that
    /// of a server on this machine].
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
}

pub fn run(arguments: &Arguments) -> Result<()> {
    logging::text("info")?;
    net::current_thread()?.block_on(async {
        let shutdown = signals::shutdown()?;
        let failover = Failover::bind(
            arguments.listen,
            kubeconfig::read(arguments.kubeconfig.as_deref())?,
        )
        .await?;
        println!(
            "Use the cluster with: kubectl --server https://{}",
            failover.address()
        );
        shutdown.run_until_cancelled(failover.serve()).await;
        Ok(())
    })
}
