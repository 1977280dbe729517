//! Serves the cluster's Ingresses on this node.
//!
//! The proxy listens only while there is an Ingress for it. So a cluster with another Ingress
//! controller keeps its ports.

pub(crate) mod gateways;
pub(crate) mod isolation;
mod passwords;
mod secrets;
mod sockets;

use std::collections::HashSet;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::stream::{self, Stream, StreamExt as _};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use kontiki_rules::ingress::{
    Access, HostOwners, OwnClasses, SHARED_HOSTS_ANNOTATION, hosts, shared_hosts,
};
use kontiki_rules::network::limits::INGRESS_CERTIFICATES_MAX;
use kontiki_rules::owners::{Hosts, Use, how_to_release};
use kube::runtime::reflector::{self, Store, reflector};
use kube::runtime::watcher;
use kube::{Client, Resource, ResourceExt as _};
use rustls::sign::CertifiedKey;
use tokio::sync::watch;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use self::secrets::{SecretPoller, Secrets};
use self::sockets::Sockets;
pub(crate) use self::sockets::withdraw;
use super::certificates::{parse, secret_names};
use super::ownership;
use super::table::Table;
use crate::client::recorder::Recorder;
use crate::client::watch::{Events, Kind, watch_all};
use crate::config::AgentConfig;
use crate::limits::SERVICE_EVENTS_AT_ONCE;
use crate::network::desired::{Desired, Group, Name};
use crate::network::owners::NodeOwners;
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

/// Where the driver publishes what it learns.
#[derive(Clone, Copy)]
pub(crate) struct Outputs<'a> {
    pub desired: &'a Desired,
    pub owners: &'a NodeOwners,
    /// `None` until the Ingresses are listed.
    pub has_ingresses: &'a watch::Sender<Option<bool>>,
}

/// Never returns. `starting` is dropped once the data plane has been given all that it needs.
pub(crate) async fn serve(
    client: Client,
    config: &AgentConfig,
    services: &Services,
    outputs: Outputs<'_>,
    recorder: Recorder,
    starting: TaskTrackerToken,
) {
    let Outputs {
        desired, owners, ..
    } = outputs;

    // Earlier, requests would get an error, and the proxy could take the port of a load balancer.
    services.ports_are_held().await;

    let served = watch::Sender::<Arc<Served>>::default();
    let fetching = TaskTracker::new();
    let poller = |group| SecretPoller::new(client.clone(), desired, group, fetching.token());
    let problems = || Problems::new(recorder.clone());
    let certified = watch::Sender::default();
    let certificates = keep_certificates(
        poller(Group::Certificates),
        served.subscribe(),
        &certified,
        problems(),
    );
    let passwords = passwords::keep(poller(Group::Passwords), served.subscribe(), problems());

    let sockets = Sockets::new(client.clone(), config, desired, owners, recorder.clone());
    let opening = async {
        // A client of a restarted agent must get neither the fallback certificate nor a refusal.
        fetching.close();
        fetching.wait().await;
        sockets.keep_open(served.subscribe(), starting).await;
    };

    let following = follow(
        client.clone(),
        &served,
        outputs,
        certified.subscribe(),
        problems(),
    );
    tokio::join!(
        essential("Ingresses", following),
        certificates,
        passwords,
        opening
    );
}

