//! `grpc.health.v1`: whether this member answers from its own data.
//!
//! Load-balancing clients use it to avoid members that lack the data, are quarantined or shut down.
//! As in etcd, a member without a leader serves: a liveness probe must not restart the survivors of
//! a lost quorum.

use std::pin::Pin;

use async_stream::stream;
use futures::Stream;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::Health;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use super::Edge;
use crate::io::time::sleep;
use crate::limits::JOIN_PAUSE;

type Statuses = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

fn answer(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse {
        status: status.into(),
    }
}

impl Edge {
    fn serving_status(&self) -> ServingStatus {
        if !self.member.lacks_data()
            && self.member.serves_clients()
            && self.refuse_limited().is_ok()
        {
            ServingStatus::Serving
        } else {
            ServingStatus::NotServing
        }
    }

    /// The current status and every change. Ends when the member stops.
    fn serving_statuses(self) -> impl Stream<Item = Result<HealthCheckResponse, Status>> {
        stream! {
            let mut quarantine = self.member.quarantine();
            let mut last = None;
            let mut stops = false;
            loop {
                // Before the status is read, so that a change in between is not missed.
                quarantine.mark_unchanged();
                let status = self.serving_status();
                if last.replace(status) != Some(status) {
                    yield Ok(answer(status));
                }
                // Only after the final status has been sent.
                if stops {
                    return;
                }
                tokio::select! {
                    biased;
                    Ok(()) = quarantine.changed() => {}
                    // Neither the arrival of the data nor a promotion is signalled.
                    () = sleep(JOIN_PAUSE), if status == ServingStatus::NotServing => {}
                    () = self.member.stopped() => stops = true,
                }
            }
        }
    }
}

#[tonic::async_trait]
impl Health for Edge {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        // As in etcd, only the server as a whole has a status.
        if request.into_inner().service.is_empty() {
            Ok(Response::new(answer(self.serving_status())))
        } else {
            Err(Status::not_found("unknown service"))
        }
    }

    type WatchStream = Statuses;

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Statuses>, Status> {
        let statuses: Statuses = if request.into_inner().service.is_empty() {
            Box::pin(self.clone().serving_statuses())
        } else {
            Box::pin(tokio_stream::once(Ok(answer(
                ServingStatus::ServiceUnknown,
            ))))
        };
        Ok(Response::new(statuses))
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;

    use super::*;
    use crate::edge::EdgeConfig;
    use crate::member::testing::{Alone, run, within};

    #[test]
    fn a_member_serves_until_shutdown() {
        run(async {
            let alone = Alone::start().await;
            within(alone.member.ready()).await;
            let edge = Edge::new(alone.member.clone(), EdgeConfig::default());
            let ask = async || {
                edge.check(Request::new(HealthCheckRequest::default()))
                    .await
                    .unwrap()
                    .into_inner()
            };
            assert_eq!(ask().await, answer(ServingStatus::Serving));

            let mut statuses = edge
                .watch(Request::new(HealthCheckRequest::default()))
                .await
                .unwrap()
                .into_inner();
            assert_eq!(
                within(statuses.next()).await.unwrap().unwrap(),
                answer(ServingStatus::Serving)
            );

            alone.member.dismiss_clients();
            assert_eq!(
                within(statuses.next()).await.unwrap().unwrap(),
                answer(ServingStatus::NotServing)
            );
            assert!(within(statuses.next()).await.is_none());
            assert_eq!(ask().await, answer(ServingStatus::NotServing));
            alone.member.shutdown().await;
        });
    }
}
