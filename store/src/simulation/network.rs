//! TCP between simulated machines. Bytes are delayed, throttled, held back by partitions or for
//! their size, lost on silent connections and cut off by resets, never reordered. A writer waits
//! while its socket is full.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use async_trait::async_trait;
use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;

use super::executor::{between, now, wake_at};
use super::time::{reach, sleep};
use crate::io::network::{Listener, Network, Stream};
use crate::url::Address;

const RETRANSMIT: Duration = Duration::from_millis(50);
/// What a connection holds in one direction until the other end reads.
const SOCKET_BYTES: usize = 512 << 10;
/// The connections of a [`Wire`] take turns of about 5 ms.
const TURNS_PER_SECOND: u32 = 200;

/// The direction from one machine to another.
pub(super) type Link = (usize, usize);

#[derive(Clone, Default)]
pub(super) struct Switch(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    latency: Duration,
    /// The faults that block each link.
    blocks: BTreeMap<Link, u32>,
    /// The same for connections, by who has opened them to whom: a firewall before the peer port.
    firewalls: BTreeMap<Link, u32>,
    delays: BTreeMap<Link, Duration>,
    /// Delays without jitter.
    queues: BTreeMap<Link, Duration>,
    /// The bottlenecks, with the time at which each ends.
    bottlenecks: BTreeMap<Link, (Bottleneck, Duration)>,
    wires: BTreeMap<Link, Arc<Mutex<Wire>>>,
    /// How much a connection may queue at a [`Wire`], where the others then wait behind it.
    wire_queue: Duration,
    /// The bytes that have been sent over each link.
    carried: BTreeMap<Link, u64>,
    listeners: BTreeMap<usize, mpsc::UnboundedSender<Socket>>,
    pipes: Vec<Weak<Mutex<Pipe>>>,
}

#[derive(Clone, Copy)]
pub(super) enum Bottleneck {
    /// A larger write is lost, and holds up all that follows it on its connection.
    Mtu(usize),
    /// The limit is for each connection, as with fair queueing.
    BytesPerSecond(u32),
}

/// A bandwidth that all connections over some links share.
struct Wire {
    bytes_per_second: u32,
    busy_until: Duration,
}

impl Wire {
    fn turn_bytes(&self) -> usize {
        (self.bytes_per_second / TURNS_PER_SECOND) as usize
    }

    /// When the wire has let a segment through that is ready at `start`.
    fn pass(&mut self, start: Duration, size: usize) -> Duration {
        let length = Duration::from_secs(size as u64) / self.bytes_per_second;
        self.busy_until = self.busy_until.max(start) + length;
        self.busy_until
    }
}

/// One direction of a connection.
#[derive(Default)]
struct Pipe {
    link: Link,
    /// The link from the machine that has opened the connection.
    dialed: Link,
    /// Whether the pipe delivers nothing any more, not even a reset.
    is_silent: bool,
    /// The segments, each with the time of arrival. An empty one is the end of the stream.
    segments: VecDeque<(Duration, Bytes)>,
    unread_bytes: usize,
    /// When a bottleneck has let the last segment through.
    busy_until: Duration,
    is_reset: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Pipe {
    fn wake(&mut self) {
        let waiting = [self.reader.take(), self.writer.take()];
        waiting.into_iter().flatten().for_each(Waker::wake);
    }
}

pub(super) fn address(machine: usize) -> SocketAddr {
    (Ipv4Addr::new(192, 0, 2, machine as u8), 2380).into()
}

pub(super) fn url(machine: usize) -> String {
    format!("http://{}", address(machine))
}

/// Stands in for Ed25519, which would take a quarter of the time of a run. Nobody forges here.
pub(crate) fn signature<const LENGTH: usize>(key: &[u8], message: &[u8]) -> [u8; LENGTH] {
    let checksum = crc32c::crc32c(message).to_le_bytes();
    std::array::from_fn(|at| key[at % key.len()] ^ checksum[at % checksum.len()])
}

impl Switch {
    pub(super) fn new(latency: Duration) -> Self {
        Self(Arc::new(Mutex::new(State {
            latency,
            ..State::default()
        })))
    }

