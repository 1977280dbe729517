//! Opens the proxy's ports while they are needed, and reports them in the Node, from which the
//! cluster sets the status of Ingresses.

#![allow(clippy::disallowed_methods)]

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use kontiki_rules::ingress::{SOCKETS_ANNOTATION, by_age};
use kontiki_rules::network::Protocol;
use kontiki_rules::owners::{self, Owner, how_to_release};
use kube::api::{Patch, PatchParams};
use kube::{Api, Client, Resource as _, ResourceExt as _};
use serde_json::json;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::Served;
use crate::client::api_backoff::retry;
use crate::client::outage::warn_unless_outage;
use crate::client::recorder::Recorder;
use crate::config::AgentConfig;
use crate::limits::{INGRESS_EVENTS_MAX, INGRESS_LISTEN_RETRY, INGRESS_REPORT_INTERVAL};
use crate::network::desired::{self, Desired, Job};
use crate::network::owners::NodeOwners;
use crate::network::problems::{Problem, Problems};
use crate::network::siblings::Siblings;

pub(crate) struct Sockets<'a> {
    client: Client,
    node_name: String,
    node_address: IpAddr,
    desired: &'a Desired,
    owners: &'a NodeOwners,
    ports: Vec<Port>,
    siblings: Siblings,
    reported: Option<Report>,
    problems: Problems,
}

/// What was last written to the Node.
struct Report {
    /// The value of the annotation, if there is one.
    sockets: Option<String>,
    at: Instant,
}

struct Port {
    address: SocketAddr,
    is_encrypted: bool,
    /// The address of its socket.
    open: Option<SocketAddr>,
    /// The last failure to open it, which is logged only once.
    failure: Option<String>,
}

impl<'a> Sockets<'a> {
    pub(crate) fn new(
        client: Client,
        config: &AgentConfig,
        desired: &'a Desired,
        owners: &'a NodeOwners,
        recorder: Recorder,
    ) -> Self {
        let port = |address: Option<SocketAddr>, is_encrypted| {
            address.map(|address| Port {
                address,
                is_encrypted,
                open: None,
                failure: None,
            })
        };
        let ports = [
            port(config.ingress_http, false),
            port(config.ingress_https, true),
        ];
        let node_name = config.node_name.clone();
        let node_address = config.address;
        Self {
            client,
            node_name,
            node_address,
            desired,
            owners,
            ports: ports.into_iter().flatten().collect(),
            siblings: Siblings(config.address_for_pods),
            reported: None,
            problems: Problems::new(recorder),
        }
    }

