//! Starts the features of the network that follow the API: Services, DNS, Ingresses, Gateways and
//! routes, and the data plane that serves them.

use std::sync::Arc;

use futures::future::{Either, OptionFuture};
use k8s_openapi::api::core::v1::Node;
use kontiki_rules::parts::{Disabled, Part};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::Agent;
use crate::client::recorder::Recorder;
use crate::config::Mode;
use crate::health;
use crate::kubelet_api::self_test::{ClusterDns, SelfTest};
use crate::limits::DATA_PLANE_TAKEOVER_TIMEOUT;
use crate::network::data_plane::{Predecessor, Supervisor};
use crate::network::desired::Desired;
use crate::network::dns::server::DnsListener;
use crate::network::host::Damage;
use crate::network::ingress::driver::{self as ingress, gateways, isolation};
use crate::network::owners::NodeOwners;
use crate::network::routes::driver::Outcome;
use crate::network::routes::{self, Family, Networks};
use crate::network::services::driver::Services;
use crate::network::services::host_ports::PodPorts;
use crate::network::services::kernel::ServiceRules;
use crate::network::services::node_ports::NodePorts;
use crate::network::services::router::Router;
use crate::network::services::routes::NodeView;
use crate::network::siblings::Siblings;

/// What the network's drivers need of the agent.
pub(super) struct Network<'a> {
    pub agent: &'a Agent,
    pub node: &'a Node,
    /// The node's ranges of pod addresses, or `None` if the pod network could not be set up.
    pub ranges: Option<Networks>,
    pub disabled: &'a Disabled,
    /// The cluster's DNS domain.
    pub domain: &'a str,
    pub services: &'a Services,
    pub recorder: &'a Recorder,
    pub self_test: &'a SelfTest,
    pub damage: Damage,
}

impl Network<'_> {
    /// Runs the drivers and the data plane's supervisor, and keeps a spare sandbox. Never returns.
    pub(super) async fn serve(
        self,
        predecessor: Predecessor,
        host_ports: mpsc::Receiver<PodPorts>,
        outcome: &watch::Sender<Outcome>,
    ) {
        let Agent {
            config, runtime, ..
        } = self.agent;
        let client = || self.agent.client.clone();
        let services = self.services;

        let desired = Arc::new(Desired::default());
        let supervisor = Supervisor::new(
            config,
            self.domain,
            desired.clone(),
            predecessor,
            runtime.health().clone(),
        );
        let dns = self.listen_for_dns(&desired);
        let is_alone = config.address_for_pods.is_none();
        let owners = Arc::new(NodeOwners::new(self.node, is_alone));
        let router = self.router(dns.as_ref(), desired.clone(), owners.clone());

        // Each driver holds a token until the data plane has its first state.
        let starting = TaskTracker::new();
        let has_ingress = !self.disabled.contains(Part::Ingress);
        let proxy = [config.ingress_http, config.ingress_https].into_iter();
        let proxy: Vec<_> = proxy.flatten().filter(|_| has_ingress).collect();
        let has_ingresses = watch::Sender::new(proxy.is_empty().then_some(false));
        let ingresses = if proxy.is_empty() {
            Either::Left(ingress::withdraw(client(), self.node))
        } else {
            Either::Right(ingress::serve(
                client(),
                config,
                services,
                ingress::Outputs {
                    desired: &desired,
                    owners: &owners,
                    has_ingresses: &has_ingresses,
                },
                self.recorder.clone(),
                starting.token(),
            ))
        };
        let gateways = runtime.gateway().filter(|_| has_ingress).map(|address| {
            services
                .gateways
                .send_replace(supervisor.inherited_gateways());
            gateways::serve(client(), address, services, &desired, starting.token())
        });
        let isolation = if self.disabled.contains(Part::NetworkPolicy) {
            isolation::allow_all(&desired);
            None
        } else {
            Some(Box::pin(isolation::follow(
                client(),
                &config.node_name,
                has_ingresses.subscribe(),
                services.gateways.subscribe(),
                &desired,
                starting.token(),
            )))
        };
        let dns = dns.map(|dns| starting.track_future(dns.serve(services, &desired)));

        let complete = CancellationToken::new();
        let completing = async {
            services.ports_are_held().await;
            starting.close();
            let started = async {
                starting.wait().await;
                // The takeover ends a quarantine, which has covered for the policies' old peers.
                runtime
                    .health()
                    .await_start(health::Part::PolicyRules)
                    .await;
            };
            // The predecessor's Services must not grow old for the sake of another list.
            let _ = tokio::time::timeout(DATA_PLANE_TAKEOVER_TIMEOUT, started).await;
            complete.cancel();
        };

        let observers = routes::driver::Observers {
            desired: &desired,
            owners: &owners,
        };
        // A CNI plugin routes between nodes itself.
        let routed_ranges = self.ranges.filter(|_| config.network != Mode::Cni);
        let routes = routed_ranges.map(|ranges| {
            let damage = self.damage.clone();
            routes::driver::follow(
                client(),
                config,
                self.node,
                ranges,
                outcome,
                damage,
                observers,
            )
        });
        let peers = routed_ranges
            .is_none()
            .then(|| routes::driver::follow_peers(client(), config, self.ranges, observers));

        tokio::join!(
            Box::pin(runtime.keep_spare()),
            services.follow(
                client(),
                router,
                host_ports,
                self.damage.clone(),
                runtime.health()
            ),
            Box::pin(supervisor.run(runtime, config, &complete)),
            Box::pin(ingresses),
            Box::pin(owners.keep(client(), &config.node_name, &proxy)),
            OptionFuture::from(gateways),
            OptionFuture::from(isolation),
            OptionFuture::from(dns),
            OptionFuture::from(routes),
            OptionFuture::from(peers),
            completing,
        );
    }

    /// Opens the node's DNS server, to which the Service rules then DNAT queries.
    fn listen_for_dns(&self, desired: &Desired) -> Option<DnsListener> {
        if self.disabled.contains(Part::Dns) {
            return None;
        }

        let runtime = &self.agent.runtime;
        let listener = DnsListener::bind(runtime.gateway()?, desired)
            .inspect_err(|error| {
                tracing::error!(%error, "cannot serve DNS to pods");
                runtime.health().fails(health::Part::Dns, error);
            })
            .ok()?;

        if let Ok((udp, _)) = listener.backends() {
            self.self_test.dns.get_or_init(|| ClusterDns {
                server: (udp.address, udp.port).into(),
                domain: self.domain.to_owned(),
            });
        }
        Some(listener)
    }

    fn router(
        &self,
        dns: Option<&DnsListener>,
        desired: Arc<Desired>,
        owners: Arc<NodeOwners>,
    ) -> Router {
        let config = &self.agent.config;
        let view = NodeView {
            name: config.node_name.clone(),
            dns: dns.and_then(|dns| dns.backends().ok()),
            address: Some(config.address),
            disabled: self.disabled.clone(),
            ..NodeView::default()
        };

        let has_ipv6 = self.ranges.is_some_and(|ranges| ranges.ipv6.is_some());
        let families: &[Family] = if has_ipv6 {
            &Family::BOTH
        } else {
            &[Family::V4]
        };
        let mut rules = ServiceRules::new(&config.bridge, families);
        if config.network == Mode::Cni {
            rules = rules.for_any_interface();
        }

        let siblings = Siblings(config.address_for_pods);
        let ports = NodePorts::for_this_process(siblings, view.address, owners);
        Router::new(
            view,
            self.node,
            rules,
            self.recorder.clone(),
            &config.run_dir,
            ports,
            desired,
        )
    }
}
