//! `components.schemas`: type schemas, with Kubernetes' extensions.

use std::collections::BTreeMap;

use kontiki_kinds::catalog::Kind;
use kontiki_schema::Gvk;
use kontiki_schema::table::{Patch, Strategy, Table};
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Map, Value, json};

use super::custom;

/// The types of each API group and version.
mod types {
    pub(crate) use k8s_openapi::api::admissionregistration::v1 as admissionregistration;
    pub(crate) use k8s_openapi::api::apps::v1 as apps;
    pub(crate) use k8s_openapi::api::authentication::v1 as authentication;
    pub(crate) use k8s_openapi::api::authorization::v1 as authorization;
    pub(crate) use k8s_openapi::api::autoscaling::v1 as autoscaling;
    pub(crate) use k8s_openapi::api::autoscaling::v2 as autoscaling_v2;
    pub(crate) use k8s_openapi::api::batch::v1 as batch;
    pub(crate) use k8s_openapi::api::certificates::v1 as certificates;
    pub(crate) use k8s_openapi::api::coordination::v1 as coordination;
    pub(crate) use k8s_openapi::api::core::v1 as core;
    pub(crate) use k8s_openapi::api::discovery::v1 as discovery;
    pub(crate) use k8s_openapi::api::events::v1 as events;
    pub(crate) use k8s_openapi::api::flowcontrol::v1 as flowcontrol;
    pub(crate) use k8s_openapi::api::networking::v1 as networking;
    pub(crate) use k8s_openapi::api::node::v1 as node;
    pub(crate) use k8s_openapi::api::policy::v1 as policy;
    pub(crate) use k8s_openapi::api::rbac::v1 as rbac;
    pub(crate) use k8s_openapi::api::resource::v1 as resource;
    pub(crate) use k8s_openapi::api::scheduling::v1 as scheduling;
    pub(crate) use k8s_openapi::api::storage::v1 as storage;
    pub(crate) use k8s_openapi::api::storagemigration::v1 as storagemigration;
    pub(crate) use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1 as apiextensions;
    pub(crate) use k8s_openapi::apimachinery::pkg::apis::meta::v1 as meta;
    pub(crate) use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1 as apiregistration;
}

pub(super) const REFERENCE: &str = "#/components/schemas/";

/// Schemas of a document, and the schema names of kinds.
pub(super) struct Components {
    pub(super) schemas: Map<String, Value>,
    names: BTreeMap<Gvk, String>,
}

impl Components {
    /// Reference to a kind's schema, or any object if it has none.
    pub(super) fn reference(&self, group: &str, version: &str, kind: &str) -> Value {
        match self.names.get(&Gvk::new(group, version, kind)) {
            Some(name) => json!({"$ref": format!("{REFERENCE}{name}")}),
            None => json!({"type": "object"}),
        }
    }
}

/// Schemas of these kinds, of the bodies of their subresources, and of all types they refer to.
pub(super) fn of(kinds: &[&Kind]) -> Components {
    let mut generator = SchemaSettings::openapi3().into_generator();
    let mut names = BTreeMap::new();
    let mut add = |group: &str, version: &str, kind: &str| {
        let gvk = Gvk::new(group, version, kind);
        if let Some(name) = describe(&gvk, &mut generator) {
            names.insert(gvk, name);
        }
    };
    for kind in kinds {
        add(&kind.group, &kind.version, &kind.kind);
        for body in &kind.subresources {
            add(&body.group, &body.version, &body.kind);
        }
    }
    add("", "v1", "DeleteOptions");
    add("", "v1", "Status");
    let custom: Vec<_> = kinds.iter().filter_map(|kind| Some((kind.gvk(), custom::schema(kind)?))).collect();
    if !custom.is_empty() {
        generator.subschema_for::<types::meta::ObjectMeta>();
    }
    let mut schemas = generator.take_definitions(true);
    for (name, schema) in &mut schemas {
        decorate_fields(name, schema);
        wrap_references(schema);
    }
    for (gvk, (name, schema)) in custom {
        schemas.insert(name.clone(), schema);
        names.insert(gvk, name);
    }
    for (gvk, name) in &names {
        if let Some(schema) = schemas.get_mut(name) {
            let Gvk { group, version, kind } = gvk;
            let served = json!({"group": group, "kind": kind, "version": version});
            match &mut schema["x-kubernetes-group-version-kind"] {
                Value::Array(all) => all.push(served),
                none => *none = json!([served]),
            }
            drop_required_metadata(schema);
        }
    }
    Components { schemas, names }
}

