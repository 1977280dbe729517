//! Makes a new pod wait for the pods that still have what it needs.
//!
//! A pod that is preempted, or that has left the API, no longer counts when others are admitted: a
//! rejection would be final, and the cluster takes its room for free. But it keeps its resources,
//! host ports and volumes until its last process has ended. Other pods do not wait.

#![allow(clippy::disallowed_methods)]

use std::collections::HashSet;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt as _, Shared, select_all};
use k8s_openapi::api::core::v1::{Pod, Volume};
use tokio_util::sync::CancellationToken;

use crate::limits::HANDOVER_TIMEOUT;
use crate::pod::admission::has_port_conflict;
use crate::pod::room::{Grant, Room};
use crate::spec::spec_of;

/// Completes once a pod has left.
pub(super) type Left = Shared<BoxFuture<'static, ()>>;

/// The pods that have lost their grant, and are still stopping.
#[derive(Default)]
pub(super) struct Departures(Vec<Departure>);

struct Departure {
    /// `None` for an orphan, which may have anything.
    grant: Option<Grant>,
    left: Left,
}

impl Departures {
    /// Adds a pod that is killed after `grace_s`. It has left once `ended` is cancelled.
    pub(super) fn add(&mut self, grant: Option<Grant>, ended: CancellationToken, grace_s: i64) {
        let grace = Duration::from_secs(grace_s.try_into().unwrap_or(0));
        let timeout = grace.saturating_add(HANDOVER_TIMEOUT);
        let left = tokio::time::timeout(timeout, ended.cancelled_owned());

        let left = left.map(drop).boxed().shared();
        self.0.push(Departure { grant, left });
    }

    /// Waits until a pod has left, and forgets it.
    pub(super) async fn next(&mut self) {
        if self.0.is_empty() {
            return std::future::pending().await;
        }

        let all = self.0.iter().map(|departure| departure.left.clone());
        let ((), index, _) = select_all(all).await;
        self.0.swap_remove(index);
    }

    pub(super) fn grants(&self) -> impl Iterator<Item = &Grant> {
        self.present()
            .filter_map(|departure| departure.grant.as_ref())
    }

    /// What a pod that was admitted beside the `others` has to wait for.
    pub(super) fn before(&self, pod: &Pod, others: &[&Grant], capacity: &Room) -> Vec<Left> {
        let all: Vec<_> = others.iter().copied().chain(self.grants()).collect();
        let shortages = Room::of_pod(pod).shortages(&all, capacity);
        let is_in_the_way = |old: &Grant| {
            shortages.iter().any(|it| old.room.get(&it.resource) > 0)
                || has_port_conflict(pod, &[old])
                || !storage_of(pod).is_disjoint(&storage_of(&old.pod))
        };

        self.present()
            .filter(|departure| departure.grant.as_ref().is_none_or(is_in_the_way))
            .map(|departure| departure.left.clone())
            .collect()
    }

    /// The end of a pod and the arrival of the next can be handled in either order.
    fn present(&self) -> impl Iterator<Item = &Departure> {
        let is_present = |departure: &&Departure| departure.left.clone().now_or_never().is_none();
        self.0.iter().filter(is_present)
    }
}

/// Names data that outlives a pod, as exactly as its spec allows.
#[derive(PartialEq, Eq, Hash)]
enum Storage<'a> {
    Claim { namespace: &'a str, name: &'a str },
    HostPath(&'a str),
    Share { server: &'a str, path: &'a str },
    Iscsi { target: &'a str, lun: i32 },
    FibreChannel,
    Driver(&'a str),
}

fn storage_of(pod: &Pod) -> HashSet<Storage<'_>> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let volumes = spec_of(pod).volumes.iter().flatten();
    volumes
        .filter_map(|volume| Storage::of(namespace, volume))
        .collect()
}

impl<'a> Storage<'a> {
    fn of(namespace: &'a str, volume: &'a Volume) -> Option<Self> {
        if let Some(claim) = &volume.persistent_volume_claim {
            let name = &claim.claim_name;
            Some(Self::Claim { namespace, name })
        } else if let Some(host) = &volume.host_path {
            Some(Self::HostPath(&host.path))
        } else if let Some(nfs) = &volume.nfs {
            Some(Self::Share {
                server: &nfs.server,
                path: &nfs.path,
            })
        } else if let Some(iscsi) = &volume.iscsi {
            Some(Self::Iscsi {
                target: &iscsi.iqn,
                lun: iscsi.lun,
            })
        } else if let Some(csi) = &volume.csi {
            Some(Self::Driver(&csi.driver))
        } else if let Some(flex) = &volume.flex_volume {
            Some(Self::Driver(&flex.driver))
        } else {
            volume.fc.as_ref().map(|_| Self::FibreChannel)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};

    use super::*;
    use crate::pod::room::tests::node;

    fn pod(cores: &str, port: u16, volume: &Value) -> Arc<Pod> {
        let container = json!({
            "name": "c", "resources": {"requests": {"cpu": cores}},
            "ports": [{"containerPort": 80, "hostPort": port}],
        });
        let spec = json!({"containers": [container], "volumes": [volume]});
        serde_json::from_value(json!({"spec": spec})).unwrap()
    }

    #[tokio::test]
    async fn a_pod_waits_only_for_what_it_needs() {
        let claim = |name| json!({"name": "v", "persistentVolumeClaim": {"claimName": name}});
        let path = json!({"name": "v", "hostPath": {"path": "/data"}});
        let scratch = json!({"name": "v", "emptyDir": {}});

        for (old_volume, new, expected) in [
            (&scratch, pod("1", 81, &scratch), 0),
            (&scratch, pod("2", 81, &scratch), 1),
            (&scratch, pod("1", 80, &scratch), 1),
            (&claim("a"), pod("1", 81, &claim("a")), 1),
            (&claim("a"), pod("1", 81, &claim("b")), 0),
            (&path, pod("1", 81, &path), 1),
        ] {
            let ended = CancellationToken::new();
            let mut departures = Departures::default();
            departures.add(Some(Grant::new(pod("1", 80, old_volume))), ended.clone(), 1);

            let waits = || departures.before(&new, &[], &node()).len();
            assert_eq!(waits(), expected, "{}", json!(new));
            ended.cancel();
            assert_eq!(waits(), 0);
        }
    }
}
