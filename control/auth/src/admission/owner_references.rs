//! OwnerReferencesPermissionEnforcement: the garbage collector does nothing for a user that the user
//! may not do.
//!
//! A new owner can get an object deleted, so changing its owners takes the right to delete it.
//! `blockOwnerDeletion` holds up the owner's deletion, so it takes the right to update the owner's
//! `finalizers`. The messages are upstream's, with its `<nil>`.

use std::collections::HashSet;

use kontiki_kinds::admission::{Attributes, Operation, Plugin, View};
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::{self, meta_v1::OwnerReference};
use serde_json::Value;

use crate::authorization::node::NoPods;
use crate::authorization::rbac::roles_in;
use crate::authorization::{self, Decision, ResourceRequest, RoleEscalation, authorize};

#[derive(Debug)]
pub(crate) struct OwnerReferencesPermissionEnforcement;

impl Plugin for OwnerReferencesPermissionEnforcement {
    fn name(&self) -> &'static str {
        "OwnerReferencesPermissionEnforcement"
    }

    fn reads(&self) -> &'static [(&'static str, &'static str)] {
        RoleEscalation.reads()
    }

    fn validate(
        &self,
        write: &Attributes<'_>,
        object: &Value,
        view: &dyn View,
    ) -> Result<(), ApiError> {
        let new = owners(object);
        let old = write.old.map(owners).unwrap_or_default();
        if new.iter().map(fields).eq(old.iter().map(fields)) {
            return Ok(());
        }

        // The creator of an object gains nothing by having it deleted.
        if write.operation != Operation::Create {
            let deletion = ResourceRequest {
                verb: "delete",
                group: &write.kind.group,
                resource: &write.kind.resource,
                subresource: write.subresource,
                namespace: write.namespace.unwrap_or_default(),
                name: write.name,
                ..ResourceRequest::default()
            };
            let refusal = "cannot set an ownerRef on a resource you can't delete";
            require(write, deletion, refusal, view)?;
        }

        let blocks = |owner: &OwnerReference<'_>| owner.block_owner_deletion() == Some(true);
        let blocked: HashSet<&str> = old.into_iter().filter(blocks).map(|it| it.uid()).collect();
        new.into_iter()
            .filter(|owner| blocks(owner) && !blocked.contains(owner.uid()))
            .try_for_each(|owner| check_blocking(write, owner, view))
    }
}

fn owners(object: &Value) -> Vec<OwnerReference<'_>> {
    typed::metadata(object).owner_references().iter().collect()
}

/// What Go compares: to it, `null` is no different from an absent field.
fn fields<'a>(owner: &OwnerReference<'a>) -> ([&'a str; 4], [Option<bool>; 2]) {
    (
        [owner.api_version(), owner.kind(), owner.name(), owner.uid()],
        [owner.controller(), owner.block_owner_deletion()],
    )
}

fn check_blocking(
    write: &Attributes<'_>,
    owner: OwnerReference<'_>,
    view: &dyn View,
) -> Result<(), ApiError> {
    let refusal = "cannot set blockOwnerDeletion if an ownerReference refers to a resource you \
                   can't set finalizers on";
    let of_anything = ResourceRequest {
        verb: "update",
        group: "*",
        resource: "*",
        subresource: "finalizers",
        name: "*",
        ..ResourceRequest::default()
    };
    // Checked first: with this right, the owner's kind need not be served.
    if require(write, of_anything, refusal, view).is_ok() {
        return Ok(());
    }

    let api_version = owner.api_version();
    let kind = owner.kind();
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let Some(served) = view.served_kind(group, version, kind) else {
        return Err(write.forbidden(&format!(
            "cannot set blockOwnerDeletion in this case because cannot find RESTMapping for \
             APIVersion {api_version} Kind {kind}: no matches for kind {kind:?} in version \
             {api_version:?}"
        )));
    };

    let namespace = if served.namespaced {
        write.namespace
    } else {
        None
    };
    let of_owner = ResourceRequest {
        group,
        resource: &served.resource,
        namespace: namespace.unwrap_or_default(),
        name: owner.name(),
        ..of_anything
    };
    require(write, of_owner, refusal, view)
}

fn require(
    write: &Attributes<'_>,
    request: ResourceRequest<'_>,
    refusal: &str,
    view: &dyn View,
) -> Result<(), ApiError> {
    let request = authorization::Attributes::Resource(request);
    match authorize(write.user, &request, &*roles_in(view), &NoPods) {
        Decision::Allowed => Ok(()),
        Decision::Denied(why) | Decision::Unrelated(why) => {
            Err(write.forbidden(&format!("{refusal}: {why}, <nil>")))
        }
    }
}
