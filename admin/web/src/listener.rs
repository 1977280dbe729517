//! Accepts the connections of browsers, with the limits of every other port: any user of the
//! machine can connect.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use http::Request;
use hyper::body::Incoming;
use hyper::service::{Service as _, service_fn};
use hyper_util::service::TowerToHyperService;
use kontiki_connections::limits::Limits;
use kontiki_connections::strangers::Inbound;
use kontiki_connections::{Connection, Gate, GuardedIo, Permit, Timeouts};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

use super::gate::Caller;

/// None: browsers open connections before they need them.
const TIMEOUTS: Timeouts = Timeouts {
    first_request: Duration::MAX,
    idle: None,
    unread: None,
};

pub(super) async fn serve(listener: TcpListener, router: Router) -> Infallible {
    let gate = Gate::new(Limits::of_process());
    loop {
        let (stream, peer, permit) = gate.accept(&listener, |_| false).await;
        let caller = Caller::of(&stream, peer);
        tokio::spawn(connection(stream, caller, permit, router.clone()));
    }
}

async fn connection(stream: TcpStream, caller: Caller, permit: Arc<Permit>, router: Router) {
    let router = TowerToHyperService::new(router);
    // Counts as busy, so that only unauthenticated connections are evicted at the limit.
    let _busy = permit.request();
    let service = service_fn(move |mut request: Request<Inbound<Incoming>>| {
        request.extensions_mut().insert(caller);
        router.call(request)
    });

    let account = permit.account().clone();
    let stream = account.below_http(GuardedIo::new(stream, permit.clone()));
    let mut builder = kontiki_connections::http_server();
    builder.http1().header_read_timeout(None);
    let connection = Connection::new(&builder, stream, account.above_http(service));

    let shut_down = Connection::graceful_shutdown;
    let never = CancellationToken::new();
    // A failed connection is the browser's to report.
    let _ = permit
        .drive_by(connection, shut_down, TIMEOUTS, never, Duration::ZERO)
        .await;
}
