//! `--round-trip`: a relay in front of each peer port that delays all bytes, and TCP's own
//! handshake.
//!
//! It needs neither root nor a kernel module. But it accepts connections for a member that has
//! died, so a killed leader looks like a silent one.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::BytesMut;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

const READ_BYTES: usize = 16 << 10;
/// Reads under way in one direction; above it the sender waits, as for TCP's window.
const READS_IN_FLIGHT: usize = 4096;

pub(crate) struct Distance {
    pub round_trip: Duration,
    /// Its own thread, so that the load does not add to the delay.
    relays: Option<Runtime>,
}

impl Distance {
    pub(crate) fn new(round_trip: Duration) -> Result<Self> {
        let relays = Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build();
        Ok(Self {
            round_trip,
            relays: Some(relays.context("cannot start a thread for --round-trip")?),
        })
    }

    /// Returns the address at which `target` is far away.
    pub(crate) fn relay_to(&self, target: SocketAddr) -> Result<SocketAddr> {
        let relays = self.relays.as_ref().expect("they run until the drop");
        let _entered = relays.enter();
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
            .context("cannot find a free port")?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        let listener = TcpListener::from_std(listener)?;

        let round_trip = self.round_trip;
        relays.spawn(async move {
            while let Ok((caller, _)) = listener.accept().await {
                // A failure closes the connection, which is all that the members need to know.
                tokio::spawn(relay(caller, target, round_trip));
            }
        });
        Ok(address)
    }
}

impl Drop for Distance {
    fn drop(&mut self) {
        // A runtime must not block on another's shutdown.
        if let Some(relays) = self.relays.take() {
            relays.shutdown_background();
        }
    }
}

async fn relay(caller: TcpStream, target: SocketAddr, round_trip: Duration) -> io::Result<()> {
    // TCP's handshake takes one round trip.
    sleep(round_trip).await;
    let called = TcpStream::connect(target).await?;
    caller.set_nodelay(true)?;
    called.set_nodelay(true)?;

    let (from_caller, to_caller) = caller.into_split();
    let (from_called, to_called) = called.into_split();
    let delay = round_trip / 2;
    tokio::try_join!(
        carry(from_caller, to_called, delay),
        carry(from_called, to_caller, delay)
    )
    .map(drop)
}

async fn carry(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, delay: Duration) -> io::Result<()> {
    let (under_way, mut arrivals) = mpsc::channel(READS_IN_FLIGHT);
    let read = async move {
        let mut buffer = BytesMut::new();
        loop {
            buffer.reserve(READ_BYTES);
            // The end of the stream travels too, as an empty read.
            let has_ended = from.read_buf(&mut buffer).await.unwrap_or(0) == 0;
            let arrival = Instant::now() + delay;
            if under_way.send((arrival, buffer.split())).await.is_err() || has_ended {
                return Ok(());
            }
        }
    };

    let write = async move {
        while let Some((arrival, bytes)) = arrivals.recv().await {
            sleep_until(arrival).await;
            to.write_all(&bytes).await?;
        }
        to.shutdown().await
    };
    tokio::try_join!(read, write).map(drop)
}
