//! Handles requests for exec, attach and port-forward up to the upgrade of the connection.

#![allow(clippy::disallowed_methods)]

use axum::extract::ws::{WebSocket, WebSocketUpgrade};
use axum::extract::{FromRequestParts as _, Path, Query, Request, State};
use axum::http::header::{CONNECTION, HeaderValue, SEC_WEBSOCKET_PROTOCOL, UPGRADE};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use k8s_openapi::api::core::v1::PodStatus;
use tokio::net::TcpStream;

use super::session::{Pod, Process};
use super::streaming::options::{self, StreamOptions};
use super::streaming::protocol::{self, Carrier, PortProtocol};
use super::{Served, exec, port_forward as forward};
use crate::limits::{FORWARDED_PORTS_MAX, POD_CONNECT_TIMEOUT, WEBSOCKET_MESSAGE_BYTES_MAX};
use crate::pod::driver::http_probe::authority;
use crate::runtime::RuntimeError;
use crate::spec::all_containers;

type Parameters = Query<Vec<(String, String)>>;
type Refused = (StatusCode, String);

pub(crate) async fn exec(
    State(served): State<Served>,
    Path((namespace, name, container)): Path<(String, String, String)>,
    Query(query): Parameters,
    request: Request,
) -> Result<Response, Refused> {
    let options = StreamOptions::parse(&query).map_err(bad_request)?;
    let argv = options::command(&query);
    if argv.is_empty() {
        return Err(bad_request(
            "you must specify at least one command for the container",
        ));
    }

    let pod = served.running(&namespace, &name, &container)?;
    let start = async move { pod.sessions.exec(&pod.uid, &container, argv, options).await };
    session(request, options, start).await
}

pub(crate) async fn attach(
    State(served): State<Served>,
    Path((namespace, name, container)): Path<(String, String, String)>,
    Query(query): Parameters,
    request: Request,
) -> Result<Response, Refused> {
    let options = StreamOptions::parse(&query).map_err(bad_request)?;
    let pod = served.running(&namespace, &name, &container)?;
    let start = async move { pod.sessions.attach(&pod.uid, &container, options).await };
    session(request, options, start).await
}

/// Starts a process once the connection is upgraded.
async fn session(
    request: Request,
    options: StreamOptions,
    start: impl Future<Output = Result<Process, RuntimeError>> + Send + 'static,
) -> Result<Response, Refused> {
    match carrier(request.headers())? {
        Carrier::WebSocket => {
            let names = protocol::SOCKET_PROTOCOLS.map(|protocol| protocol.name);
            let name = choose_websocket(&request, &names)?;
            let protocol = protocol::SOCKET_PROTOCOLS[position(name, &names)];
            websocket(request, name, async move |socket| {
                exec::over_websocket(socket, protocol, options, start).await;
            })
            .await
        }
        Carrier::Spdy => {
            let names = protocol::SPDY_PROTOCOLS.map(|protocol| protocol.name);
            let name = choose_spdy(&request, &names)?;
            let protocol = protocol::SPDY_PROTOCOLS[position(name, &names)];
            Ok(spdy(request, name, async move |io| {
                exec::over_spdy(io, protocol, options, start).await
            }))
        }
    }
}

pub(crate) async fn port_forward(
    State(served): State<Served>,
    Path((namespace, name)): Path<(String, String)>,
    Query(query): Parameters,
    request: Request,
) -> Result<Response, Refused> {
    let (pod, _) = served.pod(&namespace, &name)?;
    if carrier(request.headers())? == Carrier::Spdy {
        let protocol = choose_spdy(&request, &["portforward.k8s.io"])?;
        return Ok(spdy(request, protocol, async move |io| {
            forward::over_spdy(io, pod).await
        }));
    }

    let names = protocol::PORT_PROTOCOLS.map(|(name, _)| name);
    let name = choose_websocket(&request, &names)?;
    let (_, protocol) = protocol::PORT_PROTOCOLS[position(name, &names)];

    match protocol {
        PortProtocol::Tunnel => {
            websocket(request, name, async move |socket| {
                forward::over_tunnel(socket, pod).await
            })
            .await
        }
        PortProtocol::Channels(encoding) => {
            let ports = options::ports(&query).map_err(bad_request)?;
            if ports.len() > FORWARDED_PORTS_MAX {
                return Err(bad_request(format!(
                    "at most {FORWARDED_PORTS_MAX} ports can be forwarded at once"
                )));
            }
            websocket(request, name, async move |socket| {
                forward::over_channels(socket, encoding, ports, pod).await
            })
            .await
        }
    }
}

