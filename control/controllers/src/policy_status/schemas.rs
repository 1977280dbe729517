//! Reads the types of a kind's fields from an OpenAPI v3 document, which built-in kinds, custom
//! resources and aggregated APIs all have.

use kontiki_schema::Gvk;
use kontiki_schema::structural::Schema;
use kontiki_schema::typed::apiextensions_v1::JSONSchemaProps;
use serde_json::{Map, Value, json};

use crate::limits;

/// The schema of a kind, with references resolved; `None` if the document does not describe it.
pub(crate) fn of_kind(document: &Value, gvk: &Gvk) -> Option<Schema> {
    let schemas = document["components"]["schemas"].as_object()?;
    let wanted = json!({"group": gvk.group, "version": gvk.version, "kind": gvk.kind});
    let is_wanted = |schema: &&Value| {
        schema["x-kubernetes-group-version-kind"]
            .as_array()
            .is_some_and(|all| all.contains(&wanted))
    };
    let root = schemas.values().find(is_wanted)?;

    let mut resolver = Resolver {
        schemas,
        enclosing: Vec::new(),
        nodes_left: limits::TYPE_CHECKED_FIELDS_MAX,
    };
    Schema::parse(&resolver.resolve(root)).ok()
}

struct Resolver<'a> {
    schemas: &'a Map<String, Value>,
    /// The schemas from the root to the current one.
    enclosing: Vec<&'a Value>,
    nodes_left: usize,
}

/// A schema whose values have the type `dyn`, with which no expression fails the check.
fn dynamic() -> Value {
    json!({"x-kubernetes-int-or-string": true})
}

impl<'a> Resolver<'a> {
    /// Keeps only what determines types.
    fn resolve(&mut self, schema: &'a Value) -> Value {
        let is_recursive = self
            .enclosing
            .iter()
            .any(|outer| std::ptr::eq(*outer, schema));
        if is_recursive
            || self.nodes_left == 0
            || self.enclosing.len() >= limits::TYPE_CHECKED_DEPTH_MAX
        {
            return dynamic();
        }

        self.nodes_left -= 1;
        self.enclosing.push(schema);
        // A reference with a description is wrapped in `allOf`.
        let own = JSONSchemaProps::of(schema);
        let resolved = match own.ref_().or_else(|| own.all_of().first()?.ref_()) {
            Some(reference) => {
                let target = self
                    .schemas
                    .get(reference.trim_start_matches("#/components/schemas/"));
                target.map_or_else(dynamic, |target| self.resolve(target))
            }
            None => self.resolve_parts(schema),
        };
        self.enclosing.pop();
        resolved
    }

    fn resolve_parts(&mut self, schema: &'a Value) -> Value {
        let own = JSONSchemaProps::of(schema);
        let is_int_or_string = own.format() == "int-or-string" || own.x_kubernetes_int_or_string();
        // A quantity is a string or a number.
        if is_int_or_string || (schema["type"].is_null() && own.one_of().json().is_array()) {
            return dynamic();
        }

        let mut resolved = json!({"type": schema["type"], "format": schema["format"]});
        for part in ["items", "additionalProperties"] {
            if schema[part].is_object() {
                resolved[part] = self.resolve(&schema[part]);
            }
        }

        if let Some(properties) = own.properties().json().as_object() {
            if properties.len() > self.nodes_left {
                return dynamic();
            }
            let properties = properties
                .iter()
                .map(|(name, property)| (name.clone(), self.resolve(property)));
            resolved["properties"] = Value::Object(properties.collect());
        }
        resolved
    }
}
