//! Who may ask for admin access to devices, and who may write which part of a claim's status.
//!
//! | Change | Needs, besides the right to the request itself |
//! |---|---|
//! | `adminAccess` | a label on the namespace |
//! | `allocation`, `reservedFor` | `resourceclaims/binding` in the whole cluster |
//! | `devices` | `resourceclaims/driver` for the driver's name |
//!
//! Upstream checks this in validation. So refusals are 422, and the plugin cannot be disabled.

use std::collections::BTreeSet;

use kontiki_kinds::admission::{Attributes, Operation, Plugin, View};
use kontiki_kinds::catalog::{User, json_fields};
use kontiki_schema::status::{ApiError, FieldError};
use kontiki_schema::typed::{self, resource_v1};
use serde_json::{Value, json};

use crate::authorization::node::NoPods;
use crate::authorization::rbac::roles_in;
use crate::authorization::{self, Decision, ResourceRequest, authorize, denial};

const GROUP: &str = "resource.k8s.io";
const ADMIN_LABEL: &str = "resource.kubernetes.io/admin-access";
const NODE_OF_TOKEN: &str = "authentication.kubernetes.io/node-name";

type Status<'a> = resource_v1::ResourceClaimStatus<'a>;

/// The check for one request.
#[derive(Debug)]
pub struct ClaimAccess {
    /// `update` or `patch`, which are the same operation to other plugins.
    pub verb: &'static str,
}

impl Plugin for ClaimAccess {
    fn name(&self) -> &'static str {
        "ClaimAccess"
    }

    fn reads(&self) -> &'static [(&'static str, &'static str)] {
        const RBAC: &str = "rbac.authorization.k8s.io";
        &[
            ("", "namespaces"),
            (RBAC, "clusterroles"),
            (RBAC, "roles"),
            (RBAC, "clusterrolebindings"),
            (RBAC, "rolebindings"),
        ]
    }

    fn validate(
        &self,
        write: &Attributes<'_>,
        object: &Value,
        view: &dyn View,
    ) -> Result<(), ApiError> {
        if write.kind.group != GROUP {
            return Ok(());
        }

        let claim = resource_v1::ResourceClaim::of(object);
        let mut errors = Vec::new();
        let admin_access = match (write.operation, write.kind.resource.as_str(), write.old) {
            (Operation::Create, "resourceclaims", _) => admin_request(claim.spec()),
            (Operation::Create, "resourceclaimtemplates", _) => {
                admin_request(resource_v1::ResourceClaimTemplate::of(object).spec().spec())
            }
            (Operation::Update, "resourceclaims", Some(old)) if write.subresource == "status" => {
                let new = claim.status();
                let old = resource_v1::ResourceClaim::of(old).status();
                errors.extend(self.check_binding(write, new, old, view));
                errors.extend(self.check_drivers(write, new, old, view));
                admin_result(new).filter(|_| admin_result(old).is_none())
            }
            _ => None,
        };

        if let Some(path) = admin_access.filter(|_| !allows_admin_access(write, view)) {
            let detail = format!(
                "admin access to devices requires the `{ADMIN_LABEL}: true` label on the containing namespace"
            );
            errors.push(FieldError::forbidden(path, &detail));
        }
        if errors.is_empty() {
            return Ok(());
        }
        Err(ApiError::invalid(
            GROUP,
            &write.kind.kind,
            write.name,
            &errors,
        ))
    }
}

impl ClaimAccess {
    fn check_binding(
        &self,
        write: &Attributes<'_>,
        new: Status<'_>,
        old: Status<'_>,
        view: &dyn View,
    ) -> Option<FieldError> {
        if new.allocation().is_present() == old.allocation().is_present()
            && json_fields::same(new.allocation().json(), old.allocation().json())
            && json_fields::same(new.reserved_for().json(), old.reserved_for().json())
        {
            return None;
        }

        let why = refusal(write.user, request(self.verb, "binding"), view)?;
        let detail = format!(
            "changing status.allocation or status.reservedFor requires \
             resource=\"resourceclaims/binding\", verb={:?} permission: {why}",
            self.verb
        );
        Some(FieldError::forbidden("status.allocation", &detail))
    }

