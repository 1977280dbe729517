//! StorageObjectInUseProtection: volumes and claims are not removed while something uses them.
//!
//! Controllers remove the finalizers.

use kontiki_schema::status::ApiError;
use kontiki_schema::typed;
use serde_json::Value;

use super::{Attributes, Plugin, View};

/// A resource whose objects get a finalizer.
struct Protected {
    group: &'static str,
    resource: &'static str,
    finalizer: &'static str,
}

const PROTECTED: [Protected; 3] = [
    Protected {
        group: "",
        resource: "persistentvolumes",
        finalizer: "kubernetes.io/pv-protection",
    },
    Protected {
        group: "",
        resource: "persistentvolumeclaims",
        finalizer: "kubernetes.io/pvc-protection",
    },
    Protected {
        group: "storage.k8s.io",
        resource: "volumeattributesclasses",
        finalizer: "kubernetes.io/vac-protection",
    },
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
        let protected = PROTECTED
            .iter()
            .find(|it| write.creates(it.group, it.resource));
        if let Some(&Protected { finalizer, .. }) = protected
            && !typed::metadata(object).finalizers().contains(finalizer)
        {
            typed::edit_metadata(object)
                .create()
                .finalizers()
                .push(finalizer);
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
