//! The behaviour of a kind in the verbs.

use std::borrow::Cow;
use std::collections::HashSet;

use kontiki_schema::status::{ApiError, FieldError};
use kontiki_schema::typed;
use serde_json::Value;

use super::columns::{Column, DEFAULT_COLUMNS, age_cell, name_cell};
use super::custom::CustomResource;
use super::json_fields::{drop_status, keep_field, remove, set};
use super::{Claim, Claims, Context, Ranges, Taken, Target};

/// Behaviour of a kind in the verbs, modelled on upstream's registry strategies. Objects are JSON
/// in the storage version; all methods are pure.
pub trait Strategy: Sync + Send + std::fmt::Debug {
    /// The schema of a custom resource; `None` for built-in kinds, whose types are in the schema
    /// table.
    fn custom(&self) -> Option<&CustomResource> {
        None
    }

    /// Whether an object that is created without a name gets its uid as one.
    fn is_named_by_uid(&self) -> bool {
        false
    }

    /// Sets default values; runs after decoding, on create and update.
    fn default(&self, _object: &mut Value) {}

    /// Sets what the server chooses if neither client nor admission has. Unlike defaults, these
    /// fields get no manager.
    fn choose_unset(&self, _object: &mut Value) {}

    /// Clears fields that clients must not set on create, such as `status`. `verbs` takes care of
    /// the metadata.
    fn prepare_for_create(&self, object: &mut Value, _ctx: &Context) {
        drop_status(object);
    }

    /// Restores fields that an update must not change, such as `status`.
    fn prepare_for_update(&self, new: &mut Value, old: &Value, _ctx: &Context) {
        keep_field(new, old, "status");
    }

    /// Whether a write to `status` may also change labels and other metadata, as in the older kinds.
    fn status_writes_metadata(&self) -> bool {
        true
    }

    /// Restores everything that a status update must not change: all but `status` and some of the
    /// metadata.
    fn prepare_for_status_update(&self, new: &mut Value, old: &Value, _ctx: &Context) {
        if !self.status_writes_metadata() {
            return keep_all_but_status(new, old);
        }

        let status = new.get("status").cloned();
        let metadata = new.get("metadata").cloned();
        *new = old.clone();
        match status {
            Some(status) => set(new, "", "status", status),
            None => drop_status(new),
        }
        if let Some(metadata) = metadata {
            typed::edit_metadata(new).set_json(metadata);
        }
    }

    /// Restores everything that an update through `subresource` must not change. Only
    /// CertificateSigningRequests and Pods have such subresources, besides `status`.
    fn prepare_for_subresource_update(
        &self,
        _new: &mut Value,
        _old: &Value,
        _subresource: &str,
        _ctx: &Context,
    ) {
    }

    /// Validates an object; `verbs` validates the common metadata.
    fn validate(&self, _object: &Value) -> Vec<FieldError> {
        Vec::new()
    }

    /// Validates a new object, after `validate`, by rules that objects stored earlier may break.
    fn validate_create(&self, _object: &Value) -> Vec<FieldError> {
        Vec::new()
    }

    /// Validates a change, such as immutable fields. `validate` has already run on `new`.
    fn validate_update(&self, _new: &Value, _old: &Value) -> Vec<FieldError> {
        Vec::new()
    }

    /// Whether the two agree in all that `validate` reads, so that an update can skip it.
    fn is_valid_alike(&self, _new: &Value, _old: &Value) -> bool {
        false
    }

    /// Validates an update of the object or of a subresource that has the object as its body. The
    /// stored object may be older than a rule, so the errors that it has already do not count.
    fn validate_change(&self, new: &Value, old: &Value, target: Target) -> Vec<FieldError> {
        let mut errors = if self.is_valid_alike(new, old) {
            Vec::new()
        } else {
            self.validate(new)
        };
        if !errors.is_empty() {
            let stored = self.validate(old);
            let known: HashSet<_> = stored
                .iter()
                .map(|error| (&error.field, &error.message))
                .collect();
            // This message is the same for all sizes, so the value could grow.
            errors.retain(|error| {
                error.reason == "FieldValueTooLong"
                    || !known.contains(&(&error.field, &error.message))
            });
        }

        errors.extend(match target {
            Target::Main => self.validate_update(new, old),
            Target::Status | Target::Approval | Target::EphemeralContainers | Target::Resize => {
                self.validate_subresource_update(new, old, target.subresource())
            }
            Target::Exact => Vec::new(),
        });
        errors
    }

