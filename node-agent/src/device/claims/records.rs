//! Which claims may be prepared on this node, for which pods, and what each container gets of them.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::api::resource::v1::ResourceClaim;
use kontiki_rules::devices::{ClaimName, claim_name, entries, is_owned_by, is_reserved_for};
use kube::ResourceExt as _;
use serde::{Deserialize, Serialize};

use super::PrepareError;
use super::messages::{Claim, Device};

/// The JSON of this struct is the file on disk.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Records {
    /// The records, by [`Record::key`].
    claims: BTreeMap<String, Record>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Record {
    pub claim: Claim,
    /// Driver, pool and name of each device that the scheduler has chosen.
    allocation: BTreeSet<(String, String, String)>,
    /// The uids of the pods that use the claim.
    pub pods: BTreeSet<String>,
    /// What each driver has prepared.
    pub devices: BTreeMap<String, Vec<Device>>,
    /// The state is not stored, because a reboot undoes what drivers have done. Their calls are
    /// idempotent.
    #[serde(skip)]
    pub state: State,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum State {
    #[default]
    Uncertain,
    Prepared,
    Unpreparing,
}

/// The devices that a container gets of one claim, or of one of its requests.
#[derive(Debug)]
pub(crate) struct Granted {
    pub claim_name: String,
    /// The name in `allocatedResourcesStatus`, where a kubelet lists no extended resources.
    pub(super) status_name: Option<String>,
    /// Each with its driver.
    pub devices: Vec<(String, Device)>,
}

impl Record {
    /// Fails unless the pod may use the claim.
    pub(super) fn of(claim: &ResourceClaim, pod: &Pod) -> Result<Self, PrepareError> {
        let name = claim.name_any();
        let is_generated =
            entries(pod).any(|entry| claim_name(pod, entry) == ClaimName::Generated(&name));
        if is_generated && !is_owned_by(claim, pod) {
            return Err(PrepareError::NotOwned(name));
        }

        let allocation = claim
            .status
            .as_ref()
            .and_then(|status| status.allocation.as_ref());
        let Some(allocation) = allocation.filter(|_| is_reserved_for(claim, pod)) else {
            return Err(PrepareError::NotReserved(name));
        };
        let results = allocation
            .devices
            .iter()
            .flat_map(|all| all.results.iter().flatten());

        Ok(Self {
            claim: Claim {
                namespace: claim.namespace().unwrap_or_default(),
                uid: claim.uid().unwrap_or_default(),
                name,
            },
            allocation: results
                .map(|one| (one.driver.clone(), one.pool.clone(), one.device.clone()))
                .collect(),
            pods: BTreeSet::new(),
            devices: BTreeMap::new(),
            state: State::Uncertain,
        })
    }

    pub(super) fn key(&self) -> String {
        format!("{}/{}", self.claim.namespace, self.claim.name)
    }

    pub(super) fn drivers(&self) -> BTreeSet<&str> {
        let drivers = self.allocation.iter().map(|(driver, ..)| driver.as_str());
        drivers.collect()
    }

    /// The empty `request` stands for all.
    fn grant(&self, request: &str, status_name: Option<String>) -> Granted {
        let is_requested = |device: &&Device| {
            request.is_empty()
                || device.requests.is_empty()
                || device.requests.iter().any(|name| name == request)
        };
        let devices = self.devices.iter().flat_map(|(driver, devices)| {
            let requested = devices.iter().filter(is_requested);
            requested.map(|device| (driver.clone(), device.clone()))
        });

        Granted {
            claim_name: self.claim.name.clone(),
            status_name,
            devices: devices.collect(),
        }
    }
}

impl Records {
    /// The claim's record with one more pod.
    pub(super) fn joined(&self, wanted: Record, pod_uid: &str) -> Result<Record, PrepareError> {
        let mut record = self.claims.get(&wanted.key()).unwrap_or(&wanted).clone();

        // After a forced deletion, the cluster goes on while the old pod is still ending here. A
        // driver would return that pod's devices, which may belong to another claim by now.
        if record.claim != wanted.claim {
            return Err(PrepareError::Replaced(record.claim.name, record.claim.uid));
        }
        if record.state == State::Unpreparing || record.allocation != wanted.allocation {
            return Err(PrepareError::Unpreparing(record.claim.name));
        }

        record.pods.insert(pod_uid.to_owned());
        Ok(record)
    }

    /// The claim's record without the pod, if that was in it. After the last one, no pod can join.
    pub(super) fn begin_leaving(&mut self, key: &str, pod_uid: &str) -> Option<Record> {
        let current = self.claims.get_mut(key)?;
        let mut record = current.clone();
        record.pods.take(pod_uid)?;

        if record.pods.is_empty() {
            current.state = State::Unpreparing;
        }
        Some(record)
    }

    /// Stores the record, or removes it if it has no pods. Returns whether that is a change.
    pub(super) fn set(&mut self, record: Record) -> bool {
        if record.pods.is_empty() {
            return self.claims.remove(&record.key()).is_some();
        }
        self.claims.insert(record.key(), record.clone()) != Some(record)
    }

    pub(super) fn of_pod(&self, pod_uid: &str) -> impl Iterator<Item = &Record> {
        self.claims
            .values()
            .filter(move |record| record.pods.contains(pod_uid))
    }

    pub(super) fn pods(&self) -> BTreeSet<String> {
        let pods = self.claims.values().flat_map(|record| &record.pods);
        pods.cloned().collect()
    }

    /// A pod that an older release has started is in no record, and gets nothing.
    pub(super) fn granted(&self, pod: &Pod, container: &Container) -> Vec<Granted> {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let find = |name: &str| self.of_pod(uid).find(|record| record.claim.name == name);

        let uses = container
            .resources
            .iter()
            .flat_map(|all| all.claims.iter().flatten());
        let listed = uses.filter_map(|used| {
            let entry = entries(pod).find(|entry| entry.name == used.name)?;
            let (ClaimName::Shared(name) | ClaimName::Generated(name)) = claim_name(pod, entry)
            else {
                return None;
            };
            let request = used.request.as_deref().unwrap_or_default();
            let separator = if request.is_empty() { "" } else { "/" };
            let status_name = format!("claim:{}{separator}{request}", used.name);
            Some(find(name)?.grant(request, Some(status_name)))
        });
        let mut granted: Vec<_> = listed.collect();

        if let Some(status) = &pod.status
            && let Some(extended) = &status.extended_resource_claim_status
            && let Some(record) = find(&extended.resource_claim_name)
        {
            let own = extended
                .request_mappings
                .iter()
                .filter(|mapping| mapping.container_name == container.name);
            granted.extend(own.map(|mapping| record.grant(&mapping.request_name, None)));
        }
        granted
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn pod(uid: &str) -> Pod {
        let mapping = json!({"containerName": "extended", "requestName": "b"});
        let extended = json!({"resourceClaimName": "c", "requestMappings": [mapping]});
        let pod = json!({
            "metadata": {"uid": uid},
            "spec": {"resourceClaims": [{"name": "gpu", "resourceClaimName": "c"}]},
            "status": {"extendedResourceClaimStatus": extended},
        });
        from_value(pod).unwrap()
    }

    /// Reserved for the pod `p`.
    fn claim(uid: &str, device: &str) -> ResourceClaim {
        let allocation = json!({"devices": {"results": [{"driver": "d", "device": device}]}});
        let claim = json!({
            "metadata": {"namespace": "ns", "name": "c", "uid": uid},
            "status": {"allocation": allocation, "reservedFor": [{"uid": "p"}]},
        });
        from_value(claim).unwrap()
    }

    fn record(uid: &str, device: &str) -> Record {
        Record::of(&claim(uid, device), &pod("p")).unwrap()
    }

    #[test]
    fn a_claim_must_be_reserved_for_the_pod_and_a_generated_one_owned_by_it() {
        let refusal = |pod: &Pod| Record::of(&claim("1", "x"), pod).unwrap_err();
        assert!(matches!(refusal(&pod("q")), PrepareError::NotReserved(_)));

        let generating = json!({
            "metadata": {"uid": "p"},
            "spec": {"resourceClaims": [{"name": "gpu"}]},
            "status": {"resourceClaimStatuses": [{"name": "gpu", "resourceClaimName": "c"}]},
        });
        let refusal = refusal(&from_value(generating).unwrap());
        assert!(matches!(refusal, PrepareError::NotOwned(_)));
    }

    #[test]
    fn a_new_pod_waits_until_an_outdated_claim_is_unprepared() {
        use PrepareError::{Replaced, Unpreparing};

        let mut records = Records::default();
        records.set(records.joined(record("1", "x"), "old").unwrap());
        let join = |records: &Records, uid, device| records.joined(record(uid, device), "p");
        assert_eq!(join(&records, "1", "x").unwrap().pods.len(), 2);
        assert!(matches!(join(&records, "2", "x"), Err(Replaced(..))));
        assert!(matches!(join(&records, "1", "y"), Err(Unpreparing(_))));

        let left = records.begin_leaving("ns/c", "old").unwrap();
        assert!(matches!(join(&records, "1", "x"), Err(Unpreparing(_))));
        records.set(left);
        assert_eq!(join(&records, "2", "y").unwrap().pods.len(), 1);
    }

    #[test]
    fn a_container_gets_the_devices_of_its_requests() {
        let device = |name: &str, request: Option<&str>| Device {
            name: name.to_owned(),
            requests: request.into_iter().map(str::to_owned).collect(),
            ..Device::default()
        };
        let mut records = Records::default();
        let mut record = records.joined(record("1", "x"), "p").unwrap();
        let devices = [("A", Some("a")), ("B", Some("b")), ("*", None)];
        let devices = devices.map(|(name, request)| device(name, request));
        record.devices.insert("d".to_owned(), devices.into());
        records.set(record);

        let names = |uid: &str, name: &str, claims: Value| -> String {
            let container = json!({"name": name, "resources": {"claims": claims}});
            let granted = records.granted(&pod(uid), &from_value(container).unwrap());
            let devices = granted.into_iter().flat_map(|granted| granted.devices);
            devices.map(|(_, device)| device.name).collect()
        };
        assert_eq!(names("p", "c", json!([])), "");
        assert_eq!(names("p", "c", json!([{"name": "gpu"}])), "AB*");
        assert_eq!(
            names("p", "c", json!([{"name": "gpu", "request": "a"}])),
            "A*"
        );
        assert_eq!(names("p", "extended", json!([])), "B*");
        assert_eq!(names("other", "c", json!([{"name": "gpu"}])), "");
    }
}
