//! Generated floods of clients without credentials, against each port of a cluster: no process
//! panics or grows beyond a port's budget, and its users are still served.
//!
//! Each round has a seed, which `KONTIKI_SEED` makes the first one. With `KONTIKI_MINUTES`,
//! rounds are longer and go on for that time; `cargo xtask flood` sets it.
//!
//! xtask: guard, needs curl

mod attacks;
mod cluster;

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use kontiki_connections::limits::{STRANGER_BYTES_MAX, VISITOR_BYTES_FREE};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::either::Either;

use self::attacks::{Attack, OPENING};
use self::cluster::{Cluster, Port};
use crate::support::dev::TIMEOUT;
use crate::support::memory::{peak_bytes, reset_peak, resident_bytes};

/// The allocator keeps freed pages for some seconds, and the servers do other work too.
const GROWTH_BYTES_MAX: u64 = STRANGER_BYTES_MAX as u64 * 3 / 2;
const SAMPLE: Round = Round {
    length: Duration::from_millis(300),
    connections_max: 50,
};
const LONG: Round = Round {
    length: Duration::from_secs(15),
    connections_max: u64::MAX,
};
/// Connections that are being opened or are sending, unless the port has stopped reading them. The
/// port thus sets the pace: the test is about memory, and a debug build decodes slowly.
const SENDERS: usize = 16;
const SENDER_PATIENCE: Duration = Duration::from_secs(5);
/// Keeps the flood from filling the kernel's memory instead.
const SOCKET_BUFFER_BYTES: u32 = 32 << 10;

#[derive(Clone, Copy)]
struct Round {
    /// Until users are asked. The flood goes on meanwhile.
    length: Duration,
    connections_max: u64,
}

struct Flood<'a> {
    port: &'a Port,
    is_tls: bool,
    attack: Attack,
    open_max: usize,
    seed: u64,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strangers_stay_within_the_budget_of_every_port() {
    let number = |name| {
        std::env::var(name)
            .ok()
            .map(|text| text.parse::<u64>().unwrap())
    };
    let first_seed = number("KONTIKI_SEED").unwrap_or(0);
    let minutes = number("KONTIKI_MINUTES");

    kontiki_connections::raise_descriptor_limit();
    let cluster = Cluster::start().await;
    let at_rest: BTreeMap<&str, u64> = cluster
        .processes
        .iter()
        .map(|(name, pid)| (*name, resident_bytes(pid)))
        .collect();

    let port_named = |name| cluster.ports.iter().find(|port| port.name == name).unwrap();
    for name in ["server-1 API", "store client", "agent Ingress"] {
        let port = port_named(name);
        let bytes = attacks::long_queries(port.paths[0]);
        let stream = connect(port.address, is_tls(port.address).await).await;
        // Sooner than any timeout of these requests.
        let closed = timeout(TIMEOUT * 3 / 4, exchange(stream.unwrap(), &bytes)).await;
        assert!(
            closed.is_ok(),
            "{name} keeps a connection beyond its budget"
        );
    }

    let scrapes = Flood {
        port: port_named("store metrics"),
        is_tls: false,
        attack: attacks::scrapes(),
        open_max: SAMPLE.connections_max as usize,
        seed: first_seed,
    };
    round(&cluster, &at_rest, scrapes, SAMPLE).await;

    let started = Instant::now();
    for seed in first_seed.. {
        let (is_over, size) = match minutes {
            Some(minutes) => {
                let is_late = started.elapsed().as_secs() >= 60 * minutes;
                (is_late && seed > first_seed, LONG)
            }
            None => (seed - first_seed == cluster.ports.len() as u64, SAMPLE),
        };
        if is_over {
            return;
        }
        round(&cluster, &at_rest, generate(&cluster, seed).await, size).await;
    }
}

async fn generate(cluster: &Cluster, seed: u64) -> Flood<'_> {
    let port = &cluster.ports[seed as usize % cluster.ports.len()];
    let is_tls = is_tls(port.address).await;
    let mut rng = StdRng::seed_from_u64(seed);
    let attack = attacks::generate(&mut rng, port.paths, is_tls);
    let open_max = [300, 1000, 3000, 8000][rng.random_range(0..4)];
    Flood {
        port,
        is_tls,
        attack,
        open_max,
        seed,
    }
}