    pub(super) fn port(&self, machine: usize) -> Arc<dyn Network> {
        Arc::new(Port {
            switch: self.clone(),
            machine,
        })
    }

    /// Blocks the links for a while.
    pub(super) async fn block(&self, links: &[Link], length: Duration) {
        links
            .iter()
            .for_each(|link| *self.0.lock().blocks.entry(*link).or_default() += 1);
        sleep(length).await;
        links
            .iter()
            .for_each(|link| *self.0.lock().blocks.entry(*link).or_default() -= 1);
        self.pipes(links, Pipe::wake);
    }

    /// Blocks the connections that are opened along these links, in both directions.
    pub(super) async fn filter(&self, links: &[Link], length: Duration) {
        links
            .iter()
            .for_each(|link| *self.0.lock().firewalls.entry(*link).or_default() += 1);
        sleep(length).await;
        links
            .iter()
            .for_each(|link| *self.0.lock().firewalls.entry(*link).or_default() -= 1);
        self.pipes(&with_reverse(links), Pipe::wake);
    }

    /// Silences the open connections, as when a NAT forgets them, or TCP has backed off during a
    /// long partition. New connections work.
    pub(super) fn silence(&self, links: &[Link]) {
        self.pipes(links, |pipe| pipe.is_silent = true);
    }

    pub(super) async fn narrow(&self, links: &[Link], bottleneck: Bottleneck, length: Duration) {
        let narrowed = links
            .iter()
            .map(|link| (*link, (bottleneck, now() + length)));
        self.0.lock().bottlenecks.extend(narrowed);
        sleep(length).await;
    }

    /// Lets these links share one bandwidth while `during` runs.
    pub(super) async fn share<T>(
        &self,
        links: &[Link],
        bytes_per_second: u32,
        during: impl Future<Output = T>,
    ) -> T {
        let wire = Arc::new(Mutex::new(Wire {
            bytes_per_second,
            busy_until: now(),
        }));
        let wired = links.iter().map(|link| (*link, wire.clone()));
        self.0.lock().wires.extend(wired);

        let output = during.await;
        let wires = &mut self.0.lock().wires;
        wires.retain(|_, other| !Arc::ptr_eq(other, &wire));
        output
    }

    pub(super) fn set_wire_queue(&self, length: Duration) {
        self.0.lock().wire_queue = length;
    }

    /// The bytes that have been sent over these links so far.
    pub(super) fn carried(&self, links: &[Link]) -> u64 {
        let carried = &self.0.lock().carried;
        links.iter().filter_map(|link| carried.get(link)).sum()
    }

    fn wire(&self, link: Link) -> Option<Arc<Mutex<Wire>>> {
        self.0.lock().wires.get(&link).cloned()
    }

    /// When a segment of `size` bytes leaves, if it is sent now.
    fn departure(&self, pipe: &Pipe, size: usize) -> Duration {
        let mut start = pipe.busy_until.max(now());
        // A segment that is held up already must not hold up the other connections.
        if let Some(wire) = self.wire(pipe.link) {
            start = start.max(wire.lock().pass(now(), size));
        }

        let passed = match self.0.lock().bottlenecks.get(&pipe.link) {
            Some(&(Bottleneck::Mtu(mtu), end)) if size > mtu => end,
            Some(&(Bottleneck::BytesPerSecond(rate), end)) => {
                end.min(start + Duration::from_secs(size as u64) / rate)
            }
            _ => start,
        };
        passed.max(start)
    }

    pub(super) fn set_latency(&self, latency: Duration) {
        self.0.lock().latency = latency;
    }

    pub(super) fn delay_exactly(&self, links: &[Link], delay: Duration) {
        self.0
            .lock()
            .queues
            .extend(links.iter().map(|link| (*link, delay)));
    }

