//! An object of any kind, as one of the two clusters has listed it.
//!
//! Only the metadata is typed. The other fields stay JSON, so that a field which this release does
//! not know reaches the target, which refuses it by name.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kontiki_rules::keywords::{ConditionStatus, Keyword};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// The kinds that have a rule of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    AdmissionPolicy,
    AdmissionPolicyBinding,
    ApiService,
    Claim,
    ClusterRole,
    ClusterRoleBinding,
    ConfigMap,
    ControllerRevision,
    CronJob,
    CsiDriver,
    DaemonSet,
    Definition,
    Deployment,
    EndpointSlice,
    Endpoints,
    IngressClass,
    Job,
    LimitRange,
    MutatingWebhooks,
    Namespace,
    Pod,
    PriorityClass,
    Quota,
    ReplicaSet,
    ReplicationController,
    Role,
    Secret,
    Service,
    ServiceAccount,
    ServiceCidr,
    StatefulSet,
    StorageClass,
    ValidatingWebhooks,
    Volume,
    /// The kind describes the machines or the present moment of one cluster, and is never read.
    Transient,
    Other,
}

impl Kind {
    pub(crate) fn of(group: &str, kind: &str) -> Self {
        const ADMISSION: &str = "admissionregistration.k8s.io";
        const RBAC: &str = "rbac.authorization.k8s.io";

        match (group, kind) {
            ("", "ConfigMap") => Self::ConfigMap,
            ("", "Endpoints") => Self::Endpoints,
            ("", "LimitRange") => Self::LimitRange,
            ("", "Namespace") => Self::Namespace,
            ("", "PersistentVolume") => Self::Volume,
            ("", "PersistentVolumeClaim") => Self::Claim,
            ("", "Pod") => Self::Pod,
            ("", "ReplicationController") => Self::ReplicationController,
            ("", "ResourceQuota") => Self::Quota,
            ("", "Secret") => Self::Secret,
            ("", "Service") => Self::Service,
            ("", "ServiceAccount") => Self::ServiceAccount,
            (ADMISSION, "MutatingWebhookConfiguration") => Self::MutatingWebhooks,
            (ADMISSION, "ValidatingWebhookConfiguration") => Self::ValidatingWebhooks,
            (ADMISSION, _) if kind.ends_with("Binding") => Self::AdmissionPolicyBinding,
            (ADMISSION, _) => Self::AdmissionPolicy,
            ("apiextensions.k8s.io", "CustomResourceDefinition") => Self::Definition,
            ("apiregistration.k8s.io", "APIService") => Self::ApiService,
            ("apps", "ControllerRevision") => Self::ControllerRevision,
            ("apps", "DaemonSet") => Self::DaemonSet,
            ("apps", "Deployment") => Self::Deployment,
            ("apps", "ReplicaSet") => Self::ReplicaSet,
            ("apps", "StatefulSet") => Self::StatefulSet,
            ("batch", "CronJob") => Self::CronJob,
            ("batch", "Job") => Self::Job,
            ("discovery.k8s.io", "EndpointSlice") => Self::EndpointSlice,
            ("networking.k8s.io", "IngressClass") => Self::IngressClass,
            ("networking.k8s.io", "ServiceCIDR") => Self::ServiceCidr,
            (RBAC, "ClusterRole") => Self::ClusterRole,
            (RBAC, "ClusterRoleBinding") => Self::ClusterRoleBinding,
            (RBAC, "Role") => Self::Role,
            ("scheduling.k8s.io", "PriorityClass") => Self::PriorityClass,
            ("storage.k8s.io", "CSIDriver") => Self::CsiDriver,
            ("storage.k8s.io", "StorageClass") => Self::StorageClass,

            ("", "Event" | "Node")
            | ("certificates.k8s.io", "CertificateSigningRequest" | "PodCertificateRequest")
            | ("coordination.k8s.io" | "events.k8s.io" | "internal.apiserver.k8s.io", _)
            | ("networking.k8s.io", "IPAddress")
            | ("resource.k8s.io", "ResourceSlice")
            | ("storage.k8s.io", "CSINode" | "CSIStorageCapacity" | "VolumeAttachment")
            | ("storagemigration.k8s.io", _) => Self::Transient,
            _ => Self::Other,
        }
    }

    pub(crate) fn of_owner(owner: &OwnerReference) -> Self {
        let (group, _version) = owner.api_version.rsplit_once('/').unwrap_or_default();
        Self::of(group, &owner.kind)
    }
}

