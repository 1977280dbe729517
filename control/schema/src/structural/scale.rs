//! The `scale` subresource of custom resources: where their replicas are.

use serde_json::{Map, Value, json};

use super::errors;
use crate::status::FieldError;
use crate::typed::apiextensions_v1 as v1;

/// `subresources.scale` of a version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScalePaths {
    spec_replicas: String,
    status_replicas: String,
    label_selector: Option<String>,
}

/// A value at a path, or on the way to it, has another type. The text is Go's.
#[derive(Debug, thiserror::Error)]
#[error(
    "{path} accessor error: {} is of the type {}, expected {expected}",
    errors::go_value(found),
    errors::go_type(found)
)]
struct WrongType<'v> {
    path: String,
    found: &'v Value,
    expected: &'static str,
}

impl ScalePaths {
    /// `None` if the version has no `scale`.
    pub fn new(version: &Value) -> Option<Self> {
        let version = v1::CustomResourceDefinitionVersion::of(version);
        let scale = version.subresources().scale();
        let given = |path: &str| (!path.is_empty()).then(|| path.to_owned());
        Some(Self {
            spec_replicas: given(scale.spec_replicas_path())?,
            status_replicas: given(scale.status_replicas_path())?,
            label_selector: scale.label_selector_path().and_then(given),
        })
    }

    /// The `Scale` of an object. Without replicas in its spec, there is none.
    pub fn read(&self, object: &Value) -> Result<Value, String> {
        let replicas = at(object, &self.spec_replicas).and_then(Value::as_i64);
        let Some(replicas) = replicas else {
            return Err(format!(
                "the spec replicas field {:?} does not exist",
                self.spec_replicas
            ));
        };

        let metadata = &object["metadata"];
        let mut kept = Map::new();
        for name in [
            "name",
            "namespace",
            "uid",
            "resourceVersion",
            "creationTimestamp",
        ] {
            kept.extend(
                metadata
                    .get(name)
                    .map(|value| (name.to_owned(), value.clone())),
            );
        }

        let current = at(object, &self.status_replicas)
            .and_then(Value::as_i64)
            .unwrap_or_default();
        let mut status = json!({"replicas": current});
        if let Some(selector) = self
            .label_selector
            .as_deref()
            .and_then(|path| at(object, path)?.as_str())
        {
            status["selector"] = selector.into();
        }

        Ok(json!({
            "kind": "Scale", "apiVersion": "autoscaling/v1", "metadata": kept, "spec": {"replicas": replicas},
            "status": status,
        }))
    }

    /// Sets the replicas in an object's spec.
    pub fn write(&self, object: &mut Value, replicas: i64) {
        let mut value = object;
        for name in names(&self.spec_replicas) {
            if !value.is_object() {
                *value = json!({});
            }
            value = &mut value[name];
        }
        *value = replicas.into();
    }

    /// Checks the replicas and the selector of an object.
    pub fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Vec::new();
        for path in [&self.spec_replicas, &self.status_replicas] {
            let (replicas, why) = match typed(object, path, "int64", Value::as_i64) {
                Err(error) => (0, error.to_string()),
                Ok(Some(replicas)) if replicas < 0 => {
                    (replicas, "should be a non-negative integer".to_owned())
                }
                Ok(Some(replicas)) if replicas > i64::from(i32::MAX) => (
                    replicas,
                    format!("should be less than or equal to {}", i32::MAX),
                ),
                Ok(_) => continue,
            };
            errors.push(errors::invalid(path, &replicas.into(), &why));
        }

        if let Some(path) = &self.label_selector
            && let Err(error) = typed(object, path, "string", Value::as_str)
        {
            errors.push(errors::invalid(path, &"".into(), &error.to_string()));
        }
        errors
    }
}

/// The value at `path`, if there is one.
fn typed<'v, T>(
    object: &'v Value,
    path: &str,
    expected: &'static str,
    read: impl Fn(&'v Value) -> Option<T>,
) -> Result<Option<T>, WrongType<'v>> {
    let mut value = object;
    let mut walked = String::new();
    for name in names(path) {
        walked.extend([".", name]);
        value = match value.get(name) {
            Some(field) => field,
            None if value.is_object() || value.is_null() => return Ok(None),
            None => {
                return Err(WrongType {
                    path: walked,
                    found: value,
                    expected: "map[string]interface{}",
                });
            }
        };
    }
    read(value).map(Some).ok_or_else(|| WrongType {
        path: path.to_owned(),
        found: value,
        expected,
    })
}

fn names(path: &str) -> impl Iterator<Item = &str> {
    path.trim_start_matches('.').split('.')
}

fn at<'v>(object: &'v Value, path: &str) -> Option<&'v Value> {
    names(path).try_fold(object, |value, name| value.get(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_are_read_and_written_where_the_definition_says() {
        let paths = ScalePaths::new(&json!({"subresources": {"scale": {
            "specReplicasPath": ".spec.size", "statusReplicasPath": ".status.size", "labelSelectorPath": ".status.selector",
        }}}))
        .unwrap();
        let mut object =
            json!({"metadata": {"name": "a"}, "status": {"size": 2, "selector": "app=a"}});
        assert!(paths.read(&object).unwrap_err().contains("does not exist"));

        paths.write(&mut object, 3);
        let scale = paths.read(&object).unwrap();
        assert_eq!(scale["spec"], json!({"replicas": 3}));
        assert_eq!(scale["status"], json!({"replicas": 2, "selector": "app=a"}));

        paths.write(&mut object, -1);
        let errors = paths.validate(&object);
        assert_eq!(
            errors[0].message,
            "Invalid value: -1: should be a non-negative integer"
        );

        let errors = paths.validate(&json!({"status": {"selector": {"app": "a"}}}));
        let why = ".status.selector accessor error: map[app:a] is of the type map[string]interface {}, expected string";
        assert_eq!(
            errors,
            [errors::invalid(".status.selector", &"".into(), why)]
        );
    }
}
