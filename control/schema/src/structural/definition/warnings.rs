//! What is accepted in a schema although it has no effect, or not everywhere.

use std::collections::HashSet;

use serde_json::Value;

use super::Definition;
use crate::structural::formats;
use crate::structural::props::{Junctor, Props};
use crate::structural::schema::{ListType, Type};

/// `Warning` headers for a definition. Those that `old` already caused are not repeated.
pub fn definition_warnings(definition: &Value, old: Option<&Value>) -> Vec<String> {
    let before: HashSet<String> = old.into_iter().flat_map(warnings).collect();
    let mut warnings = warnings(definition);
    warnings.retain(|warning| !before.contains(warning));
    warnings
}

fn warnings(definition: &Value) -> Vec<String> {
    let mut warnings = Vec::new();
    for version in Definition::of(definition).spec().versions() {
        walk(version.schema().open_apiv3_schema(), &mut warnings);
    }
    warnings.sort_unstable();
    warnings.dedup();
    warnings
}

fn walk(schema: Props<'_>, warnings: &mut Vec<String>) {
    let format = schema.format();
    let is_known = match schema.type_() {
        "" | "string" => formats::is_known(format),
        "integer" => matches!(format, "int32" | "int64"),
        "number" => matches!(format, "float" | "double"),
        _ => false,
    };
    if !format.is_empty() && !is_known {
        warnings.push(format!("unrecognized format {format:?}"));
    }

    if let Some(item) = schema.item() {
        let is_compound = matches!(item.known_type(), Type::Object | Type::Array);
        if schema.list_type() == Some(ListType::Set) && is_compound {
            let type_ = item.type_();
            warnings.push(format!(
                "x-kubernetes-list-type: set for items of type {type_:?} is not supported by server-side apply or CEL \
                 validation rules"
            ));
        }
        walk(item, warnings);
    }

    let properties = schema.declared_properties().map(|(_, property)| property);
    for nested in properties
        .chain(schema.negated())
        .chain(schema.additional_schema())
    {
        walk(nested, warnings);
    }
    for junctor in Junctor::ALL {
        for (_, operand) in schema.operands(junctor) {
            walk(operand, warnings);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn formats_without_effect_are_named_once() {
        let definition = |format: &str| {
            json!({"spec": {"versions": [{"schema": {"openAPIV3Schema": {"properties": {
                "a": {"type": "string", "format": format},
                "b": {"type": "string", "format": "date-time"},
                "c": {"type": "integer", "format": "int32"},
            }}}}]}})
        };
        let odd = definition("color");

        assert_eq!(
            definition_warnings(&odd, None),
            ["unrecognized format \"color\""]
        );
        assert!(definition_warnings(&odd, Some(&odd)).is_empty());
        assert!(definition_warnings(&definition("uuid"), None).is_empty());
    }
}
