//! `--api-address`: the server that leads the store holds a virtual address.
//!
//! Raft's election is the only one. A leader without a quorum stops leading, and so gives the
//! address up.

use std::net::SocketAddr;
use std::time::Duration;

use kontiki_node_agent::runtime::hold_address;
use tokio::sync::watch;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub async fn hold_while_leading(address: Option<SocketAddr>, mut leads: watch::Receiver<bool>) {
    let Some(address) = address.map(|address| address.ip()) else {
        return;
    };

    while leads.wait_for(|leads| *leads).await.is_ok() {
        tracing::info!(%address, "taking over the API's address");
        let holding = async {
            let mut last = String::new();
            loop {
                let Err(error) = hold_address(address).await;
                if std::mem::replace(&mut last, error.to_string()) != last {
                    tracing::error!(%address, %error, "cannot hold --api-address, retrying");
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        };
        tokio::select! {
            () = holding => {}
            _ = leads.wait_for(|leads| !*leads) => tracing::info!(%address, "gave up the API's address"),
        }
    }
}
