//! PersistentVolumeClaimResize: only claims whose class supports it can grow.

use kontiki_rules::keywords::{ClaimPhase, Keyword};
use kontiki_rules::quantity::Quantity;
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::{core_v1, storage_v1};
use serde_json::Value;

use super::{Attributes, Operation, Plugin, View};

#[derive(Debug)]
pub struct PersistentVolumeClaimResize;

impl Plugin for PersistentVolumeClaimResize {
    fn name(&self) -> &'static str {
        "PersistentVolumeClaimResize"
    }

    fn reads(&self) -> &'static [(&'static str, &'static str)] {
        &[("storage.k8s.io", "storageclasses")]
    }

    fn validate(
        &self,
        write: &Attributes<'_>,
        object: &Value,
        view: &dyn View,
    ) -> Result<(), ApiError> {
        let claim = core_v1::PersistentVolumeClaim::of(object);
        let Some(old) = write.old.map(core_v1::PersistentVolumeClaim::of) else {
            return Ok(());
        };
        if !write.is("", "persistentvolumeclaims")
            || write.operation != Operation::Update
            || size(claim) <= size(old)
        {
            return Ok(());
        }

        if !ClaimPhase::Bound.is(old.status().phase()) {
            return Err(write.forbidden("Only bound persistent volume claims can be expanded"));
        }

        let class = claim.spec().storage_class_name().unwrap_or_default();
        let class = view.get("storage.k8s.io", "storageclasses", None, class);
        if class.is_some_and(|class| {
            storage_v1::StorageClass::of(&class)
                .allow_volume_expansion()
                .unwrap_or(false)
        }) {
            return Ok(());
        }

        Err(write.forbidden(
            "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must support resize",
        ))
    }
}

fn size(claim: core_v1::PersistentVolumeClaim<'_>) -> i128 {
    Quantity::from_json(claim.spec().resources().requests().at("storage"))
        .map_or(0, |quantity| quantity.nanos)
}

#[cfg(test)]
mod tests {
    use super::PersistentVolumeClaimResize;
    use crate::admission::test_cluster::{Cluster, updated};

    #[test]
    fn bound_claims_of_expandable_classes_can_grow() {
        let claim = |size: &str, phase: &str, class: &str| {
            format!(
                "{{metadata: {{name: c}}, spec: {{storageClassName: {class}, resources: {{requests: {{storage: {size}}}}}}},
                   status: {{phase: {phase}}}}}"
            )
        };
        let cluster = Cluster::with(
            "storageclasses",
            "{metadata: {name: fast}, allowVolumeExpansion: true}",
        )
        .and("storageclasses", "{metadata: {name: fixed}}");
        for (old, new, is_allowed) in [
            (
                claim("1Gi", "Bound", "fast"),
                claim("2Gi", "Bound", "fast"),
                true,
            ),
            (
                claim("1Gi", "Pending", "fast"),
                claim("2Gi", "Pending", "fast"),
                false,
            ),
            (
                claim("1Gi", "Bound", "fixed"),
                claim("2Gi", "Bound", "fixed"),
                false,
            ),
            (
                claim("2Gi", "Bound", "fixed"),
                claim("1Gi", "Bound", "fixed"),
                true,
            ),
        ] {
            let result = updated(
                &PersistentVolumeClaimResize,
                &cluster,
                "persistentvolumeclaims",
                &old,
                &new,
            );
            assert_eq!(!result.starts_with("403"), is_allowed, "{new}: {result}");
        }
    }
}