    pub(super) fn delay(&self, links: &[Link], delay: Duration) {
        self.0
            .lock()
            .delays
            .extend(links.iter().map(|link| (*link, delay)));
    }

    /// Breaks the connections, and drops what is on its way.
    pub(super) fn reset(&self, links: &[Link]) {
        self.pipes(links, |pipe| {
            pipe.is_reset = true;
            pipe.wake();
        });
    }

    /// Breaks the connections that were opened along these links, for their callers only. The other
    /// ends still receive what is on its way, `delay` later.
    pub(super) fn reset_callers(&self, links: &[Link], delay: Duration) {
        self.pipes(&with_reverse(links), |pipe| {
            if !links.contains(&pipe.dialed) {
                return;
            }
            if pipe.link == pipe.dialed {
                let arrivals = pipe.segments.iter_mut();
                arrivals.for_each(|(arrival, _)| *arrival += delay);
            } else {
                pipe.is_reset = true;
                pipe.wake();
            }
        });
    }

    fn pipes(&self, links: &[Link], change: impl Fn(&mut Pipe)) {
        let mut state = self.0.lock();
        state.pipes.retain(|pipe| pipe.strong_count() > 0);
        for pipe in state.pipes.iter().filter_map(Weak::upgrade) {
            let mut pipe = pipe.lock();
            if links.contains(&pipe.link) {
                change(&mut pipe);
            }
        }
    }

    fn is_blocked(&self, link: Link, dialed: Link) -> bool {
        let state = self.0.lock();
        [state.blocks.get(&link), state.firewalls.get(&dialed)]
            .into_iter()
            .flatten()
            .any(|faults| *faults > 0)
    }

    fn travel_time(&self, link: Link) -> Duration {
        let state = self.0.lock();
        let mean = state.latency + state.delays.get(&link).copied().unwrap_or_default();
        let queue = state.queues.get(&link).copied().unwrap_or_default();
        queue + between(mean / 2, mean * 3 / 2)
    }

    async fn cross(&self, link: Link, dialed: Link) {
        if let Some(wire) = self.wire(link) {
            let passed = wire.lock().busy_until;
            reach(passed).await;
        }
        sleep(self.travel_time(link)).await;
        while self.is_blocked(link, dialed) {
            sleep(RETRANSMIT).await;
        }
    }

    fn pair(&self, (from, to): Link) -> (Socket, Socket) {
        let pipe = |link| {
            Arc::new(Mutex::new(Pipe {
                link,
                dialed: (from, to),
                ..Pipe::default()
            }))
        };
        let [out, back] = [(from, to), (to, from)].map(pipe);
        self.0
            .lock()
            .pipes
            .extend([&out, &back].map(Arc::downgrade));

        let near = Socket {
            switch: self.clone(),
            outgoing: out.clone(),
            incoming: back.clone(),
        };
        (
            near,
            Socket {
                switch: self.clone(),
                outgoing: back,
                incoming: out,
            },
        )
    }
}

fn with_reverse(links: &[Link]) -> Vec<Link> {
    let both = |&(from, to): &Link| [(from, to), (to, from)];
    links.iter().flat_map(both).collect()
}

struct Port {
    switch: Switch,
    machine: usize,
}

#[async_trait]
impl Network for Port {
    async fn connect(&self, to: &str) -> io::Result<Box<dyn Stream>> {
        let to = (0..=u8::MAX.into())
            .find(|machine| url(*machine) == to)
            .expect("the URL of a machine");
        let dialed = (self.machine, to);
        self.switch.cross(dialed, dialed).await;

        let listener = self.switch.0.lock().listeners.get(&to).cloned();
        let (near, far) = self.switch.pair(dialed);
        let is_accepted = listener.is_some_and(|listener| listener.send(far).is_ok());

        self.switch.cross((to, self.machine), dialed).await;
        if is_accepted {
            Ok(Box::new(near))
        } else {
            Err(io::ErrorKind::ConnectionRefused.into())
        }
    }