    fn check_drivers(
        &self,
        write: &Attributes<'_>,
        new: Status<'_>,
        old: Status<'_>,
        view: &dyn View,
    ) -> Option<FieldError> {
        // A deallocation removes the entries of all drivers.
        let allocation = new.allocation().present()?;
        let mut verbs = vec![format!("arbitrary-node:{}", self.verb)];
        if is_on_node_of(write.user, allocation) {
            verbs.insert(0, format!("associated-node:{}", self.verb));
        }

        let refusal_for = |driver| {
            let refusals = verbs.iter().map(|verb| {
                let request = ResourceRequest {
                    namespace: write.namespace.unwrap_or_default(),
                    name: driver,
                    ..request(verb, "driver")
                };
                refusal(write.user, request, view)
            });
            // One allowed verb is enough.
            refusals.collect::<Option<Vec<_>>>()?.into_iter().next()
        };

        let why = changed_drivers(new, old)
            .into_iter()
            .find_map(refusal_for)?;
        let detail = format!(
            "changing status.devices requires resource=\"resourceclaims/driver\", verb=\"[{}]\" \
             permission: {why}",
            verbs.join(" ")
        );
        Some(FieldError::forbidden("status.devices", &detail))
    }
}

fn request<'a>(verb: &'a str, subresource: &'a str) -> ResourceRequest<'a> {
    ResourceRequest {
        verb,
        group: GROUP,
        resource: "resourceclaims",
        subresource,
        ..ResourceRequest::default()
    }
}

fn refusal(user: &User, request: ResourceRequest<'_>, view: &dyn View) -> Option<String> {
    let request = authorization::Attributes::Resource(request);
    match authorize(user, &request, &*roles_in(view), &NoPods) {
        Decision::Allowed => None,
        Decision::Denied(why) | Decision::Unrelated(why) => {
            Some(denial(user, &request, &why).message)
        }
    }
}

fn changed_drivers<'a>(new: Status<'a>, old: Status<'a>) -> BTreeSet<&'a str> {
    let mut drivers = BTreeSet::new();
    for (these, those) in [(new, old), (old, new)] {
        for device in these.devices() {
            if !those
                .devices()
                .iter()
                .any(|other| is_same_report(device, other))
            {
                drivers.insert(device.driver());
            }
        }
    }
    drivers
}

/// Clients differ in how they write empty fields. In `data`, every difference counts.
fn is_same_report(
    a: resource_v1::AllocatedDeviceStatus<'_>,
    b: resource_v1::AllocatedDeviceStatus<'_>,
) -> bool {
    json_fields::same(a.json(), b.json()) && a.data() == b.data()
}

/// Whether the user is a service account on the only node that the allocation is for.
fn is_on_node_of(user: &User, allocation: resource_v1::AllocationResult<'_>) -> bool {
    let Some([node]) = user.extra.get(NODE_OF_TOKEN).map(Vec::as_slice) else {
        return false;
    };

    let by_name =
        json!([{"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]}]);
    let terms = allocation.node_selector().node_selector_terms();
    user.name.starts_with("system:serviceaccount:")
        && !node.is_empty()
        && json_fields::same(terms.json(), &by_name)
}

/// The path of the first request for admin access.
fn admin_request(spec: resource_v1::ResourceClaimSpec<'_>) -> Option<String> {
    let mut requests = spec.devices().requests().iter();
    let index = requests.position(|request| request.exactly().admin_access() == Some(true))?;
    Some(format!("spec.devices.requests[{index}].adminAccess"))
}

/// The path of the first device that is allocated with admin access.
fn admin_result(status: Status<'_>) -> Option<String> {
    let mut results = status.allocation().devices().results().iter();
    let index = results.position(|result| result.admin_access() == Some(true))?;
    Some(format!(
        "status.allocation.devices.results[{index}].adminAccess"
    ))
}

fn allows_admin_access(write: &Attributes<'_>, view: &dyn View) -> bool {
    let namespace = view.get_shared("", "namespaces", None, write.namespace.unwrap_or_default());
    namespace.is_some_and(|it| typed::metadata(&it).labels().get(ADMIN_LABEL) == Some("true"))
}

#[cfg(test)]
mod tests;