/// Connects an API server to a port of a pod. A kubelet has no such path, since it expects API
/// servers to reach pods directly.
pub(crate) async fn connect(
    State(served): State<Served>,
    Path((namespace, name, port)): Path<(String, String, u16)>,
    request: Request,
) -> Result<Response, Refused> {
    let (_, status) = served.pod(&namespace, &name)?;
    let mut stream = dial(&status, port)
        .await
        .map_err(|why| (StatusCode::SERVICE_UNAVAILABLE, why.to_string()))?;

    Ok(upgrade(request, "tcp", async move |mut io| {
        if let Err(error) = tokio::io::copy_bidirectional(&mut io, &mut stream).await {
            tracing::debug!(%error, "a connection to a pod failed");
        }
    }))
}

#[derive(Debug, thiserror::Error)]
enum DialError {
    #[error("the pod has no running container")]
    NotRunning,
    #[error("{}", kontiki_http_client::dial_error(.authority, .error))]
    Connect {
        authority: String,
        error: std::io::Error,
    },
    #[error(transparent)]
    Socket(#[from] std::io::Error),
}

/// Connects to the pod's address as a probe does. What listens only on its loopback interface is
/// private, and takes the right to forward ports.
async fn dial(status: &PodStatus, port: u16) -> Result<TcpStream, DialError> {
    // The address of a pod that has ended may be that of another one by now.
    let is_running =
        all_containers(status).any(|container| check_running(status, &container.name).is_ok());
    if !is_running {
        return Err(DialError::NotRunning);
    }

    let mut failure = DialError::NotRunning;
    for address in status.pod_ips.iter().flatten() {
        let connecting = TcpStream::connect((address.ip.as_str(), port));
        let connected = tokio::time::timeout(POD_CONNECT_TIMEOUT, connecting).await;

        match connected.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(stream) => {
                stream.set_nodelay(true)?;
                return Ok(stream);
            }
            Err(error) => {
                let authority = authority(&address.ip, port);
                failure = DialError::Connect { authority, error };
            }
        }
    }
    Err(failure)
}

impl Served {
    fn pod(&self, namespace: &str, name: &str) -> Result<(Pod, PodStatus), Refused> {
        let (pod, status) = self
            .pod_table
            .find(namespace, name)
            .ok_or((StatusCode::NOT_FOUND, "pod does not exist".to_owned()))?;
        let uid = pod.metadata.uid.clone().unwrap_or_default();
        let status = status.borrow().clone();

        Ok((
            Pod {
                uid,
                name: name.to_owned(),
                sessions: self.sessions.clone(),
            },
            status,
        ))
    }

    /// Returns the pod if this container of it is running.
    fn running(&self, namespace: &str, name: &str, container: &str) -> Result<Pod, Refused> {
        let (pod, status) = self.pod(namespace, name)?;
        check_running(&status, container)
            .map_err(|why| (StatusCode::INTERNAL_SERVER_ERROR, why.to_string()))?;
        Ok(pod)
    }
}

/// Why a container has no sessions, in the words of the kubelet and containerd.
#[derive(Debug, thiserror::Error)]
enum NotRunning {
    #[error("container is in CONTAINER_EXITED state")]
    Exited,
    #[error("container not found ({0:?})")]
    NotFound(String),
}

fn check_running(status: &PodStatus, container: &str) -> Result<(), NotRunning> {
    let state = all_containers(status)
        .find(|status| status.name == container)
        .and_then(|status| status.state.as_ref());
    match state {
        Some(state) if state.running.is_some() => Ok(()),
        Some(state) if state.terminated.is_some() => Err(NotRunning::Exited),
        _ => Err(NotRunning::NotFound(container.to_owned())),
    }
}

