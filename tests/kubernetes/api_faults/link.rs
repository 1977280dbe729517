//! A server's connection to the store, which fails as a network and a store can.
//!
//! It never delivers a request twice, and never changes a message. An error says that a request has
//! not arrived only if that is true.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use futures::future::{BoxFuture, poll_fn};
use http::{Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt as _, Full, StreamBody};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::task::TaskTracker;
use tonic::body::Body;
use tonic::codegen::{Service, StdError};
use tonic::transport::Channel;
use tonic::{ConnectError, Status};

/// How often each kind of fault must strike in a round.
const STRIKES_MIN: usize = 3;
/// The messages of a watch are many, so they get this share of the rate of faults.
const WATCH_RATE_SHARE: f64 = 0.2;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    /// The store refuses the request, and says that it has no effect.
    NoLeader,
    LostRequest,
    LostAnswer,
    /// The answer breaks off after its headers.
    Reset,
    /// The error comes first, and the request arrives afterwards.
    LateCommit,
    SlowRequest,
    SlowAnswer,
    SlowWatch,
    BrokenWatch,
}

const CALL_FAULTS: &[Fault] = &[
    Fault::NoLeader,
    Fault::LostRequest,
    Fault::LostAnswer,
    Fault::Reset,
    Fault::LateCommit,
    Fault::SlowRequest,
    Fault::SlowAnswer,
];
const WATCH_FAULTS: &[Fault] = &[Fault::SlowWatch, Fault::BrokenWatch];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    /// All calls and watches break, and new ones are refused.
    Refused,
    /// Nothing moves until the outage ends. Then requests arrive, also those that were given up.
    Stalled,
    /// Requests arrive, but their answers are lost.
    OneWay,
}

impl Outage {
    pub const ALL: [Self; 3] = [Self::Refused, Self::Stalled, Self::OneWay];
}

/// Decides which calls and watch messages of all links fail, and counts them.
#[derive(Clone)]
pub struct Faults {
    dice: Arc<Mutex<Dice>>,
    deliveries: TaskTracker,
}

struct Dice {
    random: StdRng,
    /// The share of calls that get a fault.
    rate: f64,
    /// Of the calls, only transactions are counted.
    struck: BTreeMap<Fault, usize>,
}

/// A fault, or none, with the random choices that it may need.
struct Draw {
    fault: Option<Fault>,
    delay: Duration,
    error: Error,
}

/// The ways in which a client learns that a call has failed, perhaps after its effect.
#[derive(Clone, Copy)]
enum Error {
    ConnectionReset,
    Etcd(&'static str),
}

const ERRORS: &[Error] = &[
    Error::ConnectionReset,
    Error::Etcd("etcdserver: request timed out"),
    Error::Etcd("etcdserver: request timed out, possibly due to connection lost"),
    Error::Etcd("etcdserver: request timed out, possibly due to previous leader failure"),
    Error::Etcd("etcdserver: server stopped"),
];

impl Faults {
    pub fn new(seed: u64) -> Self {
        let dice = Dice {
            random: StdRng::seed_from_u64(seed),
            rate: 0.0,
            struck: BTreeMap::new(),
        };
        Self {
            dice: Arc::new(Mutex::new(dice)),
            deliveries: TaskTracker::new(),
        }
    }

    pub fn start(&self, rate: f64) {
        self.dice.lock().unwrap().rate = rate;
    }

    pub fn stop(&self) {
        self.start(0.0);
    }

    /// Waits until the store has answered every request that was on its way.
    pub async fn await_deliveries(&self) {
        self.deliveries.close();
        self.deliveries.wait().await;
    }

    /// Names a fault that has struck too rarely.
    pub fn shortfall(&self) -> Option<String> {
        let dice = self.dice.lock().unwrap();
        CALL_FAULTS.iter().chain(WATCH_FAULTS).find_map(|fault| {
            let struck = dice.struck.get(fault).copied().unwrap_or(0);
            (struck < STRIKES_MIN).then(|| format!("{struck} {fault:?} instead of {STRIKES_MIN}"))
        })
    }

    fn draw(&self, among: &[Fault], rate_share: f64) -> Draw {
        let Dice { random, rate, .. } = &mut *self.dice.lock().unwrap();
        let fault = among.choose(random).copied();
        Draw {
            fault: fault.filter(|_| random.random_bool(*rate * rate_share)),
            // From 1 to 256 ms. Short ones race with the next write, and long ones with many.
            delay: Duration::from_millis(1 << random.random_range(0..=8)),
            error: *ERRORS.choose(random).unwrap(),
        }
    }

    fn count(&self, draw: &Draw) {
        if let Some(fault) = draw.fault {
            *self.dice.lock().unwrap().struck.entry(fault).or_default() += 1;
        }
    }
}

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.dice.lock().unwrap().struck)
    }
}

#[derive(Clone)]
pub struct Link {
    store: Channel,
    faults: Faults,
    outage: watch::Sender<Option<Outage>>,
}

type Answer = Result<Response<Body>, StdError>;

impl Link {
    pub fn new(store: Channel, faults: &Faults) -> Self {
        Self {
            store,
            faults: faults.clone(),
            outage: watch::Sender::new(None),
        }
    }

