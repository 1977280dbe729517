//! The Lock service: the mutex of etcd's client library, run on the server for callers without that
//! library.

use kontiki_api::v3lockpb::lock_server::Lock;
use kontiki_api::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use tonic::{Request, Response, Status};

use super::Edge;
use super::access::split;
use super::concurrency::{Session, queue};

#[tonic::async_trait]
impl Lock for Edge {
    /// Responds once the caller holds the lock, with the key that represents it.
    async fn lock(&self, request: Request<LockRequest>) -> Result<Response<LockResponse>, Status> {
        let (sender, request) = split(request);
        let session = Session::new(self, sender);
        let lease = session.lease(request.lease).await?;

        let turn = queue::acquire(&session, &request.name, lease, None).await?;
        let turn = turn.ok_or_else(|| Status::unknown("mutex: session is expired"))?;
        Ok(Response::new(LockResponse {
            header: turn.won,
            key: turn.key,
        }))
    }

    async fn unlock(
        &self,
        request: Request<UnlockRequest>,
    ) -> Result<Response<UnlockResponse>, Status> {
        let (sender, request) = split(request);
        let deleted = Session::new(self, sender).delete(request.key).await?;
        Ok(Response::new(UnlockResponse {
            header: deleted.header,
        }))
    }
}