    /// Validates a change through a subresource such as `status`. `validate` has already run on
    /// `new`.
    fn validate_subresource_update(
        &self,
        _new: &Value,
        _old: &Value,
        _subresource: &str,
    ) -> Vec<FieldError> {
        Vec::new()
    }

    /// What the author of an object should know about it, such as the use of deprecated fields.
    fn warnings(&self, _object: &Value) -> Vec<String> {
        Vec::new()
    }

    /// The [`Strategy::warnings`] about an update.
    fn update_warnings(&self, new: &Value, _old: &Value) -> Vec<String> {
        self.warnings(new)
    }

    /// The fields that get no manager by a write to `subresource`, if not the usual ones. It is
    /// empty for the object.
    fn unmanaged_fields(&self, _subresource: &str) -> Option<&'static [&'static [&'static str]]> {
        None
    }

    /// Validates a name and returns the error message, if any. By default names are DNS-1123
    /// subdomains.
    fn validate_name(&self, name: &str) -> Option<String> {
        kontiki_rules::names::dns1123_subdomain(name)
    }

    /// Whether the change increments `metadata.generation`; by default, when `spec` differs.
    fn bumps_generation(&self, new: &Value, old: &Value) -> bool {
        new.get("spec") != old.get("spec")
    }

    /// Whether objects have `metadata.generation`: true for kinds with both a spec and a status.
    fn has_generation(&self) -> bool {
        true
    }

    /// Whether an update without resourceVersion overwrites the object.
    fn allows_unconditional_update(&self) -> bool {
        true
    }

    /// Whether a PUT creates a missing object.
    fn allows_create_on_update(&self) -> bool {
        false
    }

    /// Whether the two conversions below change anything. If not, a stored object is served as it
    /// is.
    fn is_converted(&self) -> bool {
        self.custom().is_some()
    }

    /// Converts a stored object to this API version. Only needed for resources with several
    /// versions.
    fn convert_from_storage(&self, _object: &mut Value) {}

    /// Converts an object of this API version to the stored one.
    fn convert_to_storage(&self, _object: &mut Value) {}

    /// Seconds until the store expires an object, counted from its last write.
    fn storage_ttl_s(&self) -> Option<i64> {
        None
    }

    /// Seconds between a delete request and the removal of the object; 0 removes it at once.
    /// `requested` is the client's `gracePeriodSeconds`.
    fn grace_period_s(&self, _object: &Value, _requested: Option<i64>) -> i64 {
        0
    }

    /// Whether an object is marked for deletion even if it is removed at once, which the response
    /// then shows.
    fn is_deleted_gracefully(&self) -> bool {
        false
    }

    /// Whether a delete can orphan dependents or wait for them. The garbage collector does not
    /// watch Event objects, so it would never remove their finalizer.
    fn propagates_deletion(&self) -> bool {
        true
    }