    pub fn cut(&self, outage: Outage) {
        self.outage.send_replace(Some(outage));
    }

    pub fn mend(&self) {
        self.outage.send_replace(None);
    }

    async fn exchange(self, request: Request<Body>) -> Answer {
        if *self.outage.borrow() == Some(Outage::Refused) {
            let refused = io::Error::from(io::ErrorKind::ConnectionRefused);
            return Err(ConnectError(refused.into()).into());
        }

        let is_watch = request.uri().path().ends_with("/Watch");
        let answer = async {
            if is_watch {
                self.watch(request).await
            } else {
                self.unary(request).await
            }
        };
        tokio::select! {
            answer = answer => answer,
            () = self.until(|outage| outage == Some(Outage::Refused)) => Error::ConnectionReset.answer(),
        }
    }

    async fn unary(&self, request: Request<Body>) -> Answer {
        let draw = self.faults.draw(CALL_FAULTS, 1.0);
        if request.uri().path().ends_with("/Txn") {
            self.faults.count(&draw);
        }
        if draw.fault == Some(Fault::NoLeader) {
            return Error::Etcd("etcdserver: no leader").answer();
        }
        if draw.fault == Some(Fault::LostRequest) {
            sleep(draw.delay).await;
            return draw.error.answer();
        }

        // The request travels on when its sender gives up, as it would in a network.
        let (head, body) = request.into_parts();
        let bytes = body.collect().await?.to_bytes();
        let request = Request::from_parts(head, Body::new(Full::new(bytes)));
        let is_slow = matches!(draw.fault, Some(Fault::SlowRequest | Fault::LateCommit));
        let delivery = self.clone().deliver(request, is_slow.then_some(draw.delay));
        let delivery = self.faults.deliveries.spawn(delivery);
        if draw.fault == Some(Fault::LateCommit) {
            return draw.error.answer();
        }

        let response = delivery.await??;
        if *self.outage.borrow() == Some(Outage::OneWay) {
            self.until(|outage| outage.is_none()).await;
            return draw.error.answer();
        }
        self.until(|outage| outage.is_none()).await;

        if draw.fault.is_some() && !is_slow {
            sleep(draw.delay).await;
        }
        match draw.fault {
            Some(Fault::LostAnswer) => draw.error.answer(),
            Some(Fault::Reset) => Ok(response.map(|_| broken_body())),
            _ => Ok(response),
        }
    }

    async fn deliver(self, request: Request<Body>, delay: Option<Duration>) -> Answer {
        if let Some(delay) = delay {
            sleep(delay).await;
        }
        self.until(|outage| outage != Some(Outage::Stalled)).await;

        let (head, body) = self.send(request).await?.into_parts();
        let body = body.collect().await?;
        let body = body.map_err(|never: Infallible| -> Status { match never {} });
        Ok(Response::from_parts(head, Body::new(body)))
    }

    async fn watch(&self, request: Request<Body>) -> Answer {
        self.until(|outage| outage.is_none()).await;
        let (head, body) = self.send(request).await?.into_parts();

        let frames = futures::stream::try_unfold((self.clone(), body), async |(link, mut body)| {
            let frame = tokio::select! {
                frame = link.next_frame(&mut body) => frame?,
                () = link.until(|outage| outage == Some(Outage::Refused)) => return Err(reset()),
            };
            Ok(frame.map(|frame| (frame, (link, body))))
        });
        Ok(Response::from_parts(
            head,
            Body::new(StreamBody::new(frames)),
        ))
    }

    async fn next_frame(&self, body: &mut Body) -> io::Result<Option<Frame<Bytes>>> {
        let frame = body.frame().await.transpose().map_err(io::Error::other)?;
        self.until(|outage| outage.is_none()).await;

        let draw = self.faults.draw(WATCH_FAULTS, WATCH_RATE_SHARE);
        self.faults.count(&draw);
        match draw.fault {
            Some(Fault::BrokenWatch) => return Err(reset()),
            Some(_) => sleep(draw.delay).await,
            None => {}
        }
        Ok(frame)
    }

    async fn send(&self, request: Request<Body>) -> Answer {
        let mut store = self.store.clone();
        poll_fn(|context| store.poll_ready(context)).await?;
        Ok(store.call(request).await?)
    }

    async fn until(&self, holds: impl Fn(Option<Outage>) -> bool) {
        let mut outage = self.outage.subscribe();
        outage.wait_for(|outage| holds(*outage)).await.unwrap();
    }
}

impl Service<Request<Body>> for Link {
    type Response = Response<Body>;
    type Error = StdError;
    type Future = BoxFuture<'static, Answer>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(self.clone().exchange(request))
    }
}

impl Error {
    fn answer(self) -> Answer {
        match self {
            Self::ConnectionReset => Err(reset().into()),
            Self::Etcd(message) => Ok(Status::unavailable(message).into_http()),
        }
    }
}

fn reset() -> io::Error {
    io::ErrorKind::ConnectionReset.into()
}

fn broken_body() -> Body {
    let error: io::Result<Frame<Bytes>> = Err(reset());
    Body::new(StreamBody::new(futures::stream::iter([error])))
}
