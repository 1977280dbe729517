//! The devices of this node, which pods hold them, and which ones a pod gets next.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use k8s_openapi::api::core::v1::{Container, Pod, ResourceHealth, ResourceStatus};
use serde::{Deserialize, Serialize};

use super::messages::{Access, Candidates, Options};
use crate::spec::{ContainerKind, containers_of, quantity};

/// The resources by their name, such as `example.com/gpu`. The JSON of this struct is the record on
/// disk.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Inventory {
    pub resources: BTreeMap<String, Resource>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Resource {
    /// `None` until the plugin has listed its devices to this agent.
    #[serde(skip)]
    pub plugin: Option<Plugin>,
    /// The assignments, by pod uid, then by container name.
    pub holders: BTreeMap<String, BTreeMap<String, Assignment>>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Plugin {
    pub socket: PathBuf,
    pub options: Options,
    /// Whether each device is healthy, by id.
    pub devices: BTreeMap<String, bool>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Assignment {
    pub ids: Vec<String>,
    pub access: Access,
}

/// The devices of one resource, for the Node's status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Count {
    pub all: usize,
    pub healthy: usize,
}

impl Inventory {
    pub(super) fn counts(&self) -> BTreeMap<String, Count> {
        let count = |resource: &Resource| Count {
            all: resource
                .plugin
                .as_ref()
                .map_or(0, |plugin| plugin.devices.len()),
            healthy: resource.healthy().count(),
        };
        self.resources
            .iter()
            .map(|(name, resource)| (name.clone(), count(resource)))
            .collect()
    }

    /// Returns the health of the devices that a container holds.
    pub(super) fn health(&self, pod_uid: &str, container: &str) -> Vec<ResourceStatus> {
        let statuses = self.resources.iter().filter_map(|(name, resource)| {
            let ids = &resource.holders.get(pod_uid)?.get(container)?.ids;
            Some(ResourceStatus {
                name: name.clone(),
                resources: Some(ids.iter().map(|id| resource.health(id)).collect()),
            })
        });
        statuses.collect()
    }

    /// The resources of plugins that the pod asks for. Like a kubelet, the agent ignores other
    /// extended resources.
    pub(super) fn wanted_by(&self, pod: &Pod) -> Vec<String> {
        self.resources
            .keys()
            .filter(|name| needed(pod, name) > 0)
            .cloned()
            .collect()
    }

    /// Why a new pod cannot have its devices beside the `others`, in a kubelet's words. Devices of
    /// any further pod will be free soon, because that pod is ending.
    pub(super) fn shortage(&self, pod: &Pod, others: &[Pod]) -> Option<String> {
        // A plugin that has yet to register with a restarted agent is no reason to fail a pod.
        let mut listed = self
            .resources
            .iter()
            .filter(|(_, resource)| resource.plugin.is_some());

        listed.find_map(|(name, resource)| {
            let requested = Some(needed(pod, name)).filter(|count| *count > 0)?;
            let healthy: BTreeSet<_> = resource.healthy().collect();
            if healthy.is_empty() {
                return Some(format!("no healthy devices present; cannot allocate unhealthy devices {name}"));
            }

            // A pod that is admitted but has not started yet counts with what it will take.
            let used = |other: &Pod| match other.metadata.uid.as_ref().and_then(|uid| resource.holders.get(uid)) {
                Some(held) => ids_of(held).collect::<BTreeSet<_>>().intersection(&healthy).count(),
                None => needed(other, name),
            };
            let available = others.iter().map(used).fold(healthy.len(), usize::saturating_sub);
            (available < requested).then(|| {
                format!(
                    "requested number of devices unavailable for {name}. Requested: {requested}, Available: {available}"
                )
            })
        })
    }
}

impl Resource {
    pub(super) fn healthy(&self) -> impl Iterator<Item = &String> {
        let devices = self.plugin.iter().flat_map(|plugin| &plugin.devices);
        devices
            .filter(|(_, is_healthy)| **is_healthy)
            .map(|(id, _)| id)
    }

    fn health(&self, id: &str) -> ResourceHealth {
        let health = match self
            .plugin
            .as_ref()
            .and_then(|plugin| plugin.devices.get(id))
        {
            Some(true) => "Healthy",
            Some(false) => "Unhealthy",
            None => "Unknown",
        };
        ResourceHealth {
            resource_id: id.to_owned(),
            health: Some(health.to_owned()),
            message: None,
        }
    }

    pub(super) fn free(&self) -> BTreeSet<String> {
        let held: BTreeSet<_> = self.holders.values().flat_map(ids_of).collect();
        self.healthy()
            .filter(|id| !held.contains(id))
            .cloned()
            .collect()
    }

    /// Why the pod has to wait before it can start a container.
    pub(super) fn obstacle(&self, name: &str, pod: &Pod) -> Option<String> {
        let Some(plugin) = &self.plugin else {
            return Some(format!(
                "the device plugin of {name} has not registered yet"
            ));
        };
        if let Some(held) = pod
            .metadata
            .uid
            .as_ref()
            .and_then(|uid| self.holders.get(uid))
        {
            // Its device node may lead to the device of another pod by now.
            let gone = ids_of(held).find(|id| !plugin.devices.contains_key(*id));
            return gone.map(|id| {
                format!("the device plugin of {name} no longer lists the pod's device {id:?}")
            });
        }

        let free = self.free().len();
        let needed = needed(pod, name);
        (free < needed)
            .then(|| format!("waiting for {needed} of {name}: {free} are healthy and free"))
    }
}

fn ids_of(held: &BTreeMap<String, Assignment>) -> impl Iterator<Item = &String> {
    held.values().flat_map(|assignment| &assignment.ids)
}

/// The containers that ask for the resource, in the order of their start, and for how many devices.
pub(super) fn requests<'a>(pod: &'a Pod, resource: &str) -> Vec<(ContainerKind, &'a str, usize)> {
    // The API makes the requests of extended resources equal to their limits.
    let limit = |container: &Container| {
        let limit = container
            .resources
            .as_ref()?
            .limits
            .as_ref()?
            .get(resource)?;
        usize::try_from(quantity::units(&limit.0)?)
            .ok()
            .filter(|count| *count > 0)
    };
    let containers = pod.spec.iter().flat_map(containers_of);
    containers
        .filter(|(_, container)| !is_from_claim(pod, &container.name, resource))
        .filter_map(|(kind, container)| Some((kind, container.name.as_str(), limit(container)?)))
        .collect()
}

