//! The requests of claims, in one form for `exactly` and `firstAvailable`, and their selectors.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::sync::{LazyLock, PoisonError};

use k8s_openapi::api::resource::v1::{
    DeviceClaim, DeviceClass, DeviceConstraint, DeviceRequest, DeviceSelector, DeviceToleration,
    ResourceClaim,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kontiki_informers::object::Object;
use kontiki_informers::resource::Key;
use kontiki_rules::keywords::{AllocationMode, Keyword};
use kontiki_schema::cel::{self, Budget};
use kontiki_schema::device_selector::{DeviceSelector as Program, SelectorError};

use super::inventory::Inventory;
use super::offers::{self, Offer};
use crate::limits;

/// The hash is keyed, so that nobody can write selectors that share their verdicts with others.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

#[derive(Debug)]
pub(super) struct Request<'a> {
    pub claim: Key,
    pub name: String,
    pub constraints: &'a [DeviceConstraint],
    /// The most preferred alternative comes first.
    pub alternatives: Vec<Alternative<'a>>,
}

#[derive(Debug)]
pub(super) struct Alternative<'a> {
    /// The name is `request`, or `request/subrequest`.
    pub name: String,
    pub class: &'a DeviceClass,
    /// The number of devices, where `None` asks for all that match.
    pub count: Option<usize>,
    pub is_admin: bool,
    pub tolerations: Option<&'a [DeviceToleration]>,
    pub capacity: Option<&'a BTreeMap<String, Quantity>>,
    /// The CEL of the class's selectors, followed by that of the request's.
    expressions: Vec<&'a str>,
    hash: u64,
    programs: OnceCell<Result<Vec<Program>, SelectorError>>,
}

pub(super) fn spec(claim: &ResourceClaim) -> Option<&DeviceClaim> {
    claim.spec.as_ref()?.devices.as_ref()
}

/// A request names a DeviceClass that does not exist.
#[derive(Debug)]
pub(super) struct MissingClass {
    request: String,
    class: String,
}

impl fmt::Display for MissingClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { request, class } = self;
        write!(f, "request {request}: device class {class} does not exist")
    }
}

pub(super) fn of_claim<'a>(
    claim: &'a ResourceClaim,
    inventory: &'a Inventory,
) -> Result<Vec<Request<'a>>, MissingClass> {
    let Some(spec) = spec(claim) else {
        return Ok(Vec::new());
    };
    spec.requests
        .iter()
        .flatten()
        .map(|request| {
            Ok(Request {
                claim: claim.key(),
                name: request.name.clone(),
                constraints: spec.constraints.as_deref().unwrap_or_default(),
                alternatives: alternatives(request, inventory)?,
            })
        })
        .collect()
}

fn alternatives<'a>(
    request: &'a DeviceRequest,
    inventory: &'a Inventory,
) -> Result<Vec<Alternative<'a>>, MissingClass> {
    // The API has two types with these fields.
    macro_rules! alternative {
        ($name:expr, $one:expr) => {{
            let name = $name;
            let class_name = &$one.device_class_name;
            let Some(class) = inventory.classes.get(&Key::new("", class_name)) else {
                return Err(MissingClass {
                    request: name,
                    class: class_name.clone(),
                });
            };

            let count = $one.count.unwrap_or(1).max(1) as usize;
            let is_all = AllocationMode::All.is(&$one.allocation_mode);
            let selectors = $one.selectors.as_deref().unwrap_or_default();

            Alternative {
                tolerations: $one.tolerations.as_deref(),
                capacity: $one.capacity.as_ref().and_then(|all| all.requests.as_ref()),
                ..Alternative::new(name, class, selectors, (!is_all).then_some(count))
            }
        }};
    }

    if let Some(exactly) = &request.exactly {
        return Ok(vec![Alternative {
            is_admin: exactly.admin_access == Some(true),
            ..alternative!(request.name.clone(), exactly)
        }]);
    }
    request
        .first_available
        .iter()
        .flatten()
        .map(|one| Ok(alternative!(format!("{}/{}", request.name, one.name), one)))
        .collect()
}

impl fmt::Display for Request<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "claim {}, request {}", self.claim, self.name)
    }
}

impl<'a> Alternative<'a> {
    pub(super) fn new(
        name: String,
        class: &'a DeviceClass,
        selectors: &'a [DeviceSelector],
        count: Option<usize>,
    ) -> Self {
        let of_class = class
            .spec
            .iter()
            .flat_map(|spec| spec.selectors.iter().flatten());
        let expressions: Vec<&str> = of_class
            .chain(selectors)
            .map(|selector| selector.cel.as_ref().map_or("", |cel| &cel.expression))
            .collect();

        Self {
            name,
            class,
            count,
            is_admin: false,
            tolerations: None,
            capacity: None,
            hash: HASHER.hash_one(&expressions),
            expressions,
            programs: OnceCell::new(),
        }
    }

    /// Whether a constraint or configuration for these requests applies. No names mean all.
    pub(super) fn is_among(&self, names: Option<&[String]>) -> bool {
        let names = names.unwrap_or_default();
        let parent = self.name.split('/').next();
        names.is_empty()
            || names
                .iter()
                .any(|name| *name == self.name || Some(name.as_str()) == parent)
    }

    /// Whether all selectors match the device. The cost of the check comes off `steps`.
    pub(super) fn selects(&self, offer: &Offer<'_>, steps: &mut u64) -> Result<bool, cel::Error> {
        if self.expressions.is_empty() {
            return Ok(true);
        }

        let mut verdicts = offer
            .slice
            .verdicts
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if verdicts.len() > limits::SELECTOR_VERDICTS_MAX {
            verdicts.clear();
        }
        let unknown = || vec![None; offers::devices(offer.slice).len()];
        let cached = &mut verdicts.entry(self.hash).or_insert_with(unknown)[offer.position];
        if let Some(verdict) = *cached {
            return Ok(verdict);
        }

        let verdict = self.evaluate(offer, steps)?;
        *cached = Some(verdict);
        Ok(verdict)
    }

    fn evaluate(&self, offer: &Offer<'_>, steps: &mut u64) -> Result<bool, cel::Error> {
        // Compiling costs a step for each byte.
        if self.programs.get().is_none() {
            let size: usize = self.expressions.iter().map(|text| text.len()).sum();
            *steps = steps
                .checked_sub(size as u64)
                .ok_or(cel::Error::OutOfBudget)?;
        }
        let compile = || {
            self.expressions
                .iter()
                .copied()
                .map(Program::compile)
                .collect()
        };
        let programs = self
            .programs
            .get_or_init(compile)
            .as_ref()
            .map_err(|error| cel::Error::Failed(format!("CEL compile error: {error}")))?;

        let device = offer.for_selectors();
        for program in programs {
            let mut budget = Budget::new(*steps);
            let verdict = program.matches(&device, &mut budget);
            *steps = budget.left();

            match verdict {
                Ok(true) => {}
                Err(cel::Error::Failed(why)) => {
                    let message = format!("selector on device {offer}: CEL runtime error: {why}");
                    return Err(cel::Error::Failed(message));
                }
                other => return other,
            }
        }
        Ok(true)
    }
}