async fn round(cluster: &Cluster, at_rest: &BTreeMap<&str, u64>, planned: Flood<'_>, size: Round) {
    let Flood {
        port,
        is_tls,
        attack,
        open_max,
        seed,
    } = planned;
    println!(
        "KONTIKI_SEED={seed}: {} at {}, up to {open_max} connections: {}",
        port.name, port.address, attack.description
    );

    cluster.processes.values().for_each(reset_peak);
    let opened = Arc::new(AtomicU64::new(0));
    // Dropping the set ends the flood, also after a failure.
    let mut flooding = JoinSet::new();
    flooding.spawn(flood(
        port.address,
        is_tls,
        attack,
        open_max,
        size.connections_max,
        opened.clone(),
    ));

    let growth = || {
        let of = |(name, pid): (&&str, &u32)| peak_bytes(pid).saturating_sub(at_rest[name]);
        cluster.processes.iter().map(of).max().unwrap()
    };
    let budget = budget(port, open_max);
    let started = Instant::now();
    while started.elapsed() < size.length && growth() <= budget {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    let asked = Instant::now();
    if growth() <= budget {
        tokio::task::block_in_place(|| cluster.assert_serves_its_users(port, seed));
    }
    let grown = growth();
    println!(
        "  {} connections, {} MiB more, users served in {:.1?}",
        opened.load(Ordering::Relaxed),
        grown >> 20,
        asked.elapsed()
    );
    // First, because a backtrace loads 100 MiB of symbols.
    cluster.assert_has_not_panicked();
    assert!(grown <= budget, "the budget is {} MiB", budget >> 20);
    flooding.shutdown().await;
}

fn budget(port: &Port, connections: usize) -> u64 {
    let visitors = if port.name.contains("Ingress") {
        connections
    } else {
        0
    };
    GROWTH_BYTES_MAX + (visitors * VISITOR_BYTES_FREE) as u64
}

/// Keeps up to `open_max` connections open, and replaces those that are closed.
async fn flood(
    address: SocketAddr,
    is_tls: bool,
    attack: Attack,
    open_max: usize,
    total_max: u64,
    opened: Arc<AtomicU64>,
) {
    let attack = Arc::new(attack);
    let senders = Arc::new(Semaphore::new(SENDERS));
    let mut open = JoinSet::new();
    for _ in 0..total_max {
        while open.try_join_next().is_some() {}
        if open.len() >= open_max {
            open.join_next().await;
        }

        let turn = senders.clone().acquire_owned().await.unwrap();
        let attack = attack.clone();
        opened.fetch_add(1, Ordering::Relaxed);
        open.spawn(async move {
            let sending = async {
                let stream = connect(address, is_tls && !attack.is_raw).await?;
                let (mut from, mut to) = tokio::io::split(stream);
                let mut rest = &attack.bytes[..];
                if let Some(frames) = rest.strip_prefix(OPENING) {
                    // The answer shows that the port has accepted the connection.
                    to.write_all(OPENING).await.and(to.flush().await)?;
                    from.read_u8().await?;
                    rest = frames;
                }

                let send = async { to.write_all(rest).await.and(to.flush().await) };
                tokio::select! {
                    sent = send => sent?,
                    closed = discard(&mut from), if attack.reads => return Err(closed),
                }
                io::Result::Ok((from, to))
            };

            let mut sending = std::pin::pin!(sending);
            let early = timeout(SENDER_PATIENCE, &mut sending).await;
            drop(turn);
            let sent = match early {
                Ok(sent) => sent,
                Err(_) => sending.await,
            };
            match sent {
                Ok((mut from, _to)) if attack.reads => drop(discard(&mut from).await),
                Ok(_open) => std::future::pending().await,
                Err(_) => {}
            }
        });
    }
    open.join_all().await;
}

/// Sends `bytes`, and returns when the connection is closed.
async fn exchange(stream: impl AsyncRead + AsyncWrite, bytes: &[u8]) {
    let (mut from, mut to) = tokio::io::split(stream);
    let send = async { to.write_all(bytes).await.and(to.flush().await) };
    drop(tokio::join!(send, discard(&mut from)));
}

/// Reads until the connection is closed.
async fn discard(from: &mut (impl AsyncRead + Unpin)) -> io::Error {
    let read = tokio::io::copy(from, &mut tokio::io::sink()).await;
    read.err().unwrap_or(io::ErrorKind::UnexpectedEof.into())
}

async fn is_tls(address: SocketAddr) -> bool {
    // DNS and the plain peer port wait for more.
    let handshake = timeout(Duration::from_secs(1), connect(address, true)).await;
    handshake.is_ok_and(|stream| stream.is_ok())
}

/// Comes from another address than members and users do.
async fn connect(
    address: SocketAddr,
    is_tls: bool,
) -> io::Result<Either<TcpStream, impl AsyncRead + AsyncWrite + Unpin>> {
    let socket = TcpSocket::new_v4()?;
    socket.set_send_buffer_size(SOCKET_BUFFER_BYTES)?;
    socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES)?;
    socket.set_zero_linger()?;
    socket.bind((Ipv4Addr::new(127, 0, 0, 2), 0).into())?;

    let stream = socket.connect(address).await?;
    if !is_tls {
        return Ok(Either::Left(stream));
    }
    let name = rustls::pki_types::ServerName::from(address.ip());
    Ok(Either::Right(
        kontiki_tls::unverified::connect(stream, name).await?,
    ))
}
