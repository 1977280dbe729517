//! The columns that `kubectl get` shows for custom resources.

use serde_json::{Value, json};

use super::errors::go_float;
use super::json_path::JsonPath;
use crate::typed::apiextensions_v1 as v1;

/// The columns after the name.
#[derive(Clone, Debug)]
pub struct Columns(Vec<Column>);

#[derive(Clone, Debug)]
struct Column {
    definition: Value,
    type_: ColumnType,
    path: JsonPath,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ColumnType {
    Integer,
    Number,
    Boolean,
    String,
    Date,
}

impl Columns {
    /// The `additionalPrinterColumns` of a version, or the age if there are none. Like upstream,
    /// drops an invalid path and all columns after it.
    pub fn new(version: &Value) -> Self {
        let age = json!({
            "name": "Age",
            "type": "date",
            "jsonPath": ".metadata.creationTimestamp",
            "description": "CreationTimestamp is a timestamp representing the server time when this object was created. \
                            It is not guaranteed to be set in happens-before order across separate operations. Clients \
                            may not set this value. It is represented in RFC3339 form and is in UTC.\n\nPopulated by \
                            the system. Read-only. Null for lists. More info: \
                            https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#metadata",
        });
        let given = v1::CustomResourceDefinitionVersion::of(version).additional_printer_columns();
        match given.as_slice() {
            [] => Self(Column::new(&age).into_iter().collect()),
            columns => Self(columns.iter().map_while(Column::new).collect()),
        }
    }

    /// `columnDefinitions` of a table, without that of the name.
    pub fn definitions(&self) -> impl Iterator<Item = &Value> {
        self.0.iter().map(|column| &column.definition)
    }

    /// The cells of an object. `age` turns a time into the time since then.
    pub fn cells(&self, object: &Value, age: impl Fn(&str) -> String) -> Vec<Value> {
        self.0
            .iter()
            .map(|column| column.cell(object, &age))
            .collect()
    }
}

impl Column {
    fn new(column: &Value) -> Option<Self> {
        let column = v1::CustomResourceColumnDefinition::of(column);
        let json_path = column.json_path();
        let description = match column.description() {
            "" => format!("Custom resource definition column (in JSONPath format): {json_path}"),
            text => text.to_owned(),
        };
        let type_ = match column.type_() {
            "integer" => ColumnType::Integer,
            "number" => ColumnType::Number,
            "boolean" => ColumnType::Boolean,
            "date" => ColumnType::Date,
            _ => ColumnType::String,
        };

        let definition = json!({
            "name": column.name(),
            "type": column.type_(),
            "format": column.format(),
            "description": description,
            "priority": column.priority(),
        });
        Some(Self {
            definition,
            type_,
            path: JsonPath::parse(json_path)?,
        })
    }

    fn cell(&self, object: &Value, age: impl Fn(&str) -> String) -> Value {
        let Some(value) = self.path.first(object) else {
            return Value::Null;
        };
        match (self.type_, value) {
            (ColumnType::String, value) => text(value).into(),
            (ColumnType::Integer, Value::Number(number)) => number
                .as_i64()
                .or_else(|| number.as_f64().map(|number| number as i64))
                .into(),
            (ColumnType::Number, Value::Number(_)) | (ColumnType::Boolean, Value::Bool(_)) => {
                value.clone()
            }
            (ColumnType::Date, Value::String(text)) => match text.parse::<jiff::Timestamp>() {
                Ok(_) => age(text).into(),
                Err(_) => "<invalid>".into(),
            },
            _ => Value::Null,
        }
    }
}

fn text(value: &Value) -> String {
    match value {
        Value::Null => "<no value>".to_owned(),
        Value::String(text) => text.clone(),
        Value::Number(number) if number.is_f64() => {
            number.as_f64().map(go_float).unwrap_or_default()
        }
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_have_the_type_of_their_column() {
        let column =
            |type_: &str, path: &str| json!({"name": "x", "type": type_, "jsonPath": path});
        let columns = Columns::new(&json!({"additionalPrinterColumns": [
            column("string", ".spec.list"), column("integer", ".spec.n"), column("integer", ".spec.s"),
            column("date", ".metadata.creationTimestamp"), column("date", ".spec.s"), column("string", ".spec.none"),
        ]}));
        let object = json!({
            "metadata": {"creationTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {"list": ["a"], "n": 3.7, "s": "text"},
        });
        let cells = columns.cells(&object, |time| format!("since {time}"));

        assert_eq!(
            json!(cells),
            json!([
                "[\"a\"]",
                3,
                null,
                "since 2026-01-01T00:00:00Z",
                "<invalid>",
                null
            ])
        );
    }

    #[test]
    fn the_age_is_shown_by_default() {
        let names: Vec<Value> = Columns::new(&json!({}))
            .definitions()
            .map(|d| d["name"].clone())
            .collect();
        assert_eq!(names, ["Age"]);
    }
}
