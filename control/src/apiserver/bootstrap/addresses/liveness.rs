//! Removes a dead server's address long before its lease expires.
//!
//! A short lease would also expire while its server is only overloaded, and node agents would drop
//! that server from their lists. So it takes two signs: the lease is not renewed, and the address
//! accepts no connection, which the kernel of a busy machine still does.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use futures::future::try_join_all;
use kontiki_api::mvccpb::KeyValue;
use kontiki_schema::status::ApiError;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::{RENEW_INTERVAL, Registration, SERVERS};
use crate::limits::{
    SERVER_CONNECT_TIMEOUT, SERVER_DEAD_S, SERVER_HEARTBEAT_INTERVAL, SERVER_OVERDUE_S,
};

impl Registration {
    /// Never returns.
    pub(super) async fn remove_dead_servers(&self) {
        let mut known = Vec::new();
        loop {
            let (checked, ()) = tokio::join!(
                self.check_others(&mut known),
                sleep(SERVER_HEARTBEAT_INTERVAL)
            );

            match checked {
                Ok(()) if known == [self.address] => sleep(RENEW_INTERVAL).await,
                Ok(()) => {}
                Err(error) => tracing::debug!(%error, "cannot check the other servers"),
            }
        }
    }

    /// Sends this server's heartbeat too. `known` has the servers of the previous check.
    async fn check_others(&self, known: &mut Vec<SocketAddr>) -> Result<(), ApiError> {
        let storage = self.api.storage();
        let entries = storage.leased_keys(SERVERS).await?;
        let mut servers: BTreeMap<SocketAddr, KeyValue> = entries
            .into_iter()
            .filter_map(|entry| Some((str::from_utf8(&entry.value).ok()?.parse().ok()?, entry)))
            .collect();
        let addresses: Vec<SocketAddr> = servers.keys().copied().collect();

        // A server whose own entry has expired may be the one that is cut off.
        let Some(own) = servers.remove(&self.address) else {
            return Ok(());
        };
        storage.renew_lease(own.lease).await?;

        // A write of this server may have overtaken that of the one that removed an address.
        if known.iter().any(|address| !addresses.contains(address)) {
            self.publish().await?;
        }
        *known = addresses;

        let checks = servers
            .into_iter()
            .map(|(address, entry)| self.remove_if_dead(address, entry));
        try_join_all(checks).await.map(drop)
    }

    async fn remove_if_dead(&self, address: SocketAddr, entry: KeyValue) -> Result<(), ApiError> {
        let storage = self.api.storage();
        let is_dead = storage.lease_age_s(entry.lease).await? >= SERVER_OVERDUE_S
            && !accepts_connections(address).await
            && storage.lease_age_s(entry.lease).await? >= SERVER_DEAD_S;
        if !is_dead {
            return Ok(());
        }

        tracing::info!(%address, "removing a dead server from the Service kubernetes");
        storage.delete(entry.key, entry.mod_revision).await?;
        self.publish().await
    }
}

async fn accepts_connections(address: SocketAddr) -> bool {
    let connected = timeout(SERVER_CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    matches!(connected, Ok(Ok(_)))
}
