//! The behaviour of custom resources in one version, which follows from its schema.

use std::borrow::Cow;
use std::sync::{Arc, OnceLock};

use kontiki_schema::status::{ApiError, FieldError};
use kontiki_schema::structural::{self, Columns, Origin, Rules, ScalePaths, Schema};
use kontiki_schema::typed::{self, Items, TypeMeta, apiextensions_v1 as v1, autoscaling_v1};
use serde_json::{Value, json};

use super::ConversionWebhook;
use super::schemas::Schemas;
use super::version::by_preference;
use crate::catalog::json_fields::{drop_status, keep_field, remove};
use crate::catalog::{
    Column, Context, NAME_COLUMN, Strategy, Target, age, group_version, metadata, name_cell,
};

/// A version of a custom resource. The schema is compiled when it is first needed, because many are
/// never used.
#[derive(Debug)]
pub struct CustomResource {
    /// `test.io/v1`.
    api_version: String,
    /// The API version of stored objects.
    stored_api_version: String,
    version: String,
    list_kind: String,
    /// UID and generation of the definition.
    identity: String,
    /// Converts from and to other versions.
    webhook: Option<ConversionWebhook>,
    schemas: Arc<Schemas>,
    compiled: OnceLock<Compiled>,
}

#[derive(Debug)]
struct Compiled {
    schema: Arc<Schema>,
    rules: Rules,
    has_status: bool,
    scale: Option<ScalePaths>,
    columns: Vec<Column>,
    cells: Columns,
    /// Paths of the selectable fields: `.spec.color`.
    selectable: Vec<String>,
    /// The warning of a deprecated version. It is empty for the usual warning.
    deprecation: Option<String>,
    /// The best version that is newer, served and not deprecated.
    successor: Option<String>,
}

impl CustomResource {
    pub(super) fn new(
        group: &str,
        version: &str,
        storage: &str,
        list_kind: &str,
        identity: String,
        webhook: Option<ConversionWebhook>,
        schemas: Arc<Schemas>,
    ) -> Self {
        Self {
            api_version: group_version(group, version),
            stored_api_version: group_version(group, storage),
            version: version.to_owned(),
            list_kind: list_kind.to_owned(),
            identity,
            webhook,
            schemas,
            compiled: OnceLock::new(),
        }
    }

    /// Brings the body of a request into the form of the schema. Returns its strict decoding
    /// errors.
    ///
    /// # Errors
    /// The message for malformed metadata.
    pub fn decode(&self, object: &mut Value) -> Result<Vec<String>, String> {
        structural::decode(object, &self.compiled().schema, Origin::Request)
    }

    pub fn list_kind(&self) -> &str {
        &self.list_kind
    }

    /// Changes with the definition.
    pub fn identity(&self) -> &str {
        &self.identity
    }

    /// What converts objects between versions, unless they only differ in their `apiVersion`.
    pub fn webhook(&self) -> Option<&ConversionWebhook> {
        self.webhook.as_ref()
    }

    /// API version of new objects in the store.
    pub fn stored_api_version(&self) -> &str {
        &self.stored_api_version
    }

    pub fn schema(&self) -> &Schema {
        &self.compiled().schema
    }

    /// The schema of any version of the definition, served or not.
    pub fn schema_in(&self, api_version: &str) -> Option<&Schema> {
        self.schemas.get(api_version).map(Arc::as_ref)
    }

    /// Whether objects are stored in another version than this one.
    pub fn is_stored_otherwise(&self) -> bool {
        self.api_version != self.stored_api_version
    }

    /// Prunes a stored object, and defaults it by the version that it is stored in, so that all
    /// versions show the same values. Comes before any conversion.
    pub fn decode_stored(&self, object: &mut Value) {
        let stored = self
            .schema_in(TypeMeta::of(object).api_version())
            .unwrap_or_else(|| self.schema());
        // Releases up to 0.4.0 stored the fields of the version that was written, even those that
        // the storage version lacks. They stay readable in a version that has them.
        let known = if self.webhook.is_some() {
            stored
        } else {
            self.schema()
        };

        // Defaults first, because those of embedded metadata may have unknown fields.
        structural::apply_defaults(object, stored);
        // What is malformed in the store is dropped, so there is no error to report.
        let _ = structural::decode(object, known, Origin::Store);

        typed::edit_metadata(object).generation().set_default(1);
    }

