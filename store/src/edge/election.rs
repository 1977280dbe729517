//! The Election service: the election of etcd's client library, run on the server for callers
//! without that library.

use std::pin::Pin;

use bytes::Bytes;
use futures::Stream;
use futures::stream::unfold;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::mvccpb::KeyValue;
use kontiki_api::mvccpb::event::EventType;
use kontiki_api::v3electionpb::election_server::Election;
use kontiki_api::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use tonic::{Request, Response, Status};

use super::Edge;
use super::access::split;
use super::concurrency::{
    Events, Session, by_creation, delete, if_created_at, prefix_of, put, queue,
};

type Leaders = Pin<Box<dyn Stream<Item = Result<LeaderResponse, Status>> + Send>>;

fn not_leader() -> Status {
    Status::unknown("election: not leader")
}

fn provided(leader: Option<LeaderKey>) -> Result<LeaderKey, Status> {
    leader.ok_or_else(|| Status::unknown("\"leader\" field must be provided"))
}

#[tonic::async_trait]
impl Election for Edge {
    /// Responds once the caller is elected.
    async fn campaign(
        &self,
        request: Request<CampaignRequest>,
    ) -> Result<Response<CampaignResponse>, Status> {
        let (sender, request) = split(request);
        let session = Session::new(self, sender);
        let lease = session.lease(request.lease).await?;

        // etcd tells a candidate whose lease has ended meanwhile that it leads, and the next one too.
        let turn = queue::acquire(&session, &request.name, lease, Some(request.value)).await?;
        let turn = turn.ok_or_else(not_leader)?;

        let leader = Some(LeaderKey {
            name: request.name,
            key: turn.key,
            rev: turn.create_revision,
            lease,
        });
        Ok(Response::new(CampaignResponse {
            header: turn.claimed,
            leader,
        }))
    }

    async fn proclaim(
        &self,
        request: Request<ProclaimRequest>,
    ) -> Result<Response<ProclaimResponse>, Status> {
        let (sender, request) = split(request);
        let leader = provided(request.leader)?;

        let change = vec![put(&leader.key, request.value, leader.lease)];
        let answer = Session::new(self, sender)
            .txn(if_created_at(&leader.key, leader.rev, change, vec![]))
            .await?;
        if !answer.succeeded {
            return Err(not_leader());
        }
        Ok(Response::new(ProclaimResponse {
            header: answer.header,
        }))
    }

    async fn leader(
        &self,
        request: Request<LeaderRequest>,
    ) -> Result<Response<LeaderResponse>, Status> {
        let (sender, request) = split(request);
        let found = Session::new(self, sender)
            .range(by_creation(&prefix_of(&request.name)))
            .await?;
        match found.kvs.into_iter().next() {
            Some(kv) => Ok(Response::new(LeaderResponse {
                header: found.header,
                kv: Some(kv),
            })),
            None => Err(Status::unknown("election: no leader")),
        }
    }

    type ObserveStream = Leaders;

    /// Streams every new leader and every value it proclaims.
    async fn observe(&self, request: Request<LeaderRequest>) -> Result<Response<Leaders>, Status> {
        let (sender, request) = split(request);
        let prefix = prefix_of(&request.name);
        let observer = Observer {
            session: Session::new(self, sender),
            prefix,
            following: None,
        };

        let leaders = unfold(Some(observer), |observer| async move {
            let mut observer = observer?;
            match observer.next().await {
                Ok(leader) => Some((Ok(leader), Some(observer))),
                Err(status) => Some((Err(status), None)),
            }
        });
        Ok(Response::new(Box::pin(leaders)))
    }

    async fn resign(
        &self,
        request: Request<ResignRequest>,
    ) -> Result<Response<ResignResponse>, Status> {
        let (sender, request) = split(request);
        let leader = provided(request.leader)?;
        let deletion = vec![delete(&leader.key)];
        let answer = Session::new(self, sender)
            .txn(if_created_at(&leader.key, leader.rev, deletion, vec![]))
            .await?;
        Ok(Response::new(ResignResponse {
            header: answer.header,
        }))
    }
}

/// Follows an election.
struct Observer {
    session: Session,
    prefix: Bytes,
    /// Events for the current leader's key.
    following: Option<Events>,
}

impl Observer {
    async fn next(&mut self) -> Result<LeaderResponse, Status> {
        if let Some(events) = &mut self.following {
            let event = events.next().await?;
            if event.r#type() == EventType::Put {
                return Ok(self.response(event.kv.unwrap_or_default()));
            }
            self.following = None;
        }

        let found = self.session.range(by_creation(&self.prefix)).await?;
        let revision = found.header.as_ref().map_or(0, |header| header.revision);
        let leader = match found.kvs.into_iter().next() {
            Some(leader) => leader,
            None => self.first_after(revision).await?,
        };

        // A leader that was waited for is newer than the range.
        let since = revision.max(leader.mod_revision);
        self.following = Some(
            self.session
                .watch(leader.key.clone(), Bytes::new(), since + 1),
        );

        let header = found.header.map(|header| pb::ResponseHeader {
            revision: since,
            ..header
        });
        Ok(LeaderResponse {
            header,
            kv: Some(leader),
        })
    }

    /// Waits for the first candidate after `revision`.
    async fn first_after(&self, revision: i64) -> Result<KeyValue, Status> {
        let all = by_creation(&self.prefix);
        let mut events = self.session.watch(all.key, all.range_end, revision + 1);
        loop {
            let event = events.next().await?;
            if event.r#type() == EventType::Put {
                return Ok(event.kv.unwrap_or_default());
            }
        }
    }

    fn response(&self, kv: KeyValue) -> LeaderResponse {
        LeaderResponse {
            header: Some(self.session.header(kv.mod_revision)),
            kv: Some(kv),
        }
    }
}
