//! `kontiki proxy`: one local address for all API servers, so that kubectl survives the loss of any
//! of them.

use std::net::SocketAddr;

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
    #[command(flatten)]
    cluster: kubeconfig::Source,
}

pub fn run(arguments: &Arguments) -> Result<()> {
    logging::text("info")?;
    net::current_thread()?.block_on(async {
        let shutdown = signals::shutdown()?;
        let cluster = arguments.cluster.choose()?;
        let failover = Failover::bind(arguments.listen, cluster.file.clone()).await?;

        println!(
            "Use the cluster with: kubectl --server https://{}",
            failover.address()
        );
        // Second, because scripts take the first URL in the output for the proxy's.
        cluster.announce();

        shutdown.run_until_cancelled(failover.serve()).await;
        Ok(())
    })
}