    /// The last step of a conversion, and the only one without a webhook. It sets no defaults.
    pub fn finish_conversion(&self, object: &mut Value, api_version: &str) {
        TypeMeta::edit(object).api_version().set(api_version);
        if let Some(schema) = self.schema_in(api_version) {
            structural::prune(object, schema);
            structural::prune_nulls(object, schema);
        }
    }

    /// Sets defaults in the part that an update can change. The rest has those of the stored
    /// version, and must stay as it is.
    pub(crate) fn default_update(&self, object: &mut Value, target: Target) {
        if !self.compiled().has_status {
            return self.default(object);
        }

        let mut status = remove(object, "status");
        if target == Target::Status {
            let mut part = json!({});
            if let Some(status) = status {
                part["status"] = status;
            }
            self.default(&mut part);
            status = remove(&mut part, "status");
        } else {
            self.default(object);
        }

        match status {
            Some(status) => object["status"] = status,
            None => drop_status(object),
        }
    }

    /// The entry of this version in `spec.versions`.
    pub fn version(&self) -> Value {
        self.find_version(&self.schemas.versions()).clone()
    }

    fn find_version<'a>(&self, versions: &'a Value) -> &'a Value {
        let mut all = versions.as_array().into_iter().flatten();
        all.find(|version| v1::CustomResourceDefinitionVersion::of(version).name() == self.version)
            .unwrap_or(&Value::Null)
    }

    /// Warning for each request to a deprecated version.
    pub fn deprecation(&self, kind: &str) -> Option<String> {
        let Compiled {
            deprecation,
            successor,
            ..
        } = self.compiled();
        let own = &self.api_version;

        Some(match (deprecation.as_deref()?, successor) {
            ("", None) => format!("{own} {kind} is deprecated"),
            ("", Some(successor)) => {
                let (group, _) = own.split_once('/')?;
                format!("{own} {kind} is deprecated; use {group}/{successor} {kind}")
            }
            (warning, _) => warning.to_owned(),
        })
    }

    fn compiled(&self) -> &Compiled {
        self.compiled.get_or_init(|| Compiled::new(self))
    }

    /// Validates an object, or the update of `old`, and returns all errors. Its metadata has
    /// `errors`.
    pub(crate) fn validate_all(
        &self,
        errors: Vec<FieldError>,
        object: &Value,
        old: Option<&Value>,
    ) -> Vec<FieldError> {
        let Compiled {
            schema,
            rules,
            scale,
            ..
        } = self.compiled();
        structural::validate_further(errors, object, schema, rules, scale.as_ref(), old)
    }

    /// Works like [`Self::validate_all`], for an update that changes nothing but the status.
    pub(crate) fn validate_status(
        &self,
        errors: Vec<FieldError>,
        object: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        let Compiled {
            schema,
            rules,
            scale,
            ..
        } = self.compiled();
        structural::validate_status(errors, object, schema, rules, scale.as_ref(), old)
    }
}

impl Compiled {
    fn new(resource: &CustomResource) -> Self {
        let versions = resource.schemas.versions();
        let version = resource.find_version(&versions);
        let typed = v1::CustomResourceDefinitionVersion::of(version);
        let schema = resource
            .schemas
            .get(&resource.api_version)
            .cloned()
            .unwrap_or_default();

        let cells = Columns::new(version);
        let columns = cells.definitions().map(column);
        Self {
            rules: Rules::compile(&schema),
            has_status: typed.subresources().status().is_present(),
            scale: ScalePaths::new(version),
            columns: std::iter::once(NAME_COLUMN).chain(columns).collect(),
            cells,
            selectable: typed
                .selectable_fields()
                .iter()
                .map(|f| f.json_path().to_owned())
                .collect(),
            deprecation: typed
                .deprecated()
                .then(|| typed.deprecation_warning().unwrap_or_default().to_owned()),
            successor: successor(&versions, typed.name()),
            schema,
        }
    }
}

fn successor(versions: &Value, of: &str) -> Option<String> {
    Items::<v1::CustomResourceDefinitionVersion<'_>>::of(versions)
        .iter()
        .filter(|version| version.served() && !version.deprecated())
        .map(|version| version.name())
        .min_by(|a, b| by_preference(a, b))
        .filter(|best| by_preference(best, of).is_lt())
        .map(str::to_owned)
}

fn column(definition: &Value) -> Column {
    let column = v1::CustomResourceColumnDefinition::of(definition);
    Column {
        name: column.name().to_owned().into(),
        kind: column.type_().to_owned().into(),
        format: column.format().to_owned().into(),
        description: column.description().to_owned().into(),
        priority: column.priority().try_into().unwrap_or_default(),
    }
}

