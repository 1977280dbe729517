//! The behaviour of custom resources in one version, which follows from its schema.

use std::borrow::Cow;
use std::sync::OnceLock;

use bytes::Bytes;
use kontiki_schema::status::{ApiError, FieldError};
use kontiki_schema::structural::{self, Columns, Origin, Rules, ScalePaths, Schema};
use kontiki_schema::typed::apiextensions_v1 as v1;
use serde_json::Value;

use super::ConversionWebhook;
use crate::catalog::json_fields::{drop_status, keep_field};
use crate::catalog::{
    Column, Context, NAME_COLUMN, Strategy, Target, age, group_version, name_cell,
};

/// A version of a custom resource. The schema is compiled when it is first needed, because many are
/// never used.
#[derive(Debug)]
pub struct CustomResource {
    /// `test.io/v1`.
    api_version: String,
    /// That of stored objects.
    stored_api_version: String,
    version: String,
    list_kind: String,
    /// UID and generation of the definition.
    identity: String,
    /// Converts from and to other versions.
    webhook: Option<ConversionWebhook>,
    /// The CustomResourceDefinition as JSON.
    definition: Bytes,
    compiled: OnceLock<Compiled>,
}

#[derive(Debug)]
struct Compiled {
    schema: Schema,
    rules: Rules,
    has_status: bool,
    scale: Option<ScalePaths>,
    columns: Vec<Column>,
    cells: Columns,
    /// Paths of the selectable fields: `.spec.color`.
    selectable: Vec<String>,
    /// Of a deprecated version; empty for the usual warning.
    deprecation: Option<String>,
}

impl CustomResource {
    pub(super) fn new(
        group: &str,
        version: &str,
        storage: &str,
        list_kind: &str,
        identity: String,
        webhook: Option<ConversionWebhook>,
        definition: Bytes,
    ) -> Self {
        Self {
            api_version: group_version(group, version),
            stored_api_version: group_version(group, storage),
            version: version.to_owned(),
            list_kind: list_kind.to_owned(),
            identity,
            webhook,
            definition,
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

    /// The entry of this version in `spec.versions`.
    pub fn version(&self) -> Value {
        let definition: Value =
            serde_json::from_slice(&self.definition).expect("definitions are JSON");
        let spec = v1::CustomResourceDefinition::of(&definition).spec();
        let found = spec.versions().iter().find(|it| it.name() == self.version);
        found.map_or(Value::Null, |it| it.json().clone())
    }

    /// Warning for each request to a deprecated version.
    pub fn deprecation(&self, kind: &str) -> Option<String> {
        match self.compiled().deprecation.as_deref()? {
            "" => Some(format!("{} {kind} is deprecated", self.api_version)),
            warning => Some(warning.to_owned()),
        }
    }

    fn compiled(&self) -> &Compiled {
        self.compiled.get_or_init(|| Compiled::new(&self.version()))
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
}

impl Compiled {
    fn new(version: &Value) -> Self {
        let typed = v1::CustomResourceDefinitionVersion::of(version);
        // Checked when the definition was written.
        let schema = Schema::parse(typed.schema().open_apiv3_schema().json()).unwrap_or_default();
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
            schema,
        }
    }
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
        object["apiVersion"] = self.api_version.as_str().into();
        let schema = &self.compiled().schema;
        // What is malformed in the store is dropped, so there is no error to report.
        let _ = structural::decode(object, schema, Origin::Store);
        structural::apply_defaults(object, schema);
    }

    fn convert_to_storage(&self, object: &mut Value) {
        object["apiVersion"] = self.stored_api_version.as_str().into();
    }

    fn scale(&self, object: &Value) -> Option<Value> {
        self.compiled().scale.as_ref()?.read(object).ok()
    }

    fn apply_scale(&self, object: &mut Value, scale: &Value) -> Result<(), ApiError> {
        let replicas = scale["spec"]["replicas"].as_i64().unwrap_or_default();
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
