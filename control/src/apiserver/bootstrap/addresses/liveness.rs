//! Removes a dead server's address long before its lease expires.
//!
//! A short lease would also expire while its server is only overloaded, and node agents would drop
//! that server from their lists. So it takes two signs: the lease is not renewed, and the address
//! accepts no connection, which the kernel of a busy machine still does.
//!
//! A server dies with its store member, and the members probe each other anyway. So servers send
//! frequent heartbeats, and check those of others, only while a member is unreachable or a server
//! has none.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use futures::future::try_join_all;
use kontiki_api::mvccpb::KeyValue;
use kontiki_schema::status::ApiError;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::{RENEW_INTERVAL, Registration, SERVERS};
use crate::limits::{
    SERVER_ADDRESS_TTL_S, SERVER_CONNECT_TIMEOUT, SERVER_DEAD_S, SERVER_HEARTBEAT_INTERVAL,
    SERVER_OVERDUE_S,
};
use crate::polling;

/// The checks go on until a lease would have expired: a member may return without its server.
const CALM_ROUNDS: u128 =
    SERVER_ADDRESS_TTL_S as u128 * 1000 / SERVER_HEARTBEAT_INTERVAL.as_millis();

#[derive(Clone, Copy, PartialEq)]
enum Round {
    /// Lists the servers, and renews this one's lease.
    Heartbeat,
    /// Also removes the dead ones.
    Check,
}

#[derive(Clone, Copy)]
enum State {
    /// All members reach each other, so heartbeats are rare.
    Calm,
    /// A member is unreachable or a server has none, or that was so `calm_rounds` ago.
    Alert { round: Round, calm_rounds: u128 },
}

impl State {
    /// The others get one round to notice the trouble, and to send their heartbeats.
    const ALERTED: Self = Self::Alert {
        round: Round::Heartbeat,
        calm_rounds: 0,
    };

    fn after_calm_rounds(calm_rounds: u128) -> Self {
        if calm_rounds < CALM_ROUNDS {
            Self::Alert {
                round: Round::Check,
                calm_rounds,
            }
        } else {
            Self::Calm
        }
    }
}

impl Registration {
    /// Never returns.
    pub(super) async fn remove_dead_servers(&self) {
        let members = self.connected_members.clone();
        let mut members = members.unwrap_or_else(|| watch::channel(None).1);
        let mut known = Vec::new();
        let mut state = State::Calm;
        loop {
            state = match state {
                State::Calm if !is_calm(&mut members, &known) => State::ALERTED,
                State::Calm => {
                    tokio::select! {
                        Ok(()) = members.changed() => {}
                        () = polling::tick(RENEW_INTERVAL) => self.round(&mut known, Round::Heartbeat).await,
                    }
                    State::Calm
                }
                State::Alert { round, calm_rounds } => {
                    tokio::join!(
                        self.round(&mut known, round),
                        sleep(SERVER_HEARTBEAT_INTERVAL)
                    );
                    let was_calm = is_calm(&mut members, &known);

                    // A server that is alone has nobody to check.
                    if known == [self.address] {
                        sleep(RENEW_INTERVAL).await;
                    }
                    State::after_calm_rounds(if was_calm { calm_rounds + 1 } else { 0 })
                }
            };
        }
    }

    async fn round(&self, known: &mut Vec<SocketAddr>, round: Round) {
        if let Err(error) = self.try_round(known, round).await {
            tracing::debug!(%error, "cannot check the other servers");
        }
    }

    /// `known` has the servers of the previous round.
    async fn try_round(&self, known: &mut Vec<SocketAddr>, round: Round) -> Result<(), ApiError> {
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
        if round == Round::Heartbeat {
            return Ok(());
        }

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

/// Whether all members reach each other, and there are no further servers.
fn is_calm(members: &mut watch::Receiver<Option<usize>>, servers: &[SocketAddr]) -> bool {
    let connected = *members.borrow_and_update();
    connected.is_some_and(|count| servers.len() <= count)
}

async fn accepts_connections(address: SocketAddr) -> bool {
    let connected = timeout(SERVER_CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    matches!(connected, Ok(Ok(_)))
}
