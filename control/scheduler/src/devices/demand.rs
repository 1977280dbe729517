//! What one pod needs of devices, as a filter and a score of nodes.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod, PodExtendedResourceClaimStatus};
use k8s_openapi::api::resource::v1::{AllocationResult, ResourceClaim};
use kontiki_informers::object::Object;
use kontiki_informers::resource::Key;
use kontiki_rules::devices::{self, ClaimName};

use super::extended::{self, Extended};
use super::inventory::Inventory;
use super::requests::{self, Alternative, Request};
use super::search::{Miss, Pick, search};
use super::{allocation, claims};
use crate::limits;
use crate::refusal::Refusal;
use crate::resources::Resources;

/// Upstream's score for the first alternative of a request. Each later one has a point less.
const FIRST_CHOICE_SCORE: i64 = 8;
const EXHAUSTED: &str =
    "node(s) had too many combinations of devices to try; narrow the claim's requests";

#[derive(Debug)]
pub(crate) struct Demand<'a> {
    pod: &'a Pod,
    inventory: &'a Inventory,
    claims: Vec<&'a Arc<ResourceClaim>>,
    /// The requests of the claims that have no devices yet.
    requests: Vec<Request<'a>>,
    extended: Vec<Extended<'a>>,
    /// The steps that the searches may still take.
    pub reserve: Cell<u64>,
    /// The result of the search on each node. Preemption asks about a node many times.
    searches: RefCell<HashMap<&'a str, Result<Vec<Pick<'a>>, Miss>>>,
    pub findings: RefCell<Findings>,
}

/// What the filter has met on any node.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// The first [`Miss::Error`].
    pub error: Option<String>,
    pub is_exhausted: bool,
    /// The claims whose devices alone keep the pod from a node.
    pub unavailable: BTreeSet<Key>,
}

/// Why a pod cannot run anywhere until its claims or their classes change.
#[derive(Debug)]
pub(crate) struct Obstacle {
    pub message: String,
    /// Whether a controller or the scheduler is about to remove the obstacle.
    pub is_transient: bool,
}

/// What has to be written before the pod is bound.
#[derive(Clone, Debug)]
pub(crate) struct Assignment {
    pub reservations: Vec<Reservation>,
    pub extended: Option<PodExtendedResourceClaimStatus>,
}

#[derive(Clone, Debug)]
pub(crate) struct Reservation {
    /// The claim has no uid if it is yet to be created.
    pub claim: Arc<ResourceClaim>,
    /// The allocation to write, unless the claim has its devices already.
    pub allocation: Option<AllocationResult>,
}

impl Obstacle {
    fn lasting(message: String) -> Self {
        Self {
            message,
            is_transient: false,
        }
    }

    fn transient(message: String) -> Self {
        Self {
            message,
            is_transient: true,
        }
    }
}

impl<'a> Demand<'a> {
    /// Returns `None` if the pod needs no devices, or if the inventory is unknown, as in a
    /// forecast.
    pub(crate) fn of(
        pod: &'a Pod,
        amounts: &Resources,
        inventory: &'a Inventory,
    ) -> Result<Option<Self>, Obstacle> {
        if !inventory.is_listed() {
            return Ok(None);
        }

        let mut claims = listed_claims(pod, inventory)?;
        let mut extended: Vec<Extended<'a>> = extended::provided(amounts, inventory)
            .map(|(resource, class)| Extended::of(pod, resource, class))
            .collect();
        if claims.is_empty() && extended.is_empty() && extended::status(pod).is_none() {
            return Ok(None);
        }

        // An earlier attempt may have created the claim for the extended resources.
        if let Some(claim) = inventory.claims().get(&extended::claim_key(pod)) {
            check(claim, pod, true, inventory)?;
            claims.push(claim);
            extended.clear();
        }

        let mut requests = Vec::new();
        for claim in claims
            .iter()
            .filter(|claim| claims::allocation(claim).is_none())
        {
            let of_claim = requests::of_claim(claim, inventory)
                .map_err(|missing| Obstacle::lasting(missing.to_string()))?;
            requests.extend(of_claim);
        }

        Ok(Some(Self {
            pod,
            inventory,
            claims,
            requests,
            extended,
            reserve: Cell::new(limits::QUICK_SEARCH_STEPS),
            searches: RefCell::default(),
            findings: RefCell::default(),
        }))
    }