/// Adds a kind to the generator. Returns its schema name; `None` for a kind without a schema.
fn describe(gvk: &Gvk, generator: &mut SchemaGenerator) -> Option<String> {
    fn of<T: JsonSchema>(generator: &mut SchemaGenerator) -> String {
        generator.subschema_for::<T>();
        T::schema_name().into_owned()
    }
    macro_rules! describe {
        ($($group:literal $version:literal $module:ident: $($kind:ident)*;)*) => {
            match (gvk.group.as_str(), gvk.version.as_str(), gvk.kind.as_str()) {
                $($(($group, $version, stringify!($kind)) => Some(of::<types::$module::$kind>(generator)),)*)*
                _ => None,
            }
        };
    }
    describe! {
        "" "v1" core: Binding ComponentStatus ConfigMap Endpoints Event LimitRange Namespace Node PersistentVolume
            PersistentVolumeClaim Pod PodTemplate ReplicationController ResourceQuota Secret Service ServiceAccount;
        "apiregistration.k8s.io" "v1" apiregistration: APIService;
        "apps" "v1" apps: ControllerRevision DaemonSet Deployment ReplicaSet StatefulSet;
        "events.k8s.io" "v1" events: Event;
        "authentication.k8s.io" "v1beta1" authentication: SelfSubjectReview;
        "authentication.k8s.io" "v1" authentication: SelfSubjectReview TokenRequest TokenReview;
        "authorization.k8s.io" "v1" authorization: LocalSubjectAccessReview SelfSubjectAccessReview
            SelfSubjectRulesReview SubjectAccessReview;
        "autoscaling" "v2" autoscaling_v2: HorizontalPodAutoscaler;
        "autoscaling" "v1" autoscaling: HorizontalPodAutoscaler Scale;
        "batch" "v1" batch: CronJob Job;
        "certificates.k8s.io" "v1" certificates: CertificateSigningRequest ClusterTrustBundle PodCertificateRequest;
        "networking.k8s.io" "v1" networking: IPAddress Ingress IngressClass NetworkPolicy ServiceCIDR;
        "policy" "v1" policy: Eviction PodDisruptionBudget;
        "rbac.authorization.k8s.io" "v1" rbac: ClusterRole ClusterRoleBinding Role RoleBinding;
        "storage.k8s.io" "v1" storage: CSIDriver CSINode CSIStorageCapacity StorageClass VolumeAttachment
            VolumeAttributesClass;
        "admissionregistration.k8s.io" "v1" admissionregistration: MutatingAdmissionPolicy
            MutatingAdmissionPolicyBinding MutatingWebhookConfiguration ValidatingAdmissionPolicy
            ValidatingAdmissionPolicyBinding ValidatingWebhookConfiguration;
        "apiextensions.k8s.io" "v1" apiextensions: CustomResourceDefinition;
        "scheduling.k8s.io" "v1" scheduling: PriorityClass;
        "coordination.k8s.io" "v1" coordination: Lease;
        "node.k8s.io" "v1" node: RuntimeClass;
        "discovery.k8s.io" "v1" discovery: EndpointSlice;
        "resource.k8s.io" "v1" resource: DeviceClass DeviceTaintRule ResourceClaim ResourceClaimTemplate
            ResourceSlice;
        "flowcontrol.apiserver.k8s.io" "v1" flowcontrol: FlowSchema PriorityLevelConfiguration;
        "storagemigration.k8s.io" "v1" storagemigration: StorageVersionMigration;
        "" "v1" meta: DeleteOptions Status;
    }
}

/// Adds `x-kubernetes-patch-strategy` and `-merge-key` from the table.
fn decorate_fields(definition: &str, schema: &mut Value) {
    let short = definition
        .strip_prefix("io.k8s.api.")
        .or_else(|| definition.strip_prefix("io.k8s.apimachinery.pkg.apis."))
        .unwrap_or(definition);
    let Some(message) = Table::get().named(short) else { return };
    let Some(properties) = schema.get_mut("properties").and_then(Value::as_object_mut) else { return };
    for field in message.fields() {
        if let Some(Value::Object(property)) = properties.get_mut(field.name) {
            decorate(property, field.patch);
        }
    }
}

fn decorate(property: &mut Map<String, Value>, patch: Patch) {
    let mut strategies = Vec::new();
    match patch.strategy {
        Strategy::Default => {}
        Strategy::Replace => strategies.push("replace"),
        Strategy::MergeSet => strategies.push("merge"),
        Strategy::MergeBy(key) => {
            strategies.push("merge");
            property.insert("x-kubernetes-patch-merge-key".into(), key.into());
        }
    }
    if patch.is_retain_keys {
        strategies.push("retainKeys");
    }
    if !strategies.is_empty() {
        property.insert("x-kubernetes-patch-strategy".into(), strategies.join(",").into());
    }
}

/// OpenAPI 3.0 ignores siblings of `$ref`, so a description requires an `allOf`.
fn wrap_references(schema: &mut Value) {
    match schema {
        Value::Object(map) => {
            if map.len() > 1 && map.get("$ref").is_some_and(Value::is_string) {
                let reference = map.shift_remove("$ref");
                map.insert("allOf".into(), json!([{"$ref": reference}]));
            }
            map.values_mut().for_each(wrap_references);
        }
        Value::Array(items) => items.iter_mut().for_each(wrap_references),
        _ => {}
    }
}

/// The Rust types require `metadata`, but clients need not send it.
fn drop_required_metadata(schema: &mut Value) {
    let Some(map) = schema.as_object_mut() else { return };
    if let Some(Value::Array(required)) = map.get_mut("required") {
        required.retain(|name| name != "metadata");
        if required.is_empty() {
            map.shift_remove("required");
        }
    }
}
