//! Finds the in-tree volumes that Kubernetes hands to a CSI driver, and Kontiki does not.

use serde_json::Value;

/// Each type's field in a volume, and its provisioner in a StorageClass.
const MIGRATED: [(&str, &str); 7] = [
    ("awsElasticBlockStore", "kubernetes.io/aws-ebs"),
    ("azureDisk", "kubernetes.io/azure-disk"),
    ("azureFile", "kubernetes.io/azure-file"),
    ("cinder", "kubernetes.io/cinder"),
    ("gcePersistentDisk", "kubernetes.io/gce-pd"),
    ("portworxVolume", "kubernetes.io/portworx-volume"),
    ("vsphereVolume", "kubernetes.io/vsphere-volume"),
];

/// Where pods and workloads have their volumes.
const VOLUMES: [&str; 3] = [
    "/spec/volumes",
    "/spec/template/spec/volumes",
    "/spec/jobTemplate/spec/template/spec/volumes",
];

/// Returns the type that a volume, a class, a pod or a workload has, if it is such a type.
pub(super) fn migrated_type(object: &Value) -> Option<&'static str> {
    let lists = VOLUMES
        .iter()
        .filter_map(|path| object.pointer(path)?.as_array());
    let volumes: Vec<&Value> = lists.flatten().chain([&object["spec"]]).collect();

    let (field, _) = MIGRATED.iter().find(|(field, provisioner)| {
        object["provisioner"] == *provisioner || volumes.iter().any(|it| it[field].is_object())
    })?;
    Some(field)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn volumes_classes_and_workloads_can_have_a_migrated_type() {
        let pod = json!({"spec": {"volumes": [{"emptyDir": {}}, {"cinder": {}}]}});
        for (object, expected) in [
            (json!({"spec": {"azureDisk": {}}}), Some("azureDisk")),
            (
                json!({"provisioner": "kubernetes.io/gce-pd"}),
                Some("gcePersistentDisk"),
            ),
            (json!({"spec": {"template": pod}}), Some("cinder")),
            (pod, Some("cinder")),
            (
                json!({"spec": {"csi": {"driver": "ebs.csi.aws.com"}}}),
                None,
            ),
        ] {
            assert_eq!(migrated_type(&object), expected, "{object}");
        }
    }
}