/// Whether a DRA driver provides the resource, which a plugin may have done before.
fn is_from_claim(pod: &Pod, container: &str, resource: &str) -> bool {
    pod.status
        .iter()
        .flat_map(|status| &status.extended_resource_claim_status)
        .flat_map(|claim| &claim.request_mappings)
        .any(|mapping| mapping.container_name == container && mapping.resource_name == resource)
}

/// The most devices that the pod uses at one time.
fn needed(pod: &Pod, resource: &str) -> usize {
    let mut lasting = 0_usize;
    let mut peak = 0;
    for (kind, _, count) in requests(pod, resource) {
        let now = lasting.saturating_add(count);
        peak = peak.max(now);
        if kind != ContainerKind::Init {
            lasting = now;
        }
    }
    peak
}

/// Chooses the devices of one pod, container by container.
pub(super) struct Chooser {
    free: BTreeSet<String>,
    /// The devices of init containers, which have ended when the next container starts.
    reusable: BTreeSet<String>,
}

impl Chooser {
    pub(super) fn new(free: BTreeSet<String>) -> Self {
        Self {
            free,
            reusable: BTreeSet::new(),
        }
    }

    /// What the plugin may choose from. `None` if the pod has enough devices already.
    pub(super) fn candidates(&self, count: usize) -> Option<Candidates> {
        (self.reusable.len() < count).then(|| Candidates {
            available: self.free.union(&self.reusable).cloned().collect(),
            must_include: self.reusable.iter().cloned().collect(),
            size: i32::try_from(count).unwrap_or(i32::MAX),
        })
    }

