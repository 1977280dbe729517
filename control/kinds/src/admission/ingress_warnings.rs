//! Warns of what the node agents' proxy will not serve as an Ingress asks.

use kontiki_rules::ingress::{CONTROLLER, Ingress, IngressClass, OwnClasses, annotation_warnings};
use kontiki_schema::status::ApiError;
use serde::Deserialize as _;
use serde_json::Value;

use super::{Attributes, Operation, Plugin, View};

const NETWORKING: &str = "networking.k8s.io";

#[derive(Debug)]
pub struct IngressWarnings;

impl Plugin for IngressWarnings {
    fn name(&self) -> &'static str {
        "IngressWarnings"
    }

    fn reads(&self) -> &'static [(&'static str, &'static str)] {
        &[(NETWORKING, "ingressclasses")]
    }

    fn validate(
        &self,
        write: &Attributes<'_>,
        object: &Value,
        view: &dyn View,
    ) -> Result<(), ApiError> {
        if write.operation != Operation::Delete
            && write.is(NETWORKING, "ingresses")
            && let Ok(ingress) = Ingress::deserialize(object)
        {
            write.warnings.extend(warnings(&ingress, view));
        }
        Ok(())
    }
}

fn warnings(ingress: &Ingress, view: &dyn View) -> Vec<String> {
    let classes = view.list(NETWORKING, "ingressclasses", None);
    let classes: Vec<_> = classes
        .iter()
        .filter_map(|class| IngressClass::deserialize(class).ok())
        .collect();
    if !OwnClasses::of(&classes).serve(ingress) {
        let exists = |name: &&String| {
            classes
                .iter()
                .any(|class| class.metadata.name.as_ref() == Some(*name))
        };
        let missing = ingress
            .spec
            .as_ref()
            .and_then(|spec| spec.ingress_class_name.as_ref())
            .filter(|name| !exists(name));
        return Vec::from_iter(missing.map(|name| {
            format!(
                "spec.ingressClassName has no effect yet: there is no IngressClass {name}; create it with the controller \
                 {CONTROLLER} to have the nodes serve it"
            )
        }));
    }

    annotation_warnings(ingress)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::admission::test_cluster::Cluster;

    #[test]
    fn only_the_proxys_ingresses_and_missing_classes_get_warnings() {
        let cluster = Cluster::with(
            "ingressclasses",
            "{metadata: {name: own}, spec: {controller: kontiki/ingress}}",
        )
        .and(
            "ingressclasses",
            "{metadata: {name: other}, spec: {controller: k8s.io/ingress-nginx}}",
        );
        for (class, expected) in [
            ("own", &["is not served"][..]),
            ("other", &[]),
            ("nginx", &["no IngressClass"]),
        ] {
            let ingress = json!({
                "metadata": {"annotations": {"nginx.ingress.kubernetes.io/auth-type": "basic"}},
                "spec": {"ingressClassName": class, "defaultBackend": {"service": {"name": "web"}}},
            });
            let found = warnings(&serde_json::from_value(ingress).unwrap(), &cluster);
            assert_eq!(found.len(), expected.len(), "{found:?}");
            assert!(
                found
                    .iter()
                    .zip(expected)
                    .all(|(found, part)| found.contains(part)),
                "{found:?}"
            );
        }
    }
}