    /// Says why the node cannot give the pod its devices. `has` is what the node offers without
    /// DRA. As upstream, no pod is preempted for its devices.
    pub(crate) fn refusal(&self, node: &'a Node, has: &Resources) -> Option<Refusal> {
        let mut findings = self.findings.borrow_mut();
        if let Some(claim) = self.unavailable_on(node) {
            findings.unavailable.insert(claim.key());
            return Some(Refusal::always("resourceclaim not available on the node"));
        }

        let mut searches = self.searches.borrow_mut();
        let outcome = searches.entry(node.name()).or_insert_with(|| {
            let mut reserve = self.reserve.get();
            let outcome = search(&self.requests_on(has), node, self.inventory, &mut reserve);
            self.reserve.set(reserve);
            outcome
        });

        let reason = match outcome.as_ref().err()? {
            Miss::Shortage(_) | Miss::Conflict => "cannot allocate all claims",
            Miss::InvalidPool(..) | Miss::Uncountable(_) => {
                "invalid resource pools were encountered"
            }
            Miss::Exhausted => {
                findings.is_exhausted = true;
                EXHAUSTED
            }
            Miss::Error(error) => {
                findings.error.get_or_insert_with(|| error.clone());
                "cannot allocate all claims"
            }
        };
        Some(Refusal::always(reason))
    }

    /// Gives the details of a [refusal](Self::refusal).
    pub(crate) fn explanation(&self, node: &Node, has: &Resources) -> Option<String> {
        if let Some(claim) = self.unavailable_on(node) {
            return Some(format!("cannot reach the devices of claim {}", claim.key()));
        }

        match self.searches.borrow().get(node.name())?.as_ref().err()? {
            Miss::Shortage(position) => {
                let request = self.requests_on(has)[*position];
                let wanted: Vec<String> = request.alternatives.iter().map(describe).collect();
                Some(format!(
                    "has too few free devices that match {request} ({})",
                    wanted.join(", or ")
                ))
            }
            Miss::Conflict => Some(
                "has devices for each request, but not together and within the constraints".into(),
            ),
            Miss::InvalidPool((driver, pool), mistake) => {
                Some(format!("has the invalid pool {driver}/{pool}: {mistake}"))
            }
            Miss::Uncountable(why) | Miss::Error(why) => Some(why.clone()),
            Miss::Exhausted => None,
        }
    }

    /// Prefers nodes that have earlier alternatives.
    pub(crate) fn score(&self, node: &str) -> i64 {
        let searches = self.searches.borrow();
        let Some(Ok(picks)) = searches.get(node) else {
            return 0;
        };

        picks
            .chunk_by(|a, b| a.choice.request == b.choice.request)
            .map(|picks| picks[0].choice)
            .filter(|choice| {
                self.requests
                    .get(choice.request)
                    .is_some_and(|request| request.alternatives.len() > 1)
            })
            .map(|choice| FIRST_CHOICE_SCORE - choice.alternative as i64)
            .sum()
    }

