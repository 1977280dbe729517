//! StorageObjectInUseProtection: volumes and claims are not removed while something uses them.
//!
//! Controllers remove the finalizers.

use kontiki_schema::status::ApiError;
use serde_json::Value;

use super::{Attributes, Plugin, View};
use crate::catalog::json_fields::{object_mut, set_default};

const FINALIZERS: [(&str, &str, &str); 3] = [
    ("", "persistentvolumes", "kubernetes.io/pv-protection"),
    ("", "persistentvolumeclaims", "kubernetes.io/pvc-protection"),
    (
        "storage.k8s.io",
        "volumeattributesclasses",
        "kubernetes.io/vac-protection",
    ),
];

#[derive(Debug)]
pub struct StorageObjectInUseProtection;

impl Plugin for StorageObjectInUseProtection {
    fn name(&self) -> &'static str {
        "StorageObjectInUseProtection"
    }

    fn mutate(
        &self,
        write: &Attributes<'_>,
        object: &mut Value,
        _view: &dyn View,
    ) -> Result<(), ApiError> {
        let protected = FINALIZERS
            .into_iter()
            .find(|(group, resource, _)| write.creates(group, resource));
        if let Some((_, _, finalizer)) = protected
            && let Some(metadata) = object_mut(object, "metadata")
        {
            set_default(metadata, "finalizers", Value::Array(Vec::new()));
            if let Some(finalizers) = metadata["finalizers"].as_array_mut()
                && !finalizers.iter().any(|present| present == finalizer)
            {
                finalizers.push(finalizer.into());
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::StorageObjectInUseProtection;
    use crate::admission::test_cluster::{Cluster, admitted};

    #[test]
    fn claims_get_a_finalizer_once() {
        let admit = |claim: &str| {
            admitted(
                &StorageObjectInUseProtection,
                &Cluster::default(),
                "persistentvolumeclaims",
                claim,
            )
        };
        let claim = admit("{metadata: {name: c}}");
        assert!(claim.contains("- kubernetes.io/pvc-protection"), "{claim}");
        assert_eq!(admit(&claim), claim);
    }
}