    /// How dependents are treated by default: `Background` for most kinds, `Orphan` for
    /// ReplicationController and Job.
    fn default_propagation(&self) -> &'static str {
        "Background"
    }

    /// Updates an object that starts to terminate (Namespace: phase Terminating). `verbs` sets
    /// `deletionTimestamp`.
    fn prepare_for_delete(&self, _object: &mut Value, _ctx: &Context) {}

    /// Whether anything besides `metadata.finalizers` blocks removal, such as `spec.finalizers` of
    /// a Namespace.
    fn holds_deletion(&self, _object: &Value) -> bool {
        false
    }

    /// What the object holds that others may want too.
    fn claims(&self, _object: &Value) -> Vec<Claim> {
        Vec::new()
    }

    /// Whether a create or update of this object must call [`Strategy::allocate_around`].
    fn allocates(&self, _object: &Value) -> bool {
        false
    }

    /// Allocates what must be unique in the cluster (Service: cluster IPs and node ports; Node:
    /// addresses for pods). Runs after validation. The caller serialises allocations.
    fn allocate_around(
        &self,
        _object: &mut Value,
        _taken: Taken<'_>,
        _ranges: &Ranges,
        _ctx: &Context,
    ) -> Result<(), ApiError> {
        Ok(())
    }

    /// Works like [`Strategy::allocate_around`], without an index. `existing` are all stored
    /// objects of the kind, possibly including this one, recognised by uid.
    fn allocate(
        &self,
        object: &mut Value,
        existing: &[&Value],
        ranges: &Ranges,
        ctx: &Context,
    ) -> Result<(), ApiError> {
        let uid = typed::metadata(object).uid();
        let others = existing
            .iter()
            .filter(|other| uid.is_empty() || typed::metadata(other).uid() != uid);
        let mut stored = Claims::default();
        stored.set(
            "others",
            others.flat_map(|other| self.claims(other)).collect(),
        );

        self.allocate_around(
            object,
            Taken {
                stored: &stored,
                pending: &Claims::default(),
                own: None,
            },
            ranges,
            ctx,
        )
    }

    /// A warning for the client, if the allocation has left a new object without what it needs.
    fn allocation_warning(&self, _object: &Value, _ranges: &Ranges) -> Option<String> {
        None
    }

    /// Replaces what [`Strategy::allocate`] has added to the `requested` object by placeholders,
    /// for a dry run.
    fn hide_allocated(&self, _object: &mut Value, _requested: &Value, _ranges: &Ranges) {}

    /// The `autoscaling/v1` Scale of an object; `None` for kinds without the `scale` subresource.
    fn scale(&self, _object: &Value) -> Option<Value> {
        None
    }

    /// Copies `spec.replicas` of a Scale into the object. `verbs` checks the resourceVersion.
    fn apply_scale(&self, _object: &mut Value, _scale: &Value) -> Result<(), ApiError> {
        Ok(())
    }

    /// Warning returned for a delete without a propagation policy.
    fn delete_warning(&self) -> Option<&'static str> {
        None
    }

    /// Rejects deletion of protected objects, such as the namespace `default`.
    fn check_delete(&self, _object: &Value) -> Result<(), ApiError> {
        Ok(())
    }

    fn columns(&self) -> &[Column] {
        &DEFAULT_COLUMNS
    }

    /// One cell for each column. `now` is an RFC 3339 time.
    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        vec![name_cell(object), age_cell(object, now)]
    }

    /// `conditions` of the table row, set for finished pods.
    fn row_conditions(&self, _object: &Value) -> Vec<Value> {
        Vec::new()
    }

    /// The selectable fields besides `metadata.name` and `metadata.namespace`, including empty
    /// ones.
    fn selectable_fields(&self, _object: &Value) -> Vec<(Cow<'static, str>, String)> {
        Vec::new()
    }

    /// The paths that [`Self::selectable_fields`] reads. The watch cache parses nothing else.
    fn selected_paths(&self) -> Vec<Cow<'static, str>> {
        self.selectable_fields(&Value::Null)
            .into_iter()
            .map(|(name, _)| name)
            .collect()
    }
}

/// Restores everything but `status`, for kinds whose status updates must not even change labels.
pub(super) fn keep_all_but_status(new: &mut Value, old: &Value) {
    let status = remove(new, "status");
    let managed_fields = typed::edit_metadata(new)
        .json_mut()
        .and_then(|metadata| remove(metadata, "managedFields"));
    new.clone_from(old);
    match status {
        Some(status) => set(new, "", "status", status),
        None => drop_status(new),
    }
    if let Some(managed_fields) = managed_fields {
        set(new, "/metadata", "managedFields", managed_fields);
    }
}
