//! Configures the agent's features and runs them together.
//!
//! [`run`] opens the runtime, adopts the pods of a previous agent, registers the Node and then
//! starts the driver of each feature. Pods keep running when the agent stops.

pub mod erase;
mod lock_out;
mod network;
mod restart;

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use futures::FutureExt as _;
use futures::future::{LocalBoxFuture, OptionFuture};
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::jiff::Timestamp;
use kube::runtime::wait::await_condition;
use kube::{Api, Client};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use self::restart::Restart;
use crate::check;
pub use crate::client::access::ClusterAccess;
use crate::client::known_cluster::KnownCluster;
use crate::client::recorder::Note;
use crate::client::{failover, recorder, settings};
use crate::config::Mode;
pub use crate::config::{AgentConfig, CapacityOverrides, PodLimits};
use crate::device::Devices;
pub use crate::error::AgentError;
use crate::health::{self, feed_watchdog};
use crate::image::Images;
use crate::io::files::Files;
pub use crate::io::machine::is_shutting_down;
use crate::io::{file_system, machine, noswap};
use crate::kubelet_api::KubeletApi;
use crate::kubelet_api::access::Reviewer;
use crate::kubelet_api::self_test::SelfTest;
use crate::limits::{API_RETRY_MAX, EVICTION_QUEUE_LEN, PART_START_TIMEOUT, POD_CIDR_TIMEOUT};
pub use crate::network::data_plane::DataPlane;
use crate::network::data_plane::{self, Predecessor};
use crate::network::host::driver::Host;
use crate::network::pod_rules::PodRules;
use crate::network::policies;
use crate::network::routes::Networks;
use crate::network::routes::driver::Outcome;
use crate::network::services::driver::Services;
use crate::node::eviction::driver::Evictor;
use crate::node::lease::NodeLease;
use crate::node::reporter::{NodeReporter, Reports};
use crate::node::usage::driver::UsageMonitor;
use crate::node::volume_keeper::VolumeKeeper;
use crate::node::{holder, reporter, volume_sizes};
use crate::pod::driver::api::KubeApi;
use crate::pod::driver::context::{Context, PodApi};
use crate::pod::driver::pod_table::PodTable;
use crate::pod::driver::{pods, start, static_pods, volumes};
use crate::pod::machine::{Restored, RestoredContainer, RestoredState};
use crate::runtime::{ContainerState, RecoveredPod, Runtime, RuntimeConfig, RuntimeError};
use crate::spec::name_resolution::NodeNames;
use crate::supervision::essential;
use crate::volume::csi::Csi;
use crate::volume::{csi, kubelet_dir, nfs};

/// Runs the agent until `shutdown`; pods keep running unless the whole machine shuts down. Fails
/// only if the machine or the configuration prevents a start, if the cluster revokes the node's
/// certificate, or with [`AgentError::Outdated`].
#[inline(never)]
pub fn run(
    config: AgentConfig,
    images: Arc<dyn Images>,
    shutdown: CancellationToken,
) -> LocalBoxFuture<'static, Result<(), AgentError>> {
    // An `async fn` is compiled in the crate that awaits it: this one would be optimised for speed
    // with the program.
    Box::pin(async move {
        // The provider is process-wide, so a second agent finds it installed.
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();

        let files = config.files();
        files.make_directories().map_err(|source| AgentError::Io {
            what: "cannot create the agent's directories".to_owned(),
            source,
        })?;
        let data_dir = config.data_dir.clone();
        tokio::task::spawn_blocking(move || check::log_findings(&data_dir));

        let (lock_out, mut locked_out) = watch::channel(None);
        let what =
            "cannot tell which cluster this node belongs to; without the file, it follows any"
                .to_owned();
        let cluster = KnownCluster::open(&config.data_dir)
            .map_err(|source| AgentError::Io { what, source })?;
        let client = failover::client(config.cluster.clone(), cluster, lock_out);
        let client = client.map_err(|error| AgentError::Client(Box::new(error)))?;

        let runtime = open_runtime(&config).await?;
        if let Err(error) = noswap::mount_volumes(&config.run_dir)
            && machine::has_swap()
        {
            tracing::warn!(%error, "Secrets and tokens can reach swap");
        }
        if let Some(obstacle) = file_system::obstacle_of_agent(&config.data_dir) {
            runtime.health().fails(health::Part::Storage, obstacle);
        }

        runtime.limit_pids_of_pods(reporter::pids_of_pods(&config))?;
        runtime.weigh_pods(reporter::allocatable(&config).cpu_milli.unsigned_abs());
        for warning in runtime.warnings() {
            tracing::warn!(warning, "this machine limits the runtime");
        }

        let devices = Devices::open(&files).map_err(|source| AgentError::Io {
            what: "cannot read which pods hold devices".to_owned(),
            source,
        })?;
        let restored = recover(&runtime, files).await?;

        let config = Arc::new(config);
        let (restart, mut restarts) = watch::channel(None);
        let agent = Agent {
            config: config.clone(),
            client,
            runtime: runtime.clone(),
            images,
            devices,
            restart,
        };

        // Dropping `serve` ends all features, so none restarts the pods that are then stopped.
        let leaving = tokio::select! {
            served = Box::pin(agent.serve(restored, shutdown)) => return served,
            Ok(lock_out) = locked_out.wait_for(Option::is_some) => {
                lock_out::leave(&config, lock_out.clone().expect("waited for")).boxed_local()
            }
            Ok(restart) = restarts.wait_for(Option::is_some) => {
                restart.clone().expect("waited for").prepare(&config).boxed_local()
            }
        };
        runtime.hand_over();
        Err(leaving.await)
    })
}

