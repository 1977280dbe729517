//! DefaultStorageClass: for claims that name no class.

use std::cmp::Reverse;

use kontiki_schema::status::ApiError;
use kontiki_schema::typed::{self, core_v1};
use serde_json::Value;

use super::{Attributes, Plugin, View};
use crate::catalog::json_fields::{object_mut, set};
use crate::catalog::storage::storage_class;

/// The predecessor of `spec.storageClassName`.
const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";

#[derive(Debug)]
pub struct DefaultStorageClass;

impl Plugin for DefaultStorageClass {
    fn name(&self) -> &'static str {
        "DefaultStorageClass"
    }

    fn reads(&self) -> &'static [(&'static str, &'static str)] {
        &[("storage.k8s.io", "storageclasses")]
    }

    fn mutate(
        &self,
        write: &Attributes<'_>,
        object: &mut Value,
        view: &dyn View,
    ) -> Result<(), ApiError> {
        // An empty name asks for a volume without class.
        let claim = core_v1::PersistentVolumeClaim::of(object);
        let has_class = claim.spec().storage_class_name().is_some()
            || claim
                .metadata()
                .annotations()
                .contains_key(CLASS_ANNOTATION);
        if !write.creates("", "persistentvolumeclaims") || has_class {
            return Ok(());
        }

        let classes = view.list("storage.k8s.io", "storageclasses", None);
        let defaults = classes
            .iter()
            .filter(|class| storage_class::is_default(class));
        if let Some(name) = newest(defaults) {
            object_mut(object, "spec");
            set(object, "/spec", "storageClassName", name);
        }
        Ok(())
    }
}

/// The name of the newest object; of several, the first in the alphabet.
pub(super) fn newest<'a>(objects: impl Iterator<Item = &'a Value>) -> Option<&'a str> {
    // RFC 3339 timestamps in UTC sort like their text.
    let newest = objects.map(typed::metadata).min_by_key(|metadata| {
        let created = metadata.creation_timestamp().unwrap_or_default();
        (Reverse(created), metadata.name())
    });
    newest.map(|metadata| metadata.name())
}

#[cfg(test)]
mod tests {
    use super::DefaultStorageClass;
    use crate::admission::test_cluster::{Cluster, admitted};

    #[test]
    fn claims_get_the_newest_default_class() {
        let class = |name: &str, created: &str, is_default: bool| {
            format!(
                "{{metadata: {{name: {name}, creationTimestamp: '{created}', annotations:
                   {{storageclass.kubernetes.io/is-default-class: '{is_default}'}}}}}}"
            )
        };
        let cluster = Cluster::with(
            "storageclasses",
            &class("old", "2026-01-01T00:00:00Z", true),
        )
        .and(
            "storageclasses",
            &class("new", "2026-01-02T00:00:00Z", true),
        )
        .and(
            "storageclasses",
            &class("other", "2026-01-03T00:00:00Z", false),
        );
        let claim = |spec: &str| {
            let claim = format!("{{metadata: {{name: c}}, spec: {{{spec}}}}}");
            admitted(
                &DefaultStorageClass,
                &cluster,
                "persistentvolumeclaims",
                &claim,
            )
        };

        assert!(claim("").contains("storageClassName: new"));
        assert!(claim("storageClassName: ''").contains("storageClassName: \"\""));
    }
}