    /// Returns what to write so that the pod gets the devices that were found on the node.
    ///
    /// # Panics
    /// If the filter has not accepted the node.
    pub(crate) fn assignment(
        &self,
        node: &str,
        has: &Resources,
        share_id: fn() -> String,
    ) -> Assignment {
        let searches = self.searches.borrow();
        let picks = searches[node].as_ref().expect("the node has the devices");
        let requests = self.requests_on(has);

        let for_extended = &requests[self.requests.len()..];
        // The API never drops the name that an earlier attempt has put into the status. If this node
        // has a device plugin instead, that claim is empty.
        let is_named = extended::status(self.pod).is_some();
        let created =
            (is_named || !for_extended.is_empty()).then(|| extended::claim(self.pod, for_extended));
        let extended = created
            .as_ref()
            .map(|claim| PodExtendedResourceClaimStatus {
                resource_claim_name: claim.name().to_owned(),
                request_mappings: self
                    .extended_on(has)
                    .flat_map(|one| one.mappings.clone())
                    .collect(),
            });

        // The new claim comes first: if a quota refuses it, no other is allocated in vain.
        let all = created
            .map(Arc::new)
            .into_iter()
            .chain(self.claims.iter().copied().cloned());
        let reservation = |claim: Arc<ResourceClaim>| Reservation {
            allocation: claims::allocation(&claim)
                .is_none()
                .then(|| allocation::of(&claim, &requests, picks, node, share_id)),
            claim,
        };
        Assignment {
            reservations: all.map(reservation).collect(),
            extended,
        }
    }

    fn unavailable_on(&self, node: &Node) -> Option<&'a Arc<ResourceClaim>> {
        self.claims.iter().copied().find(|claim| {
            claims::allocation(claim).is_some() && !claims::is_available_on(claim, node)
        })
    }

    /// Returns the extended resources for which the node has no device plugin.
    fn extended_on(&self, has: &Resources) -> impl Iterator<Item = &Extended<'a>> {
        self.extended
            .iter()
            .filter(|one| has.get(&one.resource) == 0)
    }

    fn requests_on(&self, has: &Resources) -> Vec<&Request<'a>> {
        let mut extended: Vec<_> = self
            .extended_on(has)
            .flat_map(|one| &one.requests)
            .collect();
        extended.sort_by_key(|request| &request.name);
        self.requests.iter().chain(extended).collect()
    }
}

/// Returns the claims that `spec.resourceClaims` names, each once.
fn listed_claims<'a>(
    pod: &Pod,
    inventory: &'a Inventory,
) -> Result<Vec<&'a Arc<ResourceClaim>>, Obstacle> {
    let mut claims = Vec::new();
    let mut names = BTreeSet::new();

    for entry in devices::entries(pod) {
        let (name, is_generated) = match devices::claim_name(pod, entry) {
            ClaimName::Shared(name) => (name, false),
            ClaimName::Generated(name) => (name, true),
            ClaimName::Unneeded => continue,
            ClaimName::Pending => {
                let template = entry
                    .resource_claim_template_name
                    .as_deref()
                    .unwrap_or_default();
                return Err(Obstacle::transient(format!(
                    "no ResourceClaim has been created from the template {template:?} yet"
                )));
            }
        };

        let claim = inventory.claims().get(&Key::new(pod.namespace(), name));
        let claim = claim.ok_or_else(|| Obstacle {
            message: format!("resourceclaim {name:?} not found"),
            is_transient: is_generated,
        })?;
        check(claim, pod, is_generated, inventory)?;
        if names.insert(name) {
            claims.push(claim);
        }
    }
    Ok(claims)
}

/// Checks that the pod can use the claim now.
fn check(
    claim: &ResourceClaim,
    pod: &Pod,
    is_generated: bool,
    inventory: &Inventory,
) -> Result<(), Obstacle> {
    let about = |state: &str| format!("resourceclaim {:?} {state}", claim.name());
    let is_full = claims::consumers(claim).len() >= limits::CLAIM_CONSUMERS_MAX;

    if claim.is_terminating() {
        Err(Obstacle::lasting(about("is being deleted")))
    } else if is_generated && !devices::is_owned_by(claim, pod) {
        Err(Obstacle::lasting(about("was not created for the pod")))
    } else if inventory.is_assumed(&claim.key()) {
        Err(Obstacle::transient(about("is being allocated")))
    } else if is_full && !devices::is_reserved_for(claim, pod) {
        Err(Obstacle::lasting(about("is reserved for too many pods")))
    } else {
        Ok(())
    }
}

fn describe(wanted: &Alternative<'_>) -> String {
    let count = wanted.count.map_or("all".into(), |count| count.to_string());
    format!("{count} of class {}", wanted.class.name())
}