/// Adopts the pods of the previous agent, and deletes the writable layers that a crash or a reboot
/// has orphaned.
async fn recover(runtime: &Runtime, files: Files) -> Result<HashMap<String, Restored>, AgentError> {
    // Listed first, so that the shims know every one that is in use.
    let mut orphans = files.writable_layers();
    let pods = runtime.recover().await?;
    for pod in pods.iter().filter(|pod| !pod.lost) {
        volumes::note_running(&pod.plan.pod_uid);
    }
    orphans.retain(|id| {
        pods.iter()
            .flat_map(|pod| &pod.containers)
            .all(|container| container.plan.id != *id)
    });

    tokio::task::spawn_blocking(move || {
        for id in orphans {
            if let Err(error) = files.remove_writable_layer(&id) {
                tracing::warn!(container = id, %error, "cannot remove an orphaned writable layer");
            }
        }
    });
    Ok(pods.into_iter().map(restore).collect())
}

/// Removes all pods from this machine, including those of a previous agent, without contacting the
/// API.
pub async fn remove_pods(config: &AgentConfig) -> Result<(), AgentError> {
    let runtime = open_runtime(config).await?;
    data_plane::stop(&config.run_dir).await;
    for pod in runtime.recover().await? {
        runtime.remove_sandbox(&pod.plan.pod_uid).await?;
    }
    for (pod_uid, error) in runtime.disconnect_orphans().await {
        tracing::warn!(%error, pod_uid, "a CNI plugin cannot disconnect a former pod");
    }

    let files = config.files();
    for uid in files.known_pods() {
        let withdrawn = kubelet_dir::withdraw(&files, &uid);
        withdrawn.map_err(|source| AgentError::Io {
            what: format!("cannot unmount a volume of pod {uid}"),
            source,
        })?;
    }
    for uid in files.pods_with_shares() {
        let unmounted = nfs::unmount(&files, &uid).await;
        unmounted.map_err(|source| AgentError::Io {
            what: format!("cannot unmount a share of pod {uid}"),
            source,
        })?;
    }

    // Storage that is away must not keep a node from being reset.
    if let Err(error) = Box::pin(csi::release_in_tree(&files)).await {
        tracing::warn!(%error, "cannot release all iSCSI, Fibre Channel and FlexVolume volumes");
    }

    runtime.tear_down().await?;
    Ok(())
}

async fn open_runtime(config: &AgentConfig) -> Result<Runtime, RuntimeError> {
    let runtime = Runtime::open(runtime_config(config)).await?;
    runtime.keep_cni_records_in(config.files().cni_records());
    Ok(runtime)
}

fn runtime_config(config: &AgentConfig) -> RuntimeConfig {
    RuntimeConfig {
        run_dir: config.run_dir.clone(),
        cgroup_parent: config.cgroup_parent.clone(),
        bridge: config.bridge.clone(),
        cni: (config.network == Mode::Cni).then(|| config.cni.clone()),
        shim_command: config.shim_command.clone(),
    }
}

fn starting() -> Note {
    Note {
        is_warning: false,
        reason: "Starting",
        message: "Starting kubelet.".to_owned(),
        field_path: None,
    }
}

struct Agent {
    config: Arc<AgentConfig>,
    client: Client,
    runtime: Runtime,
    images: Arc<dyn Images>,
    devices: Arc<Devices>,
    restart: watch::Sender<Option<Restart>>,
}

