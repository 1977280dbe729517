//! Keeps the controllers and the scheduler within the queues of [`crate::apiserver::fairness`].
//!
//! A request that finds its queue full fails its whole plan, which then starts over: the retries
//! become the load. So a request of an in-process client waits here until it is sure to fit. It
//! holds nothing of the server meanwhile, and its timeout has not begun.
//!
//! The shares follow the FlowSchemas in force. Leader election and exempt requests therefore never
//! wait behind a controller's work.

use http::{Method, Uri};
use kontiki_auth::authorization::Attributes;
use kontiki_connections::semaphores::Semaphores;
use kontiki_kinds::catalog::User;
use kontiki_kinds::verbs::list::flag;
use tokio::sync::OwnedSemaphorePermit;

use super::dispatch::resource_request;
use super::route::{Route, route, verb};
use super::seats::SeatQueue;
use crate::apiserver::fairness::{Flow, Queue};

/// The requests in flight of all in-process clients.
#[derive(Default)]
pub(super) struct OwnShares(Semaphores<Queue>);

impl OwnShares {
    /// Waits until the request fits into its queues. Keep the permits until its response starts.
    pub(super) async fn acquire(
        &self,
        seats: &SeatQueue,
        user: &User,
        method: &Method,
        uri: &Uri,
    ) -> Vec<OwnedSemaphorePermit> {
        let Some(flow) = flow(seats, user, method, uri) else {
            return Vec::new();
        };

        let mut permits = Vec::new();
        for (queue, size) in flow.own_shares() {
            permits.push(self.0.acquire(queue, 1, size).await);
        }
        permits
    }
}

/// `None` for a request that joins no queue.
fn flow(seats: &SeatQueue, user: &User, method: &Method, uri: &Uri) -> Option<Flow> {
    let query = axum::extract::Query::<Vec<(String, String)>>::try_from_uri(uri).ok()?;
    let found = route(uri.path());
    let method_name = method.as_str().to_lowercase();
    let attributes = match &found {
        Route::Resource(path) => {
            let verb = verb(method, path, flag(&query.0, "watch"));
            Attributes::Resource(resource_request(path, verb, None))
        }
        _ => Attributes::Path {
            verb: &method_name,
            path: uri.path(),
        },
    };

    seats.classify(user, &attributes).flow(user, &attributes)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use kontiki_auth::authentication::user::{CONTROLLER_MANAGER, component};

    use super::*;
    use crate::limits::{WAITING_PER_LEVEL_MAX, WAITING_PER_USER_MAX, WAITING_PER_USER_TOTAL_MAX};

    /// A server that answers nothing.
    #[derive(Default)]
    struct Stalled {
        shares: OwnShares,
        seats: SeatQueue,
        in_flight: Vec<Vec<OwnedSemaphorePermit>>,
    }

    impl Stalled {
        /// Returns how many of a hundred such requests need not wait.
        fn send(&mut self, sender: &str, method: &Method, path: &str) -> usize {
            let user = component(sender);
            let uri = path.parse().unwrap();
            let before = self.in_flight.len();

            for _ in 0..100 {
                let acquiring = self.shares.acquire(&self.seats, &user, method, &uri);
                self.in_flight.extend(acquiring.now_or_never());
            }
            self.in_flight.len() - before
        }

        fn write_everywhere(&mut self, sender: &str) -> usize {
            (0..10)
                .map(|number| format!("/api/v1/namespaces/n{number}/pods"))
                .map(|path| self.send(sender, &Method::POST, &path))
                .sum()
        }
    }

    #[test]
    fn reads_share_one_queue_and_writes_have_one_for_each_namespace() {
        let mut server = Stalled::default();
        let mut send = |method, path| server.send("namespace-controller", &method, path);

        let sent = [
            send(Method::GET, "/api/v1/namespaces/a/pods"),
            send(Method::GET, "/api/v1/namespaces/b/pods"),
            send(Method::POST, "/api/v1/namespaces/a/pods"),
        ];
        assert_eq!(sent, [WAITING_PER_USER_MAX, 0, WAITING_PER_USER_MAX]);
    }

    #[test]
    fn all_controllers_together_leave_room_in_their_level_and_keep_their_lease() {
        let mut server = Stalled::default();
        let first = server.write_everywhere(CONTROLLER_MANAGER);
        assert_eq!(first, WAITING_PER_USER_TOTAL_MAX);

        for number in 0..10 {
            server.write_everywhere(&format!("controller-{number}"));
        }
        assert_eq!(server.in_flight.len(), WAITING_PER_LEVEL_MAX / 4 * 3);

        let lease = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/leader";
        assert_ne!(server.send(CONTROLLER_MANAGER, &Method::PUT, lease), 0);
    }
}
