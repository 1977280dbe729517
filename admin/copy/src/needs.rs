//! Finds the cluster-wide objects that an object refers to.
//!
//! References are found by the names of their fields, at any depth. That covers the pod templates
//! and the references of custom resources, whose schemas mean nothing to us.

use serde_json::Value;

use crate::object::{Kind, Object};

/// Fields that name an object, and its kind.
const NAMING_FIELDS: [(&str, &str); 11] = [
    ("deviceClassName", "DeviceClass"),
    ("driver", "CSIDriver"),
    ("gatewayClassName", "GatewayClass"),
    ("ingressClassName", "IngressClass"),
    ("policyName", "MutatingAdmissionPolicy"),
    ("policyName", "ValidatingAdmissionPolicy"),
    ("priorityClassName", "PriorityClass"),
    ("provisioner", "CSIDriver"),
    ("runtimeClassName", "RuntimeClass"),
    ("storageClassName", "StorageClass"),
    ("volumeAttributesClassName", "VolumeAttributesClass"),
];

const NAMING_ANNOTATIONS: [(&str, &str); 2] = [
    ("cert-manager.io/cluster-issuer", "ClusterIssuer"),
    (kontiki_rules::ingress::CLASS_ANNOTATION, "IngressClass"),
];

/// What one object needs.
#[derive(Default)]
pub(crate) struct Needs<'a> {
    /// The kind and the name of each object that it refers to.
    named: Vec<(&'a str, &'a str)>,
    /// The definition of the object's own kind.
    definition: Option<String>,
    /// The API groups in a role's rules. An operator does not start without the definitions that it
    /// watches.
    groups: Vec<&'a str>,
    /// The labels of the roles that a ClusterRole aggregates.
    selectors: Vec<&'a serde_json::Map<String, Value>>,
}

impl<'a> Needs<'a> {
    pub(crate) fn of(object: &'a Object) -> Self {
        let mut needs = Self {
            definition: object.resource.is_custom.then(|| object.resource.name()),
            ..Self::default()
        };

        for owner in object.owners() {
            needs.named.push((&owner.kind, &owner.name));
        }
        for (annotation, kind) in NAMING_ANNOTATIONS {
            let name = object.annotation(annotation);
            needs.named.extend(name.map(|name| (kind, name)));
        }

        match object.kind() {
            // The fields of these kinds are data, or a schema.
            Kind::ConfigMap | Kind::Definition | Kind::Secret => {}
            Kind::ClusterRole | Kind::Role => needs.add_role(object),
            Kind::Claim => {
                let volume = object.text("/spec/volumeName");
                needs
                    .named
                    .extend(volume.map(|it| ("PersistentVolume", it)));
                needs.add_fields(&object.fields);
            }
            _ => needs.add_fields(&object.fields),
        }
        needs
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.named.is_empty()
            && self.definition.is_none()
            && self.groups.is_empty()
            && self.selectors.is_empty()
    }

    /// Whether the cluster-wide object `other` is needed.
    pub(crate) fn includes(&self, other: &Object) -> bool {
        if self.named.contains(&(&other.resource.kind, other.name())) {
            return true;
        }

        match other.kind() {
            Kind::Definition => {
                let group = other.text("/spec/group").unwrap_or_default();
                self.definition.as_deref() == Some(other.name()) || self.groups.contains(&group)
            }
            Kind::ClusterRole => self.selectors.iter().any(|labels| {
                let mut labels = labels.iter();
                labels.all(|(name, value)| other.label(name) == value.as_str())
            }),
            _ => false,
        }
    }

    fn add_role(&mut self, role: &'a Object) {
        for rule in role.items("/rules") {
            let groups = rule["apiGroups"].as_array().into_iter().flatten();
            self.groups.extend(groups.filter_map(Value::as_str));
        }
        for selector in role.items("/aggregationRule/clusterRoleSelectors") {
            self.selectors.extend(selector["matchLabels"].as_object());
        }
    }

    fn add_fields(&mut self, value: &'a Value) {
        match value {
            Value::Array(items) => items.iter().for_each(|item| self.add_fields(item)),
            Value::Object(fields) => {
                let text = |field: &str| fields.get(field).and_then(Value::as_str);
                self.named.extend(text("kind").zip(text("name")));
                for (field, kind) in NAMING_FIELDS {
                    self.named.extend(text(field).map(|name| (kind, name)));
                }

                fields.values().for_each(|field| self.add_fields(field));
            }
            _ => {}
        }
    }
}