fn bad_request(why: impl ToString) -> Refused {
    (StatusCode::BAD_REQUEST, why.to_string())
}

fn carrier(headers: &HeaderMap) -> Result<Carrier, Refused> {
    protocol::carrier(headers).ok_or_else(|| bad_request("Upgrade request required"))
}

fn position(chosen: &str, names: &[&str]) -> usize {
    let position = names.iter().position(|name| *name == chosen);
    position.expect("a protocol is chosen from the offered names")
}

fn choose_websocket(request: &Request, names: &[&'static str]) -> Result<&'static str, Refused> {
    protocol::choose(request.headers(), &SEC_WEBSOCKET_PROTOCOL, names).map_err(bad_request)
}

fn choose_spdy(request: &Request, names: &[&'static str]) -> Result<&'static str, Refused> {
    protocol::choose(request.headers(), &protocol::STREAM_PROTOCOL, names)
        .map_err(|why| (StatusCode::FORBIDDEN, why.to_string()))
}

async fn websocket<F: Future<Output = ()> + Send + 'static>(
    request: Request,
    protocol: &'static str,
    serve: impl FnOnce(WebSocket) -> F + Send + 'static,
) -> Result<Response, Refused> {
    let mut parts = request.into_parts().0;
    let upgrade = WebSocketUpgrade::from_request_parts(&mut parts, &()).await;
    let mut upgrade = upgrade.map_err(bad_request)?;
    if !protocol.is_empty() {
        upgrade.set_selected_protocol(HeaderValue::from_static(protocol));
    }

    let upgrade = upgrade
        .max_message_size(WEBSOCKET_MESSAGE_BYTES_MAX)
        .max_frame_size(WEBSOCKET_MESSAGE_BYTES_MAX)
        // Each message is sent at once.
        .write_buffer_size(0);
    Ok(upgrade.on_upgrade(serve))
}

fn spdy<F: Future<Output = ()> + Send + 'static>(
    request: Request,
    protocol: &'static str,
    serve: impl FnOnce(TokioIo<Upgraded>) -> F + Send + 'static,
) -> Response {
    let mut response = upgrade(request, protocol::SPDY, serve);
    response.headers_mut().insert(
        protocol::STREAM_PROTOCOL.clone(),
        HeaderValue::from_static(protocol),
    );
    response
}

fn upgrade<F: Future<Output = ()> + Send + 'static>(
    mut request: Request,
    to: &'static str,
    serve: impl FnOnce(TokioIo<Upgraded>) -> F + Send + 'static,
) -> Response {
    let upgrade = hyper::upgrade::on(&mut request);
    tokio::spawn(async move {
        match upgrade.await {
            Ok(upgraded) => serve(TokioIo::new(upgraded)).await,
            Err(error) => tracing::debug!(%error, to, "cannot upgrade a connection"),
        }
    });

    (
        StatusCode::SWITCHING_PROTOCOLS,
        [(CONNECTION, "Upgrade"), (UPGRADE, to)],
    )
        .into_response()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_running_containers_have_sessions() {
        let status = |name: &str, state: serde_json::Value| json!({"name": name, "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": state});
        let status: PodStatus = serde_json::from_value(json!({
            "initContainerStatuses": [status("done", json!({"terminated": {"exitCode": 0}}))],
            "containerStatuses": [status("main", json!({"running": {}})), status("late", json!({"waiting": {}}))],
        }))
        .unwrap();
        let table = [
            ("main", Ok(())),
            ("done", Err("container is in CONTAINER_EXITED state")),
            ("late", Err("container not found (\"late\")")),
            ("none", Err("container not found (\"none\")")),
        ];
        for (container, expected) in table {
            assert_eq!(
                check_running(&status, container).map_err(|error| error.to_string()),
                expected.map_err(str::to_owned),
                "{container}"
            );
        }
    }
}