impl Agent {
    async fn serve(
        self,
        restored: HashMap<String, Restored>,
        shutdown: CancellationToken,
    ) -> Result<(), AgentError> {
        let config = &self.config;
        let events = self.runtime.events();
        let (recorder, recording) =
            recorder::recorder(self.client.clone(), config.node_name.clone());
        let pod_table = Arc::new(PodTable::default());
        let files = config.files();

        // The port is bound first, because the Node reports it.
        let access = config.cluster.clone();
        let sessions = Arc::new(self.runtime.clone());
        let usage = UsageMonitor::new(
            &config.node_name,
            Arc::new(self.runtime.clone()),
            pod_table.clone(),
        );
        let usage = Arc::new(usage);
        let volume_keeper = Arc::new(VolumeKeeper::new(
            config.clone(),
            self.client.clone(),
            recorder.clone(),
            pod_table.clone(),
        ));
        let self_test = Arc::new(SelfTest::new(self.runtime.clone(), files.scratch_dir()));
        let server = KubeletApi::bind(
            config.listen,
            access,
            pod_table.clone(),
            files.clone(),
            sessions,
            usage.clone(),
        )
        .await?
        .with_lease(crate::runtime::lease::path(&config.run_dir))
        .with_volumes(volume_keeper.clone())
        .with_self_test(self_test.clone())
        .with_upgrades(config.upgrade_handler.clone());

        let health = self.runtime.health();
        let reports = Reports {
            routes: watch::Sender::default(),
            firewall: watch::Sender::default(),
            health: health.clone(),
        };
        let (pressures, pressures_now) = watch::channel(Vec::new());
        let reporter = Arc::new(NodeReporter::new(
            self.client.clone(),
            config.clone(),
            self.images.clone(),
            recorder.clone(),
            server.port(),
            &reports,
            (pressures_now, self.devices.counts()),
        ));

        let (orders, evictions) = mpsc::channel(EVICTION_QUEUE_LEN);
        let evictor = Evictor {
            config: config.clone(),
            files,
            images: self.images.clone(),
            usage: usage.clone(),
            pod_table: pod_table.clone(),
            volume_keeper: volume_keeper.clone(),
            recorder: recorder.clone(),
            orders,
            pressures,
        };

        let services = Arc::new(Services::default());
        let (pod_rules, own_pods, host_ports) = PodRules::new();
        let api: Arc<dyn PodApi> = Arc::new(KubeApi::new(
            self.client.clone(),
            services.clone(),
            recorder.clone(),
        ));
        let csi = self.open_csi(api.clone())?;

        let predecessor = Predecessor::find(&config.run_dir).await;
        let lease = OnceLock::new();

        // Large futures are boxed. Each level would copy them on the stack, which stays resident.
        let work = async {
            Box::pin(self.await_vacancy(!restored.is_empty())).await;
            let node = reporter.register().await;
            recorder.record_node(&config.node_name, starting());
            let client = self.client.clone();
            let runtime = self.runtime.clone();
            let acquired =
                NodeLease::acquire(client, node.clone(), runtime, recorder.clone(), config).await;
            let lease = lease.get_or_init(|| Arc::new(acquired)).clone();

            let pods = async {
                let (disabled, domain) = tokio::join!(
                    settings::fetch_disabled(&self.client),
                    settings::fetch_domain(&self.client, &config.cluster_domain)
                );
                let context = self.context(api, csi, pod_table.clone(), pod_rules, &domain);

                let (host, damage) = Host::watch(config, self.runtime.clone());
                let range = self.set_up_network(&node, &reports.routes).await;
                range.inspect(|range| host.choose_mtu(*range));
                let pods = pods::Pods::new(context.clone(), restored, evictions, reporter.clone());
                let serving = network::Network {
                    agent: &self,
                    node: &node,
                    ranges: range,
                    disabled: &disabled,
                    domain: &domain,
                    services: &services,
                    recorder: &recorder,
                    self_test: &self_test,
                    damage: damage.clone(),
                };
                tokio::join!(
                    Box::pin(pods.run(self.client.clone(), &config.node_name, events)),
                    Box::pin(volume_sizes::follow(&self.client, &context, &recorder)),
                    Box::pin(context.csi.follow_drivers(&recorder, &self.devices)),
                    policies::driver::follow(
                        self.client.clone(),
                        config,
                        own_pods,
                        &disabled,
                        recorder.clone(),
                        damage,
                        health.clone()
                    ),
                    Box::pin(serving.serve(predecessor, host_ports, &reports.routes)),
                    OptionFuture::from(
                        range.map(|range| Box::pin(host.keep(range, &reports.firewall)))
                    ),
                );
            };

            let reporting = async {
                let why = reporter.keep_reporting().await;
                self.restart(Restart::KeepPods(why)).await;
            };
            tokio::join!(
                lease.keep(),
                pods,
                Box::pin(reporting),
                reporter.keep_probing_disk(),
                health.end_start(PART_START_TIMEOUT),
                feed_watchdog(),
                Box::pin(self.runtime.keep_checking()),
                evictor.run(),
                Box::pin(volume_keeper.keep_sweeping()),
                Box::pin(self.devices.serve()),
                Box::pin(self.devices.claims.serve(&self.client, &config.node_name)),
                Box::pin(self.devices.serve_pod_resources({
                    let pod_table = pod_table.clone();
                    move || pod_table.all()
                })),
                OptionFuture::from(
                    (config.network == Mode::Cni)
                        .then(|| Box::pin(self.runtime.keep_disconnecting_orphans()))
                ),
                self.static_pods(&pod_table, &shutdown)
            );
        };

        let serving = server.serve(Reviewer::new(self.client.clone(), &config.node_name));
        let features = futures::future::join4(
            essential("pods, node and network", Box::pin(work)),
            essential("Events", recording),
            essential("the agent's server", serving),
            essential("usage", usage.keep_sampling()),
        );
        tokio::select! {
            _ = features => Ok(()),
            () = self.await_shutdown(&shutdown, &reporter, &evictor, &lease) => Ok(()),
        }
    }