/// A kind in one version, as discovery describes it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Resource {
    pub group: String,
    pub version: String,
    pub kind: String,
    pub plural: String,
    pub is_namespaced: bool,
    /// Whether `status` is a subresource, which a creation ignores.
    pub has_status: bool,
    /// Whether a CustomResourceDefinition defines the kind.
    pub is_custom: bool,
}

impl Resource {
    pub(crate) fn kind(&self) -> Kind {
        Kind::of(&self.group, &self.kind)
    }

    pub(crate) fn api_version(&self) -> String {
        if self.group.is_empty() {
            return self.version.clone();
        }
        format!("{}/{}", self.group, self.version)
    }

    /// Returns the URL path of the objects in one namespace, or else in all.
    pub(crate) fn path(&self, namespace: Option<&str>) -> String {
        let root = if self.group.is_empty() { "api" } else { "apis" };
        let scope = namespace.map(|name| format!("/namespaces/{name}"));
        let scope = scope.unwrap_or_default();
        format!("/{root}/{}{scope}/{}", self.api_version(), self.plural)
    }

    /// Returns a name such as `deployments.apps`, which is also the name of a definition.
    pub(crate) fn name(&self) -> String {
        if self.group.is_empty() {
            return self.plural.clone();
        }
        format!("{}.{}", self.plural, self.group)
    }
}

/// Names the same object in both clusters.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    pub kind: String,
    pub group: String,
    pub namespace: Option<String>,
    pub name: String,
}

impl Key {
    /// Makes the key of an object of a kind without a group, such as `Service`.
    pub(crate) fn core(kind: &str, namespace: Option<&str>, name: &str) -> Self {
        Self {
            kind: kind.to_owned(),
            group: String::new(),
            namespace: namespace.map(str::to_owned),
            name: name.to_owned(),
        }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.namespace {
            Some(namespace) => write!(out, "{} {namespace}/{}", self.kind, self.name),
            None => write!(out, "{} {}", self.kind, self.name),
        }
    }
}

/// Names a Service, a claim or a Helm release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(crate) struct NamespacedName<'a> {
    pub namespace: &'a str,
    pub name: &'a str,
}

#[derive(Clone, Debug)]
pub(crate) struct Object {
    pub resource: Arc<Resource>,
    pub metadata: ObjectMeta,
    /// All fields but `apiVersion`, `kind` and `metadata`.
    pub fields: Value,
}

pub(crate) type Objects = BTreeMap<Key, Object>;

#[derive(Deserialize)]
struct Condition<'a> {
    #[serde(rename = "type")]
    name: &'a str,
    status: &'a str,
}

/// A webhook of admission, or of conversion.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Webhook<'a> {
    #[serde(borrow)]
    client_config: ClientConfig<'a>,
}

#[derive(Deserialize)]
struct ClientConfig<'a> {
    /// A webhook with a URL has no Service.
    #[serde(borrow)]
    service: Option<NamespacedName<'a>>,
}

impl Object {
    pub(crate) fn parse(resource: Arc<Resource>, json: Value) -> serde_json::Result<Self> {
        let mut fields: serde_json::Map<String, Value> = serde_json::from_value(json)?;
        fields.shift_remove("apiVersion");
        fields.shift_remove("kind");
        let metadata = fields.shift_remove("metadata").unwrap_or_default();

        Ok(Self {
            resource,
            metadata: serde_json::from_value(metadata)?,
            fields: fields.into(),
        })
    }

    pub(crate) fn to_json(&self) -> Value {
        let mut json = self.fields.clone();
        json["apiVersion"] = self.resource.api_version().into();
        json["kind"] = self.resource.kind.as_str().into();
        json["metadata"] = json!(self.metadata);
        json
    }

    pub(crate) fn kind(&self) -> Kind {
        self.resource.kind()
    }

    pub(crate) fn key(&self) -> Key {
        Key {
            kind: self.resource.kind.clone(),
            group: self.resource.group.clone(),
            namespace: self.metadata.namespace.clone(),
            name: self.name().to_owned(),
        }
    }

    pub(crate) fn name(&self) -> &str {
        self.metadata.name.as_deref().unwrap_or_default()
    }

    pub(crate) fn namespace(&self) -> Option<&str> {
        self.metadata.namespace.as_deref()
    }

    pub(crate) fn uid(&self) -> &str {
        self.metadata.uid.as_deref().unwrap_or_default()
    }

    pub(crate) fn label(&self, name: &str) -> Option<&str> {
        Some(self.metadata.labels.as_ref()?.get(name)?)
    }

