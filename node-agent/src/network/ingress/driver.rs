//! Serves the cluster's Ingresses on this node.
//!
//! The proxy listens only while there is an Ingress for it. So a cluster with another Ingress
//! controller keeps its ports.

pub(crate) mod gateways;
mod passwords;
mod secrets;
mod sockets;

use std::collections::HashSet;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::stream::{self, Stream, StreamExt as _};
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use kontiki_rules::ingress::{
    Access, HostOwners, OwnClasses, SHARED_HOSTS_ANNOTATION, hosts, shared_hosts,
};
use kontiki_rules::network::limits::INGRESS_CERTIFICATES_MAX;
use kube::runtime::reflector::{self, Store, reflector};
use kube::runtime::watcher;
use kube::{Client, Resource, ResourceExt as _};
use rustls::sign::CertifiedKey;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::secrets::{SecretPoller, Secrets};
use self::sockets::Sockets;
use super::certificates::{Certificates, parse, secret_names};
use super::passwords::Passwords;
use super::server::{Ingresses, Proxy, Rules, fallback_certificate, tls};
use super::table::Table;
use super::trusted::TrustedProxies;
use crate::client::recorder::Recorder;
use crate::client::watch::{Events, Kind, watch_all};
use crate::config::AgentConfig;
use crate::limits::SERVICE_EVENTS_AT_ONCE;
use crate::network::problems::{Problem, Problems};
use crate::network::services::driver::Services;
use crate::supervision::{Panic, build_without_culprits, essential};

/// The Ingresses that belong to the proxy. Changes for the first time when they are known.
#[derive(Default)]
struct Served {
    ingresses: Vec<Arc<Ingress>>,
    owners: HostOwners,
}

impl Served {
    /// Sets the problems of each Ingress, and forgets those that are gone.
    fn report(&self, problems: &mut Problems, find: impl Fn(&Ingress) -> Vec<Problem>) {
        for ingress in &self.ingresses {
            problems.set(&ingress.object_ref(&()), find(ingress));
        }

        let uids = self.ingresses.iter().map(|ingress| &ingress.metadata.uid);
        let uids: HashSet<&str> = uids.flatten().map(String::as_str).collect();
        problems.retain(|uid| uids.contains(uid));
    }
}

/// Returns only if the proxy is switched off or cannot work.
pub(crate) async fn serve(
    client: Client,
    config: &AgentConfig,
    node: &Node,
    services: Arc<Services>,
    recorder: Recorder,
    is_enabled: bool,
) {
    if !is_enabled || config.ingress_http.or(config.ingress_https).is_none() {
        // An earlier run may have left its sockets in the Node.
        return sockets::withdraw(&client, node).await;
    }

    let fallback = match fallback_certificate() {
        Ok(fallback) => fallback,
        Err(error) => return tracing::error!(%error, "cannot serve Ingresses"),
    };

    let served = watch::Sender::<Arc<Served>>::default();
    let table = watch::Sender::<Arc<Table>>::default();
    let none = Certificates::new(
        [],
        &HostOwners::default(),
        &Default::default(),
        fallback.clone(),
    );
    let certificates = watch::Sender::new(Arc::new(none));

    let shutdown = CancellationToken::new();
    let _ends_connections = shutdown.clone().drop_guard();
    let users = watch::Sender::<Passwords>::default();
    let trusted = TrustedProxies(config.ingress_trusted_proxies.clone());
    let ingresses = Ingresses::new(
        table.subscribe(),
        users.subscribe(),
        trusted,
        &config.cluster_domain,
    );
    let proxy = Proxy::new(
        Rules::Ingresses(Box::new(ingresses)),
        services.clone(),
        shutdown,
    );
    let sockets = Sockets::new(
        client.clone(),
        config,
        proxy,
        tls(certificates.subscribe()),
        recorder.clone(),
    );

    // Earlier, requests would get an error, and the proxy could take the port of a load balancer.
    services.ports_are_held().await;
    tokio::join!(
        essential(
            "Ingresses",
            follow(
                client.clone(),
                &served,
                &table,
                Problems::new(recorder.clone())
            )
        ),
        keep_certificates(
            client.clone(),
            served.subscribe(),
            certificates,
            fallback,
            Problems::new(recorder.clone())
        ),
        passwords::keep(client, served.subscribe(), users, Problems::new(recorder)),
        sockets.keep_open(served.subscribe()),
    );
}