    async fn listen(&self, _address: &Address) -> io::Result<Box<dyn Listener>> {
        let (sender, backlog) = mpsc::unbounded_channel();
        self.switch.0.lock().listeners.insert(self.machine, sender);
        Ok(Box::new(Backlog(self.machine, backlog.into())))
    }
}

struct Backlog(usize, tokio::sync::Mutex<mpsc::UnboundedReceiver<Socket>>);

#[async_trait]
impl Listener for Backlog {
    async fn accept(&self) -> io::Result<(Box<dyn Stream>, String)> {
        let socket = self
            .1
            .lock()
            .await
            .recv()
            .await
            .ok_or(io::ErrorKind::AddrInUse)?;
        let (from, _) = socket.incoming.lock().link;
        Ok((Box::new(socket), address(from).to_string()))
    }

    fn address(&self) -> io::Result<Address> {
        Ok(Address::Tcp(address(self.0)))
    }
}

struct Socket {
    switch: Switch,
    outgoing: Arc<Mutex<Pipe>>,
    incoming: Arc<Mutex<Pipe>>,
}

impl Socket {
    /// How many bytes the next segment may have.
    fn poll_room(&self, context: &Context<'_>) -> Poll<usize> {
        let mut pipe = self.outgoing.lock();
        let room = SOCKET_BYTES - pipe.unread_bytes;
        if pipe.is_reset {
            // The write is going to fail.
            return Poll::Ready(room);
        }
        if room == 0 {
            pipe.writer = Some(context.waker().clone());
            return Poll::Pending;
        }

        let turn = pipe
            .busy_until
            .saturating_sub(self.switch.0.lock().wire_queue);
        match self.switch.wire(pipe.link) {
            None => Poll::Ready(room),
            Some(wire) if turn <= now() => Poll::Ready(room.min(wire.lock().turn_bytes())),
            Some(_) => {
                wake_at(turn, context.waker().clone());
                Poll::Pending
            }
        }
    }

    fn send(&self, bytes: Bytes) -> io::Result<()> {
        let mut pipe = self.outgoing.lock();
        if pipe.is_reset {
            return Err(io::ErrorKind::BrokenPipe.into());
        }

        pipe.busy_until = self.switch.departure(&pipe, bytes.len());
        let arrival = pipe.busy_until + self.switch.travel_time(pipe.link);
        *self.switch.0.lock().carried.entry(pipe.link).or_default() += bytes.len() as u64;
        pipe.unread_bytes += bytes.len();
        pipe.segments.push_back((arrival, bytes));
        if let Some(reader) = pipe.reader.take() {
            wake_at(arrival, reader);
        }
        Ok(())
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        // After a reset, the other end knows already.
        let _ = self.send(Bytes::new());
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut pipe = self.incoming.lock();
        let is_open = !pipe.is_silent && !self.switch.is_blocked(pipe.link, pipe.dialed);
        if is_open && pipe.is_reset {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }

        let next = if is_open {
            pipe.segments.front_mut()
        } else {
            None
        };
        match next {
            Some((arrival, _)) if *arrival > now() => {
                wake_at(*arrival, context.waker().clone());
            }
            Some((_, bytes)) => {
                let length = bytes.len().min(buffer.remaining());
                buffer.put_slice(&bytes[..length]);
                bytes.advance(length);
                // The empty segment stays, so every later read sees the end.
                if length > 0 && bytes.is_empty() {
                    pipe.segments.pop_front();
                }

                pipe.unread_bytes -= length;
                if let Some(writer) = pipe.writer.take() {
                    writer.wake();
                }
                return Poll::Ready(Ok(()));
            }
            None => pipe.reader = Some(context.waker().clone()),
        }
        Poll::Pending
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if bytes.is_empty() {
            return Poll::Ready(Ok(0));
        }

        let length = bytes.len().min(ready!(self.poll_room(context)));
        let sent = self.send(Bytes::copy_from_slice(&bytes[..length]));
        Poll::Ready(sent.map(|()| length))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.send(Bytes::new()))
    }
}
