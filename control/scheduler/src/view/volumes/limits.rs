//! How many volumes of a CSI driver a node can have, as its CSINode states.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Pod;
use kontiki_informers::resource::Key;
use kontiki_informers::volumes;

use super::Storage;
use crate::refusal::Refusal;
use crate::view::node::NodeView;

impl Storage {
    /// Refuses a pod that would bring a node above a limit, or whose driver it lacks. A claim
    /// counts once, however many pods share it.
    pub fn limit_refusal(&self, pod: &Pod, node: &NodeView) -> Option<Refusal> {
        // A pod without claims needs no look at the node's pods.
        volumes::claims_of(pod).next()?;
        let csi_node = self.csi_nodes.get(&Key::cluster(&node.name));
        let drivers = csi_node.map_or(&[][..], |it| &it.spec.drivers);

        let mut required =
            volumes::claims_of(pod).filter_map(|(_, key)| self.required_driver(&key));
        if let Some(name) = required.find(|name| drivers.iter().all(|it| it.name != *name)) {
            let reason = format!("{name} CSI driver is not installed on the node");
            return Some(Refusal {
                reasons: vec![reason.into()],
                is_final: false,
            });
        }
        if drivers.is_empty() {
            return None;
        }

        let present: BTreeSet<&Key> = node.pods().flat_map(|placed| &placed.claims).collect();
        let added: BTreeSet<Key> = volumes::claims_of(pod)
            .map(|(_, key)| key)
            .filter(|key| !present.contains(key))
            .collect();

        let mut limits = drivers.iter().filter_map(|driver| {
            Some((
                driver.name.as_str(),
                usize::try_from(driver.allocatable.as_ref()?.count?).ok()?,
            ))
        });
        let is_exceeded = limits.any(|(driver, limit)| {
            let is_counted = |claim: &&Key| self.driver_of(claim) == Some(driver);
            let added = added.iter().filter(is_counted).count();
            added > 0 && added + present.iter().copied().filter(is_counted).count() > limit
        });
        is_exceeded.then(|| Refusal::for_now("node(s) exceed max volume count"))
    }

    /// The claim's driver, if it keeps pods away from nodes without it.
    fn required_driver(&self, claim: &Key) -> Option<&str> {
        let name = self.driver_of(claim)?;
        let driver = self.csi_drivers.get(&Key::cluster(name))?;
        driver
            .spec
            .prevent_pod_scheduling_if_missing?
            .then_some(name)
    }

    /// The driver of a claim's volume, or the one that will provision it.
    fn driver_of(&self, claim: &Key) -> Option<&str> {
        let claim = self.claims.get(claim)?;
        match volumes::volume_name(claim).and_then(|name| self.volumes.get(&Key::cluster(name))) {
            Some(volume) => Some(&volume.spec.as_ref()?.csi.as_ref()?.driver),
            None => Some(&volumes::class_of(claim, &self.classes)?.provisioner),
        }
    }
}