/// Never returns.
async fn keep_certificates(
    poller: SecretPoller<'_>,
    served: watch::Receiver<Arc<Served>>,
    certified: &watch::Sender<Vec<Use>>,
    mut problems: Problems,
) {
    let names = |served: &Served| secret_names(served.ingresses.iter().map(|ingress| &**ingress));
    let report = |served: &Served, secrets: &Secrets<CertifiedKey>| {
        let ingresses = served.ingresses.iter().map(|ingress| &**ingress);
        let uses = ownership::certified(ingresses, |name| Some(&secrets.known.get(name)?.content));
        if uses != *certified.borrow() {
            certified.send_replace(uses);
        }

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
    poller.keep(served, names, parse, report).await;
}

async fn follow(
    client: Client,
    served: &watch::Sender<Arc<Served>>,
    Outputs {
        desired,
        owners: table,
        has_ingresses,
    }: Outputs<'_>,
    mut certified: watch::Receiver<Vec<Use>>,
    mut problems: Problems,
) {
    let (ingresses, ingress_changes) =
        mirror::<Ingress>(watch_all(&client, watcher::Config::default()));
    let (classes, class_changes) =
        mirror::<IngressClass>(watch_all(&client, watcher::Config::default()));
    let changes =
        stream::select(ingress_changes, class_changes).ready_chunks(SERVICE_EVENTS_AT_ONCE);
    let mut changes = std::pin::pin!(changes);

    let mut edits = table.subscribe();
    let mut other_tables = table.elsewhere();
    let mut elsewhere = Hosts::new();
    let mut has_adopted = false;
    let mut placeholders = Vec::new();
    loop {
        tokio::select! {
            Some(_) = changes.next() => {}
            _ = certified.changed() => {}
            _ = other_tables.changed() => {}
            _ = edits.changed() => if table.read(|it| it.placeholders_beside(&elsewhere)) == placeholders {
                continue;
            },
        }

        // After a restart, half of the lists would look as if the Ingresses were gone.
        if !is_complete(&ingresses) || !is_complete(&classes) {
            continue;
        }
        let Some(of_others) = other_tables.borrow_and_update().clone() else {
            continue;
        };

        let all_classes = classes.state();
        let classes = || all_classes.iter().map(|class| &**class);
        let own_classes = OwnClasses::of(classes());
        let own: Vec<_> = ingresses
            .state()
            .into_iter()
            .filter(|ingress| own_classes.serve(ingress))
            .collect();

        let all = own.iter().map(|ingress| &**ingress);
        let uses = ownership::uses(all.clone(), shared_hosts(classes()), &certified.borrow());
        elsewhere = ownership::unopposed(of_others, all);
        table.edit(|owners| {
            owners.set_hosts(&uses);
            if !std::mem::replace(&mut has_adopted, true) {
                owners.adopt_hosts(&elsewhere);
                owners.set_hosts(&uses);
            }
        });
        placeholders = table.read(|owners| owners.placeholders_beside(&elsewhere));

        let build = |ingresses: &[Arc<Ingress>]| {
            let all = ingresses.iter().map(|ingress| &**ingress);
            let all = placeholders.iter().chain(all);
            let owners = HostOwners::new(all.clone(), shared_hosts(classes()));
            // An Ingress that causes a panic must never reach the data plane.
            drop(Table::new(all, &owners));
            Served {
                ingresses: ingresses.to_vec(),
                owners,
            }
        };
        let report = |ingress: &Arc<Ingress>, panic: Panic| {
            problems.set(&ingress.object_ref(&()), vec![panic.into()])
        };
        let now = build_without_culprits(&own, build, report);

        for ingress in &now.ingresses {
            problems.set(&ingress.object_ref(&()), problems_of(ingress, &now.owners));
        }
        let uids: HashSet<&str> = own
            .iter()
            .filter_map(|ingress| ingress.metadata.uid.as_deref())
            .collect();
        problems.retain(|uid| uids.contains(uid));

        desired.set(Group::IngressClasses, all_classes.iter().map(with_name));
        let reserved: Vec<_> = placeholders.iter().cloned().map(Arc::new).collect();
        let all = reserved.iter().chain(&now.ingresses);
        desired.set(Group::Ingresses, all.map(with_name));
        has_ingresses.send_replace(Some(!now.ingresses.is_empty()));
        served.send_replace(Arc::new(now));
    }
}

fn with_name<K: Resource>(object: &Arc<K>) -> (Name, Arc<K>) {
    let namespace = object.namespace().unwrap_or_default();
    ((namespace, object.name_any()), object.clone())
}

fn problems_of(ingress: &Ingress, owners: &HostOwners) -> Vec<Problem> {
    let namespace = ingress.namespace().unwrap_or_default();
    let lost = hosts(ingress).find(|host| !owners.may_serve(&namespace, host)).map(|host| {
        Problem::conflict(format!(
            "the host {host} belongs to another namespace; an administrator can list it in the annotation \
             {SHARED_HOSTS_ANNOTATION} of the IngressClass; {}", how_to_release()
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
