//! The stream of `LeaseKeepAlive`, over which a client renews all its leases.
//!
//! Requests are read as they arrive. Those that arrive together form a *round*, which starts at
//! once, beside earlier ones. Only the answers keep the order. An error ends the stream after the
//! answers before it, and the client opens another.

use std::collections::VecDeque;
use std::sync::Arc;

use async_stream::stream;
use futures::future::BoxFuture;
use futures::{FutureExt as _, Stream, StreamExt as _};
use kontiki_api::etcdserverpb as pb;
use kontiki_connections::OnWake;
use tonic::{Status, Streaming};

use super::Edge;
use super::access::Sender;
use super::size_error::size_error;
use crate::auth::Caller;
use crate::error::StoreError;
use crate::ids::LeaseId;
use crate::io::offload::offload_if;
use crate::io::task::FuturesUnordered;
use crate::limits::{RENEWAL_ROUNDS_MAX, RENEWALS_UNANSWERED_MAX};

type Answer = Result<pb::LeaseKeepAliveResponse, Status>;

pub(super) fn answers(
    edge: Edge,
    sender: Sender,
    requests: Streaming<pb::LeaseKeepAliveRequest>,
) -> impl Stream<Item = Answer> + Send {
    let member = edge.member.clone();
    let mut session = Session {
        edge,
        sender: Arc::new(sender),
        is_identified: false,
        requests: Some(requests),
        stopped: OnWake::new(async move { member.stopped().await }.boxed()),
        answers: VecDeque::new(),
        answered: 0,
        rounds: FuturesUnordered::default(),
    };

    stream! {
        while let Some(answer) = session.next().await {
            let is_last = answer.is_err();
            yield answer;
            if is_last {
                return;
            }
        }
    }
}

#[derive(Clone, Copy)]
struct Renewal {
    /// The position of its request in the stream.
    number: usize,
    lease: LeaseId,
}

/// The result of a round.
#[derive(Default)]
struct Round {
    answers: Vec<(usize, Answer)>,
    /// These renewals wait for an entry about their lease, in a round of their own.
    postponed: Vec<Renewal>,
}

struct Session {
    edge: Edge,
    sender: Arc<Sender>,
    is_identified: bool,
    /// `None` once no more requests are read.
    requests: Option<Streaming<pb::LeaseKeepAliveRequest>>,
    stopped: OnWake<dyn Future<Output = ()> + Send>,
    /// A place for each request that was read and not answered, in order.
    answers: VecDeque<Option<Answer>>,
    /// How many requests are answered, and so the number of the first entry of `answers`.
    answered: usize,
    rounds: FuturesUnordered<BoxFuture<'static, Round>>,
}

impl Session {
    /// The next answer; `None` after the last.
    async fn next(&mut self) -> Option<Answer> {
        loop {
            if let Some(answer) = self.answers.front_mut().and_then(Option::take) {
                self.answers.pop_front();
                self.answered += 1;
                return Some(answer);
            }

            let accepts = self.has_room() && self.rounds.len() < RENEWAL_ROUNDS_MAX;
            let Some(requests) = &mut self.requests else {
                let round = self.rounds.next().await?;
                self.finish(round);
                continue;
            };

            tokio::select! {
                biased;
                // The client then renews its leases on another member.
                () = &mut self.stopped => self.end(StoreError::Stopped.into()),
                Some(round) = self.rounds.next() => self.finish(round),
                request = requests.next(), if accepts => self.read(request).await,
            }
        }
    }

    fn has_room(&self) -> bool {
        let unanswered_max = if planted!(RenewalsTakeTurns) {
            1
        } else {
            RENEWALS_UNANSWERED_MAX
        };
        self.answers.len() < unanswered_max
    }

    /// Starts a round with `first` and all requests that are ready behind it.
    async fn read(&mut self, first: Option<Result<pb::LeaseKeepAliveRequest, Status>>) {
        // A stranger must not fill a whole round.
        if !self.is_identified && matches!(first, Some(Ok(_))) {
            match self.edge.identify_user(&self.sender).await {
                Ok(()) => self.is_identified = true,
                Err(error) => return self.end(error.into()),
            }
        }

        let mut renewals = Vec::new();
        let mut ready = Some(first);
        while let Some(request) = ready {
            match request {
                Some(Ok(request)) => renewals.push(self.enqueue(LeaseId(request.id))),
                Some(Err(status)) => self.end(size_error(&status).unwrap_or(status)),
                None => self.requests = None,
            }

            let has_room = self.has_room();
            let requests = self.requests.as_mut().filter(|_| has_room);
            ready = requests.and_then(|requests| requests.next().now_or_never());
        }
        self.start(renewals);
    }

    fn enqueue(&mut self, lease: LeaseId) -> Renewal {
        let number = self.answered + self.answers.len();
        self.answers.push_back(None);
        Renewal { number, lease }
    }

    fn start(&mut self, renewals: Vec<Renewal>) {
        if !renewals.is_empty() {
            let round = renew(self.edge.clone(), self.sender.clone(), renewals);
            self.rounds.push(round.boxed());
        }
    }

    fn finish(&mut self, round: Round) {
        for (number, answer) in round.answers {
            self.answers[number - self.answered] = Some(answer);
        }
        self.start(round.postponed);
    }

    /// Ends the stream with `status`, after the answers to what has been read.
    fn end(&mut self, status: Status) {
        self.requests = None;
        self.answers.push_back(Some(Err(status)));
    }
}

/// Runs one round. After an error, later renewals need no answer.
async fn renew(edge: Edge, sender: Arc<Sender>, mut renewals: Vec<Renewal>) -> Round {
    let mut round = Round::default();
    if let Some((position, error)) = first_refusal(&edge, &sender, &renewals).await {
        let refused = renewals[position].number;
        round.answers.push((refused, Err(error.into())));
        renewals.truncate(position);
    }
    let Some(first) = renewals.first() else {
        return round;
    };

    // Taken before the renewal, so that each lease was still alive at the header's revision.
    let header = Some(edge.header_now());
    let leases: Vec<LeaseId> = renewals.iter().map(|renewal| renewal.lease).collect();
    let ttls = match edge.member.keep_alive_some(&leases).await {
        Ok(ttls) => ttls,
        Err(error) => {
            round.answers.push((first.number, Err(error.into())));
            return round;
        }
    };

    for (renewal, ttl) in renewals.into_iter().zip(ttls) {
        let Some(ttl) = ttl else {
            round.postponed.push(renewal);
            continue;
        };

        let id = renewal.lease.0;
        let answer = pb::LeaseKeepAliveResponse { header, id, ttl };
        round.answers.push((renewal.number, Ok(answer)));
    }
    round
}

/// The position of the first lease with a key that the sender may not write.
async fn first_refusal(
    edge: &Edge,
    sender: &Sender,
    renewals: &[Renewal],
) -> Option<(usize, StoreError)> {
    let caller = match edge.caller(sender).await {
        Ok(caller) => caller,
        Err(error) => return Some((0, error)),
    };
    if edge.require_root(&caller).is_ok() {
        return None;
    }

    for (position, renewal) in renewals.iter().enumerate() {
        if let Err(error) = may_renew(edge, caller.clone(), renewal.lease).await {
            return Some((position, error));
        }
    }
    None
}

async fn may_renew(edge: &Edge, caller: Caller, lease: LeaseId) -> Result<(), StoreError> {
    let reader = edge.member.reader().clone();
    let is_heavy = reader.is_heavy_lease(lease);
    let check = async move { reader.may_use_lease(&caller, lease) };
    Ok(offload_if(is_heavy, check).await?)
}