impl Strategy for CustomResource {
    fn custom(&self) -> Option<&CustomResource> {
        Some(self)
    }

    fn default(&self, object: &mut Value) {
        structural::apply_defaults(object, &self.compiled().schema);
    }

    fn prepare_for_create(&self, object: &mut Value, _ctx: &Context) {
        if self.compiled().has_status {
            drop_status(object);
        }
    }

    fn prepare_for_update(&self, new: &mut Value, old: &Value, _ctx: &Context) {
        if self.compiled().has_status {
            keep_field(new, old, "status");
        }
    }

    fn status_writes_metadata(&self) -> bool {
        false
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        self.validate_all(Vec::new(), object, None)
    }

    fn validate_change(&self, new: &Value, old: &Value, _target: Target) -> Vec<FieldError> {
        self.validate_all(Vec::new(), new, Some(old))
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        metadata::finalizer_warnings(object, &Value::Null)
    }

    fn update_warnings(&self, new: &Value, old: &Value) -> Vec<String> {
        metadata::finalizer_warnings(new, old)
    }

    /// Any change outside the metadata counts. The status has been restored before, if it has its
    /// own endpoint.
    fn bumps_generation(&self, new: &Value, old: &Value) -> bool {
        let parts = |object: &Value| {
            let mut parts = object.as_object().cloned().unwrap_or_default();
            parts.shift_remove("metadata");
            parts
        };
        parts(new) != parts(old)
    }

    fn allows_unconditional_update(&self) -> bool {
        false
    }

    fn convert_from_storage(&self, object: &mut Value) {
        // With a webhook, the server has decoded the object before it called that.
        if self.webhook.is_none() {
            self.decode_stored(object);
            if TypeMeta::of(object).api_version() == self.api_version {
                return;
            }
        }
        self.finish_conversion(object, &self.api_version);
    }

    fn convert_to_storage(&self, object: &mut Value) {
        if self.is_stored_otherwise() {
            self.finish_conversion(object, &self.stored_api_version);
        }
    }

    fn scale(&self, object: &Value) -> Option<Value> {
        self.compiled().scale.as_ref()?.read(object).ok()
    }

    fn apply_scale(&self, object: &mut Value, scale: &Value) -> Result<(), ApiError> {
        let replicas = autoscaling_v1::Scale::of(scale).spec().replicas();
        if let Some(scale) = &self.compiled().scale {
            scale.write(object, replicas);
        }
        Ok(())
    }

    fn columns(&self) -> &[Column] {
        &self.compiled().columns
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let mut cells = vec![name_cell(object)];
        cells.extend(
            self.compiled()
                .cells
                .cells(object, |then| age::since(then, now)),
        );
        cells
    }

    fn selectable_fields(&self, object: &Value) -> Vec<(Cow<'static, str>, String)> {
        let field = |path: &String| {
            let name = path.trim_start_matches('.');
            let value = name
                .split('.')
                .try_fold(object, |value, name| value.get(name));
            let shown = match value {
                None | Some(Value::Null) => String::new(),
                Some(Value::String(text)) => text.clone(),
                Some(other) => other.to_string(),
            };
            (Cow::Owned(name.to_owned()), shown)
        };
        self.compiled().selectable.iter().map(field).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes a version of a definition whose storage version `v1` lacks the field `color` of `v2`.
    fn widgets(version: &str) -> CustomResource {
        let with = |name: &str, properties: Value| json!({"name": name, "schema": {"openAPIV3Schema": {"type": "object", "properties": properties}}});
        let versions = [
            with("v1", json!({})),
            with("v2", json!({"color": {"type": "string"}})),
        ];
        let definition = json!({"spec": {"versions": versions}}).to_string();

        let api_versions = ["a.example/v1", "a.example/v2"].map(str::to_owned);
        let schemas = Arc::new(Schemas::new(definition.into(), api_versions.into_iter()));
        CustomResource::new(
            "a.example",
            version,
            "v1",
            "WidgetList",
            String::new(),
            None,
            schemas,
        )
    }

    #[test]
    fn a_field_that_an_older_release_has_stored_stays_readable() {
        for (version, expected) in [("v1", json!(null)), ("v2", json!("red"))] {
            let mut stored =
                json!({"apiVersion": "a.example/v1", "metadata": {"name": "w"}, "color": "red"});
            widgets(version).convert_from_storage(&mut stored);
            assert_eq!(stored["color"], expected, "{version}");
        }
    }
}