    pub(crate) fn annotation(&self, name: &str) -> Option<&str> {
        Some(self.metadata.annotations.as_ref()?.get(name)?)
    }

    pub(crate) fn remove_annotation(&mut self, name: &str) -> Option<String> {
        self.metadata.annotations.as_mut()?.remove(name)
    }

    pub(crate) fn owners(&self) -> &[OwnerReference] {
        let owners = self.metadata.owner_references.as_deref();
        owners.unwrap_or_default()
    }

    pub(crate) fn controller(&self) -> Option<&OwnerReference> {
        let mut owners = self.owners().iter();
        owners.find(|owner| owner.controller == Some(true))
    }

    /// Returns the string at a JSON pointer.
    pub(crate) fn text(&self, pointer: &str) -> Option<&str> {
        self.fields.pointer(pointer)?.as_str()
    }

    /// Returns the items of the list at a JSON pointer.
    pub(crate) fn items(&self, pointer: &str) -> &[Value] {
        let list = self.fields.pointer(pointer).and_then(Value::as_array);
        list.map_or(&[], Vec::as_slice)
    }

    /// Reads the value at a JSON pointer. Returns `None` if it is absent or does not fit the type.
    pub(crate) fn read<'a, T: Deserialize<'a>>(&'a self, pointer: &str) -> Option<T> {
        T::deserialize(self.fields.pointer(pointer)?).ok()
    }

    /// Reads the items of the list at a JSON pointer, and skips those that do not fit the type.
    pub(crate) fn read_items<'a, T: Deserialize<'a>>(
        &'a self,
        pointer: &str,
    ) -> impl Iterator<Item = T> + use<'a, T> {
        let items = self.items(pointer).iter();
        items.filter_map(|item| T::deserialize(item).ok())
    }

    /// Returns a typed copy of `spec`, or the default if `spec` does not fit the type.
    pub(crate) fn spec<S: DeserializeOwned + Default>(&self) -> S {
        S::deserialize(&self.fields["spec"]).unwrap_or_default()
    }

    /// Removes a field from the map at a JSON pointer.
    pub(crate) fn remove(&mut self, pointer: &str, field: &str) -> Option<Value> {
        let map = self.fields.pointer_mut(pointer)?.as_object_mut()?;
        map.shift_remove(field)
    }

    pub(crate) fn has_condition(&self, condition: &str) -> bool {
        let mut conditions = self.read_items::<Condition>("/status/conditions");
        conditions.any(|it| it.name == condition && ConditionStatus::True.is(it.status))
    }

    /// Whether the object is an earlier or the current revision of a built-in workload.
    pub(crate) fn is_revision(&self) -> bool {
        match self.controller().map(Kind::of_owner) {
            Some(Kind::Deployment) => self.kind() == Kind::ReplicaSet,
            Some(Kind::DaemonSet | Kind::StatefulSet) => self.kind() == Kind::ControllerRevision,
            _ => false,
        }
    }

    /// Returns the Helm release that the object is part of, or records.
    pub(crate) fn release(&self) -> Option<NamespacedName<'_>> {
        if self.kind() == Kind::Secret && self.label("owner") == Some("helm") {
            return Some(NamespacedName {
                namespace: self.namespace()?,
                name: self.label("name")?,
            });
        }

        Some(NamespacedName {
            namespace: self.annotation("meta.helm.sh/release-namespace")?,
            name: self.annotation("meta.helm.sh/release-name")?,
        })
    }

    /// Returns the Services that the API server calls because of the object.
    pub(crate) fn called_services(&self) -> impl Iterator<Item = NamespacedName<'_>> {
        let services: Vec<Option<NamespacedName>> = match self.kind() {
            Kind::ApiService => vec![self.read("/spec/service")],
            Kind::Definition => {
                let webhook = self.read::<Webhook>("/spec/conversion/webhook");
                vec![webhook.and_then(|it| it.client_config.service)]
            }
            Kind::MutatingWebhooks | Kind::ValidatingWebhooks => {
                let webhooks = self.read_items::<Webhook>("/webhooks");
                webhooks.map(|it| it.client_config.service).collect()
            }
            _ => Vec::new(),
        };
        services.into_iter().flatten()
    }

    /// Whether the object is the Secret of a ServiceAccount's token.
    pub(crate) fn is_token(&self) -> bool {
        self.kind() == Kind::Secret
            && self.text("/type") == Some("kubernetes.io/service-account-token")
    }
}