    /// Never returns: [`run`] drops the agent.
    async fn restart(&self, restart: Restart) {
        self.restart.send_replace(Some(restart));
        std::future::pending().await
    }

    /// Waits while another machine holds the Node. That one runs the same pods, so these stop.
    async fn await_vacancy(&self, has_pods: bool) {
        let on_alive = || {
            if has_pods {
                let why = "another machine has taken over the Node".to_owned();
                self.restart.send_replace(Some(Restart::StopPods(why)));
            }
        };
        holder::await_vacancy(&self.client, &self.config, on_alive).await;
    }

    fn open_csi(&self, api: Arc<dyn PodApi>) -> Result<Csi, AgentError> {
        let files = self.config.files();
        let opened = Csi::open(self.client.clone(), api, &self.config.node_name, &files);
        opened.map_err(|source| AgentError::Io {
            what: files.csi_records().display().to_string(),
            source,
        })
    }

    fn context(
        &self,
        api: Arc<dyn PodApi>,
        csi: Csi,
        pod_table: Arc<PodTable>,
        pod_rules: PodRules,
        domain: &str,
    ) -> Arc<Context> {
        Arc::new(Context {
            api,
            images: self.images.clone(),
            containers: Arc::new(self.runtime.clone()),
            csi,
            devices: self.devices.clone(),
            files: self.config.files(),
            names: self.names(domain),
            host_ips: vec![self.config.internal_address().to_string()],
            allocatable: reporter::allocatable(&self.config),
            pod_limits: self.config.pod_limits,
            pod_table,
            pod_rules,
        })
    }

    /// Ends at `shutdown`, or it would replace the pods that are being stopped.
    async fn static_pods(&self, pod_table: &PodTable, shutdown: &CancellationToken) {
        if let Some(dir) = &self.config.manifest_dir {
            let following =
                static_pods::follow(self.client.clone(), dir, &self.config.node_name, pod_table);
            shutdown.run_until_cancelled(following).await;
        }
    }

    async fn await_shutdown(
        &self,
        shutdown: &CancellationToken,
        reporter: &NodeReporter,
        evictor: &Evictor,
        lease: &OnceLock<Arc<NodeLease>>,
    ) {
        shutdown.cancelled().await;
        if !machine::is_shutting_down().await {
            let goes_on_serving = self.config.data_plane_arguments.is_some();
            if let Some(lease) = lease.get().filter(|_| goes_on_serving) {
                lease.announce_restart().await;
            }
        } else if !self.config.shutdown_grace.is_zero() {
            tracing::info!("the machine is shutting down: stopping all pods");
            reporter.report_shutdown().await;
            evictor.stop_all().await;
        }
    }

    fn names(&self, domain: &str) -> NodeNames {
        NodeNames {
            hostname: rustix::system::uname()
                .nodename()
                .to_string_lossy()
                .into_owned(),
            hosts: machine::read("/etc/hosts"),
            resolv_conf: self.config.resolv_conf.as_ref().map_or_else(
                crate::network::dns::server::resolv_conf_for_pods,
                machine::read,
            ),
            cluster_dns: self
                .config
                .cluster_dns
                .iter()
                .map(ToString::to_string)
                .collect(),
            cluster_domain: domain.to_owned(),
        }
    }

