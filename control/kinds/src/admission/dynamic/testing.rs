//! A cluster of a few objects, and writes to it.

use serde_json::Value;

use crate::admission::{Attributes, Operation, View, Warnings};
use crate::catalog::json_fields::meta;
use crate::catalog::{User, kind, kinds};

#[derive(Default)]
pub(crate) struct Cluster(Vec<Value>);

impl Cluster {
    pub(crate) fn with(objects: impl IntoIterator<Item = Value>) -> Self {
        Self(objects.into_iter().collect())
    }
}

impl View for Cluster {
    fn get(
        &self,
        group: &str,
        resource: &str,
        namespace: Option<&str>,
        name: &str,
    ) -> Option<Value> {
        self.list(group, resource, namespace)
            .into_iter()
            .find(|object| meta(object, "name") == name)
    }

    fn list(&self, group: &str, resource: &str, namespace: Option<&str>) -> Vec<Value> {
        let kind = kind(group, resource);
        let is_in = |object: &&Value| {
            object["kind"] == kind.kind
                && namespace.is_none_or(|wanted| meta(object, "namespace") == wanted)
        };
        self.0.iter().filter(is_in).cloned().collect()
    }
}

/// Creates an object `a` in the namespace `default`.
pub(crate) fn write<T>(group: &str, resource: &str, then: impl FnOnce(&Attributes<'_>) -> T) -> T {
    let kind = kinds()
        .iter()
        .find(|kind| kind.group == group && kind.resource == resource)
        .expect("a built-in kind");
    let user = User::new("ann", vec!["dev".to_owned()]);
    then(&Attributes {
        operation: Operation::Create,
        kind,
        subresource: "",
        namespace: kind.namespaced.then_some("default"),
        name: "a",
        user: &user,
        old: None,
        dry_run: false,
        options: &Value::Null,
        warnings: &Warnings::default(),
        audit: &Default::default(),
    })
}
