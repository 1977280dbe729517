//! `kontiki ui`: serves the web view on loopback, with the rights of a kubeconfig.

use std::net::Ipv4Addr;

use anyhow::Result;
use kontiki_admin::failover::Failover;
use kontiki_admin::{kubeconfig, net};
use kontiki_auth::pki::API_SERVER_NAME;
use kontiki_web::{DEFAULT_PORT, View};

use crate::process::signals;

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    /// Port on 127.0.0.1. 0 picks a free one.
    #[arg(long, default_value_t = DEFAULT_PORT)]
    port: u16,
    #[command(flatten)]
    cluster: kubeconfig::Source,
}

pub fn run(arguments: &Arguments) -> Result<()> {
    net::current_thread()?.block_on(async {
        let shutdown = signals::shutdown()?;
        let cluster = arguments.cluster.choose()?;

        // The view outlives the server that the kubeconfig names.
        let failover =
            Failover::bind((Ipv4Addr::LOCALHOST, 0).into(), cluster.file.clone()).await?;
        let mut config = cluster.config().await?;
        config.cluster_url = format!("https://{}", failover.address()).parse()?;
        config.tls_server_name = Some(API_SERVER_NAME.to_owned());
        let view = View::bind_named(cluster.to_string(), arguments.port, config, None).await?;

        println!("Open {}", view.link());
        // Second, because scripts take the first URL in the output for the link.
        cluster.announce();

        tokio::select! {
            () = shutdown.cancelled() => Ok(()),
            () = failover.serve() => Ok(()),
            served = view.serve() => served,
        }
    })
}
