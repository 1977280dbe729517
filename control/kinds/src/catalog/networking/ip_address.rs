//! IPAddress: reserves a cluster IP for an object, usually a Service.

use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::networking_v1;
use serde_json::Value;

use crate::catalog::{Column, Strategy, addresses, checks, name_cell, published};

#[derive(Debug)]
pub(crate) struct IpAddress;

impl Strategy for IpAddress {
    fn has_generation(&self) -> bool {
        false
    }

    fn validate_name(&self, name: &str) -> Option<String> {
        addresses::canonical_address_error(name)
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Vec::new();
        let Some(parent) = networking_v1::IPAddress::of(object)
            .spec()
            .parent_ref()
            .present()
        else {
            return vec![FieldError::required("spec.parentRef", "")];
        };

        if !parent.group().is_empty() {
            checks::named(
                names::dns1123_subdomain,
                parent.group(),
                "spec.parentRef.group",
                &mut errors,
            );
        }
        checks::required_name(
            names::path_segment,
            parent.resource(),
            "spec.parentRef.resource",
            &mut errors,
        );
        checks::required_name(
            names::path_segment,
            parent.name(),
            "spec.parentRef.name",
            &mut errors,
        );
        checks::named(
            names::path_segment,
            parent.namespace(),
            "spec.parentRef.namespace",
            &mut errors,
        );
        errors
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        checks::immutable(new, old, &["spec.parentRef"])
    }

    fn columns(&self) -> &[Column] {
        published("IPAddress")
    }

    fn cells(&self, object: &Value, _now: &str) -> Vec<Value> {
        let parent = match networking_v1::IPAddress::of(object)
            .spec()
            .parent_ref()
            .present()
        {
            None => "<none>".to_owned(),
            Some(parent) => {
                let group = parent.group();
                let resource = parent.resource();
                let group = if group.is_empty() {
                    String::new()
                } else {
                    format!(".{group}")
                };
                let namespace = match parent.namespace() {
                    "" => String::new(),
                    namespace => format!("/{namespace}"),
                };
                format!(
                    "{}{namespace}/{}",
                    format!("{resource}{group}").to_lowercase(),
                    parent.name()
                )
            }
        };
        vec![name_cell(object), parent.into()]
    }
}

#[cfg(test)]
mod tests {
    use crate::catalog::kind;
    use crate::catalog::testing::{invalid, row};

    #[test]
    fn the_name_is_the_address() {
        let addresses = kind("networking.k8s.io", "ipaddresses");
        assert_eq!(addresses.strategy.validate_name("10.96.0.1"), None);
        assert!(addresses.strategy.validate_name("kubernetes").is_some());
        assert_eq!(
            invalid(addresses, "{spec: {}}"),
            "spec.parentRef: Required value"
        );
    }

    #[test]
    fn the_row_shows_the_owner() {
        let address = "{metadata: {name: 10.96.0.1}, spec: {parentRef: {resource: services, namespace: default, name: kubernetes}}}";
        assert_eq!(
            row(kind("networking.k8s.io", "ipaddresses"), address),
            "10.96.0.1 | services/default/kubernetes"
        );
    }
}