    /// Takes the pod's own devices first, then those of `preferred` that are free, then any.
    pub(super) fn take(
        &mut self,
        kind: ContainerKind,
        count: usize,
        preferred: &[String],
    ) -> Vec<String> {
        let mut seen = BTreeSet::new();
        let preferred = preferred.iter().filter(|id| self.free.contains(*id));
        let order = self.reusable.iter().chain(preferred).chain(&self.free);
        let taken: Vec<_> = order
            .filter(|id| seen.insert(*id))
            .take(count)
            .cloned()
            .collect();

        for id in &taken {
            self.free.remove(id);
            self.reusable.remove(id);
        }
        if kind == ContainerKind::Init {
            self.reusable.extend(taken.clone());
        }
        taken
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const GPU: &str = "example.com/gpu";

    fn container(count: u32) -> Value {
        json!({"name": "c", "resources": {"limits": {GPU: count.to_string(), "example.com/other": "9"}}})
    }

    fn pod(uid: &str, init: &[Value], count: u32) -> Pod {
        let spec = json!({"initContainers": init, "containers": [container(count)]});
        serde_json::from_value(json!({"metadata": {"uid": uid}, "spec": spec})).unwrap()
    }

    /// Each letter is a device, and a capital one is unhealthy. The pod `old` holds `held`.
    fn inventory(devices: &str, held: &str) -> Inventory {
        let devices = devices
            .chars()
            .map(|id| (id.to_string(), id.is_lowercase()))
            .collect();
        let assignment = Assignment {
            ids: held.chars().map(String::from).collect(),
            ..Assignment::default()
        };
        let holders = [("old".to_owned(), [("c".to_owned(), assignment)].into())].into();
        let resource = Resource {
            plugin: Some(Plugin {
                devices,
                ..Plugin::default()
            }),
            holders,
        };
        Inventory {
            resources: [(GPU.to_owned(), resource)].into(),
        }
    }

    #[test]
    fn devices_of_init_containers_are_reused_and_those_of_sidecars_are_not() {
        let mut sidecar = container(1);
        sidecar["restartPolicy"] = "Always".into();
        let pod = pod("p", &[container(2), sidecar, container(1)], 2);
        assert_eq!(needed(&pod, GPU), 3);

        let mut chooser = Chooser::new(inventory("abcdEf", "f").resources[GPU].free());
        // A plugin may prefer devices that are taken, unhealthy or unknown.
        let preferred = ["f", "E", "x", "d", "d", "c"].map(String::from);
        let taken = requests(&pod, GPU).into_iter().map(|(kind, _, count)| {
            let kept = chooser
                .candidates(count)
                .map_or("-".to_owned(), |found| found.must_include.concat());
            format!("{kept}>{}", chooser.take(kind, count, &preferred).concat())
        });
        assert_eq!(Vec::from_iter(taken), [">dc", "->c", "->d", "d>da"]);
    }

    #[test]
    fn a_resource_from_a_claim_needs_no_plugin() {
        let mappings = json!([{"containerName": "c", "resourceName": GPU}]);
        let status = json!({"extendedResourceClaimStatus": {"requestMappings": mappings}});
        let mut pod = pod("p", &[], 1);
        pod.status = serde_json::from_value(status).unwrap();

        assert_eq!(inventory("A", "").shortage(&pod, &[]), None);
        assert!(inventory("a", "").wanted_by(&pod).is_empty());
    }

    #[test]
    fn a_pod_is_rejected_unless_its_devices_are_free_or_about_to_be() {
        let (new, old, starting) = (
            pod("new", &[], 2),
            pod("old", &[], 2),
            pod("starting", &[], 1),
        );
        let shortage = |devices, others: &[Pod]| inventory(devices, "aB").shortage(&new, others);
        assert_eq!(shortage("aBcd", std::slice::from_ref(&old)), None);
        assert_eq!(
            shortage("aBcd", &[old, starting]).unwrap(),
            "requested number of devices unavailable for example.com/gpu. Requested: 2, Available: 1"
        );
        assert!(
            shortage("B", &[])
                .unwrap()
                .starts_with("no healthy devices present")
        );
        assert_eq!(shortage("aBc", &[]), None, "the holder is ending");

        let obstacle = inventory("aBc", "aB").resources[GPU].obstacle(GPU, &new);
        assert_eq!(
            obstacle.unwrap(),
            "waiting for 2 of example.com/gpu: 1 are healthy and free"
        );
        assert!(
            inventory("a", "aB").resources[GPU]
                .obstacle(GPU, &pod("old", &[], 2))
                .unwrap()
                .contains("\"B\"")
        );
    }

    #[test]
    fn a_restarted_agent_knows_the_holders_and_waits_for_the_plugin() {
        let record = r#"{"resources": {"example.com/gpu": {"holders": {"old": {"c": {"ids": ["a"], "access": {
            "envs": {}, "mounts": [], "devices": []}}}}}}}"#;
        assert_eq!(
            json!(inventory("ab", "a")),
            serde_json::from_str::<Value>(record).unwrap()
        );

        let (read, new): (Inventory, _) =
            (serde_json::from_str(record).unwrap(), pod("new", &[], 1));
        assert_eq!(read.counts()[GPU], Count { all: 0, healthy: 0 });
        assert_eq!(
            (read.wanted_by(&new), read.shortage(&new, &[])),
            (vec![GPU.to_owned()], None)
        );
        assert!(
            read.resources[GPU]
                .obstacle(GPU, &new)
                .unwrap()
                .ends_with("has not registered yet")
        );
    }
}