/// Never returns.
async fn keep_certificates(
    client: Client,
    served: watch::Receiver<Arc<Served>>,
    published: watch::Sender<Arc<Certificates>>,
    fallback: Arc<CertifiedKey>,
    mut problems: Problems,
) {
    let names = |served: &Served| secret_names(served.ingresses.iter().map(|ingress| &**ingress));
    let publish = |served: &Served, secrets: &Secrets<CertifiedKey>| {
        let ingresses = served.ingresses.iter().map(|ingress| &**ingress);
        published.send_replace(Arc::new(Certificates::new(
            ingresses,
            &served.owners,
            &secrets.known,
            fallback.clone(),
        )));

        served.report(&mut problems, |ingress| {
            let unusable = secret_names([ingress]).into_iter().filter_map(|name| {
                // An absent one is normal: an issuer such as cert-manager creates it later.
                let secrets::Problem::Unusable(why) = secrets.problems.get(&name)? else {
                    return None;
                };
                Some(Problem {
                    reason: "InvalidCertificate",
                    message: format!("Secret {}: {why}", name.1),
                })
            });
            unusable.collect()
        });
    };
    SecretPoller::new(client, parse)
        .keep(served, names, publish)
        .await;
}

async fn follow(
    client: Client,
    served: &watch::Sender<Arc<Served>>,
    table: &watch::Sender<Arc<Table>>,
    mut problems: Problems,
) {
    let (ingresses, ingress_changes) =
        mirror::<Ingress>(watch_all(&client, watcher::Config::default()));
    let (classes, class_changes) =
        mirror::<IngressClass>(watch_all(&client, watcher::Config::default()));
    let changes =
        stream::select(ingress_changes, class_changes).ready_chunks(SERVICE_EVENTS_AT_ONCE);
    let mut changes = std::pin::pin!(changes);

    while changes.next().await.is_some() {
        // After a restart, half of the lists would look as if the Ingresses were gone.
        if !is_complete(&ingresses) || !is_complete(&classes) {
            continue;
        }

        let classes = classes.state();
        let classes = || classes.iter().map(|class| &**class);
        let own_classes = OwnClasses::of(classes());
        let own: Vec<_> = ingresses
            .state()
            .into_iter()
            .filter(|ingress| own_classes.serve(ingress))
            .collect();

        let build = |ingresses: &[Arc<Ingress>]| {
            let all = ingresses.iter().map(|ingress| &**ingress);
            let owners = HostOwners::new(all.clone(), shared_hosts(classes()));
            (
                Table::new(all, &owners),
                Served {
                    ingresses: ingresses.to_vec(),
                    owners,
                },
            )
        };
        let report = |ingress: &Arc<Ingress>, panic: Panic| {
            problems.set(&ingress.object_ref(&()), vec![panic.into()])
        };
        let (rules, now) = build_without_culprits(&own, build, report);

        for ingress in &now.ingresses {
            problems.set(&ingress.object_ref(&()), problems_of(ingress, &now.owners));
        }
        let uids: HashSet<&str> = own
            .iter()
            .filter_map(|ingress| ingress.metadata.uid.as_deref())
            .collect();
        problems.retain(|uid| uids.contains(uid));

        table.send_replace(Arc::new(rules));
        served.send_replace(Arc::new(now));
    }
}

fn problems_of(ingress: &Ingress, owners: &HostOwners) -> Vec<Problem> {
    let namespace = ingress.namespace().unwrap_or_default();
    let lost = hosts(ingress).find(|host| !owners.may_serve(&namespace, host)).map(|host| {
        Problem::conflict(format!(
            "the host {host} belongs to another namespace; an administrator can list it in the annotation \
             {SHARED_HOSTS_ANNOTATION} of the IngressClass"
        ))
    });

    let certificates = ingress
        .spec
        .iter()
        .flat_map(|spec| spec.tls.iter().flatten())
        .count();
    let excess = (certificates > INGRESS_CERTIFICATES_MAX).then(|| {
        Problem::limit(format!(
            "only the first {INGRESS_CERTIFICATES_MAX} entries of spec.tls are used"
        ))
    });

    let closed = Access::of(ingress).closed.map(|message| Problem {
        reason: "UnsupportedRestriction",
        message,
    });
    lost.into_iter().chain(excess).chain(closed).collect()
}

fn is_complete<K>(store: &Store<K>) -> bool
where
    K: Resource<DynamicType = ()> + Clone + 'static,
{
    store
        .wait_until_ready()
        .now_or_never()
        .is_some_and(|ready| ready.is_ok())
}

/// The watched objects, and a stream that yields when they have changed.
fn mirror<K: Kind + Clone>(events: Events<K>) -> (Store<K>, impl Stream<Item = ()>) {
    let (store, writer) = reflector::store();
    let changes = reflector(writer, events).filter_map(async |event| match event {
        // Until a list is complete, the store has the objects of the previous one.
        Ok(watcher::Event::Init | watcher::Event::InitApply(_)) => None,
        Ok(_) => Some(()),
        Err(error) => {
            tracing::debug!(%error, "restarting a watch for Ingresses");
            None
        }
    });
    (store, changes)
}