    /// Sets up the range of addresses that the cluster has assigned to the node's pods, and returns
    /// it.
    async fn set_up_network(
        &self,
        node: &Node,
        outcome: &watch::Sender<Outcome>,
    ) -> Option<Networks> {
        let range = match self.config.pod_cidr {
            Some(ranges) => chosen_range(ranges, node),
            None => {
                let range = self.await_range(node, outcome).await;
                if let Err(restart) = restart::adopt_range(&self.config, &range) {
                    self.restart(restart).await;
                }
                range
            }
        };

        let set_up = async {
            let ranges = range
                .parse()
                .map_err(|why| RuntimeError::InvalidPlan(format!("spec.podCIDRs: {why}")))?;
            self.runtime.set_pod_cidr(ranges).await.map(|()| ranges)
        };
        match set_up.await {
            Ok(ranges) => Some(ranges),
            Err(error) => {
                tracing::error!(%error, range, "cannot set up the pod network");
                outcome.send_replace(Some(Err(error.to_string())));
                None
            }
        }
    }

    /// Waits as long as it takes: any other range would belong to another node.
    async fn await_range(&self, node: &Node, outcome: &watch::Sender<Outcome>) -> String {
        let mut node = Some(node.clone());
        loop {
            if let Some(range) = node.as_ref().and_then(assigned_range) {
                return range;
            }

            let nodes = Api::<Node>::all(self.client.clone());
            let is_assigned = |node: Option<&Node>| node.and_then(assigned_range).is_some();
            let found = await_condition(nodes, &self.config.node_name, is_assigned);
            match tokio::time::timeout(POD_CIDR_TIMEOUT, found).await {
                Ok(Ok(found)) => node = found,
                Ok(Err(error)) => {
                    tracing::debug!(%error, "cannot watch the node, retrying");
                    tokio::time::sleep(API_RETRY_MAX).await;
                }
                Err(_) => {
                    let why =
                        "the cluster has not assigned a podCIDR to the node: pods cannot start";
                    tracing::warn!("{why}");
                    outcome.send_replace(Some(Err(why.to_owned())));
                }
            }
        }
    }
}

fn chosen_range(ranges: Networks, node: &Node) -> String {
    let chosen = ranges
        .iter()
        .map(|range| range.to_string())
        .collect::<Vec<_>>()
        .join(",");
    if assigned_range(node).as_ref() != Some(&chosen) {
        tracing::warn!(
            "--pod-cidr {chosen} is not the Node's spec.podCIDR, so other machines have no route to its pods: choose \
             the range with the servers' --pod-network instead, or create the Node with this one"
        );
    }
    chosen
}

fn assigned_range(node: &Node) -> Option<String> {
    Some(node.spec.as_ref()?.pod_cidrs.as_ref()?.join(",")).filter(|range| !range.is_empty())
}

/// Converts a recovered pod for [`crate::pod::machine::Machine::restore`].
fn restore(pod: RecoveredPod) -> (String, Restored) {
    let plans = pod.containers.iter().map(|container| &container.plan);
    let images = plans
        .filter_map(|plan| Some((plan.id.clone(), plan.annotations.get(start::IMAGE)?.clone())))
        .collect();

    let containers = pod.containers.into_iter().map(|container| {
        let time = |at| Timestamp::try_from(at).ok();
        let (state, started_at) = match container.state {
            ContainerState::Running(started) => (RestoredState::Running, time(started.started_at)),
            ContainerState::Exited(exit) => {
                let finished_at = time(exit.finished_at);
                (
                    RestoredState::Exited {
                        exit_code: exit.code,
                        is_oom: exit.oom,
                        finished_at,
                    },
                    time(exit.started_at),
                )
            }
            ContainerState::Unknown => (RestoredState::Unknown, None),
        };
        RestoredContainer {
            name: container.key.name,
            attempt: container.key.attempt,
            container_id: container.key.id,
            started_at,
            state,
        }
    });

    let restored = Restored {
        sandbox_ips: (!pod.lost)
            .then(|| pod.sandbox.ips().iter().map(ToString::to_string).collect()),
        is_sandbox_lost: pod.lost,
        containers: containers.collect(),
        images,
        ..Restored::default()
    };
    (pod.plan.pod_uid, restored)
}
