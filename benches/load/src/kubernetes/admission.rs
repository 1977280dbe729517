//! A webhook, a ValidatingAdmissionPolicy and a quota that every pod of one namespace has to pass.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use base64::Engine as _;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use rustls::pki_types::PrivatePkcs8KeyDer;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

use super::api::unscheduled_pod;
use super::turn::{Turn, poll};

pub(crate) const WEBHOOKS: &str =
    "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
pub(crate) const POLICIES: &str =
    "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies";
pub(crate) const BINDINGS: &str =
    "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicybindings";
/// The names of the pods that webhook and policy deny, and also what they then say.
const DENIED_BY_WEBHOOK: &str = "denied-by-webhook";
const DENIED_BY_POLICY: &str = "denied-by-policy";
/// Servers learn of a new webhook or policy within this time.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(20);

/// The webhook's server, which ends on drop.
pub(crate) struct Admission {
    _server: JoinSet<()>,
}

pub(crate) fn parse_address(text: &str) -> Result<SocketAddr, &'static str> {
    let address = text
        .parse()
        .or_else(|_| text.parse::<IpAddr>().map(|ip| (ip, 0).into()));
    let address = address
        .ok()
        .filter(|address: &SocketAddr| !address.ip().is_unspecified());
    address.ok_or("not an address of this machine, such as 192.0.2.1 or 192.0.2.1:8443")
}

impl Admission {
    /// Returns when all three are in effect.
    pub(crate) async fn install(turn: &Turn<'_>, address: SocketAddr) -> Result<Self> {
        let listener = TcpListener::bind(address)
            .await
            .with_context(|| format!("--webhook-address {address}"))?;
        let url = format!("https://{}/", listener.local_addr()?);
        let (acceptor, certificate) = tls(address.ip())?;
        let mut server = JoinSet::new();
        server.spawn(serve(listener, acceptor));

        let name = &turn.name;
        let metadata = turn.metadata(&turn.name);
        let namespace = json!({"matchLabels": {"kubernetes.io/metadata.name": name}});
        let rules = json!([{"apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"], "operations": ["CREATE", "UPDATE"]}]);
        let validations = json!([
            {"expression": "object.spec.containers.all(c, has(c.resources.requests) && !c.image.endsWith(':latest'))"},
            {"expression": format!("object.metadata.name != '{DENIED_BY_POLICY}'"), "message": DENIED_BY_POLICY},
        ]);
        let policy = json!({"matchConstraints": {"namespaceSelector": namespace, "resourceRules": rules}, "validations": validations});
        turn.client
            .create(POLICIES, &json!({"metadata": metadata, "spec": policy}))
            .await?;
        let binding = json!({"policyName": name, "validationActions": ["Deny"]});
        turn.client
            .create(BINDINGS, &json!({"metadata": metadata, "spec": binding}))
            .await?;

        let webhook = json!({
            "name": "pods.bench.example.com", "admissionReviewVersions": ["v1"], "sideEffects": "None",
            "namespaceSelector": namespace, "rules": rules,
            "clientConfig": {"url": url, "caBundle": base64::engine::general_purpose::STANDARD.encode(certificate)},
        });
        let webhooks = json!({"metadata": metadata, "webhooks": [webhook]});
        turn.client.create(WEBHOOKS, &webhooks).await?;

        await_denial(turn, DENIED_BY_POLICY)
            .await
            .context("the policy has no effect")?;
        let hint = || {
            format!("the webhook has no effect; can the servers reach {url}? See --webhook-address")
        };
        await_denial(turn, DENIED_BY_WEBHOOK)
            .await
            .with_context(hint)?;

        // Never reached: only the cost of checking the quota is measured.
        let hard = json!({"pods": "10M", "requests.cpu": "1M", "requests.memory": "1Pi"});
        let quota = json!({"metadata": {"name": "bench"}, "spec": {"hard": hard}});
        turn.client
            .create(&turn.path("resourcequotas"), &quota)
            .await?;
        // Kubernetes refuses pods under a quota until its usage has been calculated.
        let path = turn.path("resourcequotas/bench");
        poll("the quota's status", async || {
            Ok(turn.client.read::<Value>(&path).await?["status"]["used"].is_object())
        })
        .await?;
        Ok(Self { _server: server })
    }
}

/// Without this proof, a cluster that ignores the check would look fast.
async fn await_denial(turn: &Turn<'_>, name: &str) -> Result<()> {
    let path = turn.path("pods?dryRun=All");
    let pod = unscheduled_pod(name);
    let start = Instant::now();
    poll("a denial", async || {
        match turn.client.create(&path, &pod).await {
            // Other errors quote the pod's name, so the message has to end with it.
            Err(error) if error.root_cause().to_string().ends_with(name) => Ok(true),
            _ if start.elapsed() < EFFECT_TIMEOUT => Ok(false),
            Err(error) => Err(error),
            Ok(()) => bail!("a pod that it denies was admitted"),
        }
    })
    .await
}

/// Also returns the self-signed certificate, as PEM.
fn tls(address: IpAddr) -> Result<(TlsAcceptor, String)> {
    let rcgen::CertifiedKey { cert, signing_key } =
        rcgen::generate_simple_self_signed([address.to_string()])?;
    let key = PrivatePkcs8KeyDer::from(signing_key.serialize_der());
    let config =
        kontiki_tls::server(None).with_single_cert(vec![cert.der().clone()], key.into())?;
    Ok((Arc::new(config).into(), cert.pem()))
}

/// A failure here reaches the benchmark as the server's error about the webhook.
async fn serve(listener: TcpListener, acceptor: TlsAcceptor) {
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        let _ = stream.set_nodelay(true);
        let handshake = acceptor.accept(stream);
        connections.spawn(async move {
            let Ok(stream) = handshake.await else { return };
            let service = hyper::service::service_fn(review);
            let _ = hyper::server::conn::http1::Builder::new()
                .serve_connection(TokioIo::new(stream), service)
                .await;
        });
        while connections.try_join_next().is_some() {}
    }
}

#[derive(Deserialize)]
struct Review {
    request: Question,
}

#[derive(Deserialize)]
struct Question {
    uid: String,
    #[serde(default)]
    name: String,
}

async fn review(request: Request<Incoming>) -> Result<Response<Full<Bytes>>> {
    let Review { request } =
        serde_json::from_slice(&request.into_body().collect().await?.to_bytes())?;
    let mut response = json!({"uid": request.uid, "allowed": request.name != DENIED_BY_WEBHOOK});
    if request.name == DENIED_BY_WEBHOOK {
        response["status"] = json!({"message": DENIED_BY_WEBHOOK});
    }
    let review = json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response});
    Ok(Response::builder()
        .header("content-type", "application/json")
        .body(review.to_string().into())?)
}