    /// Never returns. The Ingresses must be known: until then, the Node says what an earlier agent
    /// has served.
    pub(super) async fn keep_open(
        mut self,
        mut served: watch::Receiver<Arc<Served>>,
        starting: TaskTrackerToken,
    ) {
        let mut starting = Some(starting);
        let mut claim = None;
        loop {
            let current = served.borrow_and_update().clone();
            let is_needed = !current.ingresses.is_empty();

            // While a sibling serves, this agent stands by and tries again.
            if is_needed && claim.is_none() {
                claim = self.siblings.claim("ingress").ok().flatten();
            }
            for port in &mut self.ports {
                if is_needed && claim.is_some() {
                    port.open(self.desired, self.owners);
                } else {
                    port.close(self.desired, self.owners);
                }
            }
            drop(starting.take());

            self.tell_failures(&current);
            let is_reported = self.report().await;
            let is_done = is_reported
                && self
                    .ports
                    .iter()
                    .all(|port| port.open.is_some() == is_needed);
            let pause = if is_done {
                INGRESS_REPORT_INTERVAL
            } else {
                INGRESS_LISTEN_RETRY
            };
            tokio::select! {
                _ = served.changed() => {}
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    fn tell_failures(&mut self, served: &Served) {
        let failure = |port: &Port| {
            let why = port.failure.as_ref()?;
            Some(Problem::conflict(format!(
                "the proxy cannot listen on {}: {why}",
                port.address
            )))
        };
        let failures: Vec<_> = self.ports.iter().filter_map(failure).collect();

        let ingresses = by_age(served.ingresses.iter().map(|ingress| &**ingress));
        let told = &ingresses[..ingresses.len().min(INGRESS_EVENTS_MAX)];
        told.iter().for_each(|ingress| {
            self.problems
                .set(&ingress.object_ref(&()), failures.clone())
        });
        self.problems.retain(|uid| {
            told.iter()
                .any(|ingress| ingress.metadata.uid.as_deref() == Some(uid))
        });
    }

    /// Writes the open sockets to the Node, unless it has them. Returns whether it has them now.
    async fn report(&mut self) -> bool {
        let open = self.ports.iter().filter_map(|port| port.open);
        let sockets: Vec<String> = open
            .map(|open| reachable(open, self.node_address).to_string())
            .collect();
        let sockets = if sockets.is_empty() {
            None
        } else {
            Some(sockets.join(","))
        };

        if self
            .reported
            .as_ref()
            .is_some_and(|old| old.sockets == sockets && old.at.elapsed() < INGRESS_REPORT_INTERVAL)
        {
            return true;
        }

        match annotate(&self.client, &self.node_name, sockets.as_deref()).await {
            Ok(()) => {
                self.reported = Some(Report {
                    sockets,
                    at: Instant::now(),
                })
            }
            Err(error) => {
                warn_unless_outage!(%error, "cannot report where Ingresses are served, retrying");
                self.reported = None;
            }
        }
        self.reported.is_some()
    }
}

/// For an agent without a proxy: removes the sockets that an earlier agent has reported.
pub(crate) async fn withdraw(client: Client, node: &Node) {
    if node.annotations().contains_key(SOCKETS_ANNOTATION) {
        let name = node.name_any();
        retry("report that Ingresses are not served", || {
            annotate(&client, &name, None)
        })
        .await;
    }
}

async fn annotate(
    client: &Client,
    node_name: &str,
    sockets: Option<&str>,
) -> Result<(), kube::Error> {
    let patch = Patch::Merge(json!({"metadata": {"annotations": {SOCKETS_ANNOTATION: sockets}}}));
    Api::<Node>::all(client.clone())
        .patch_metadata(node_name, &PatchParams::default(), &patch)
        .await
        .map(drop)
}

impl Port {
    fn close(&mut self, desired: &Desired, owners: &NodeOwners) {
        desired.close(&desired::Port::Ingress(self.address));
        if let Some(address) = self.open.take() {
            owners.edit(|owners| owners.release(tcp(address)));
        }
        self.failure = None;
    }

    fn open(&mut self, desired: &Desired, owners: &NodeOwners) {
        if self.open.is_some() {
            return;
        }

        let port = desired::Port::Ingress(self.address);
        let socket = desired.socket(&port, || listen(self.address, owners));
        match socket.and_then(|socket| Ok((desired::local_address(&socket)?, socket))) {
            Ok((address, socket)) => {
                owners.edit(|owners| owners.take(tcp(address), Owner::Proxy));
                tracing::info!(%address, "serving Ingresses");
                let is_encrypted = self.is_encrypted;
                desired.serve(port, Job::Ingress { is_encrypted }, Some(socket));
                self.open = Some(address);
                self.failure = None;
            }
            Err(error) => {
                let failure = error.to_string();
                if self.failure.as_ref() != Some(&failure) {
                    tracing::warn!(
                        address = %self.address, %error,
                        "cannot serve Ingresses at this address, retrying; choose another one with --ingress-http-address \
                         and --ingress-https-address, or use --no-ingress"
                    );
                }
                self.failure = Some(failure);
            }
        }
    }
}

fn listen(address: SocketAddr, owners: &NodeOwners) -> io::Result<OwnedFd> {
    let port = tcp(address);
    if let Some(owner) = owners.read(|owners| owners.rival(port, &Owner::Proxy).cloned()) {
        let why = format!("the port belongs to {owner}; {}", how_to_release());
        return Err(io::Error::new(io::ErrorKind::AddrInUse, why));
    }
    desired::listen_for_tcp(address).inspect_err(|_| owners.note_refusal(port))
}

fn tcp(address: SocketAddr) -> owners::Port {
    owners::Port {
        protocol: Protocol::Tcp,
        number: address.port(),
        address: address.ip(),
    }
}

/// Where clients find a socket that may be open on all addresses.
fn reachable(listening: SocketAddr, node: IpAddr) -> SocketAddr {
    let address = if listening.ip().is_unspecified() {
        node
    } else {
        listening.ip()
    };
    SocketAddr::new(address, listening.port())
}
