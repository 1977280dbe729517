//! Warns of what the node agents' proxy will not serve as an Ingress asks.

use std::collections::BTreeSet;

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
        &[(NETWORKING, "ingressclasses"), ("", "services")]
    }

    fn validate(&self, write: &Attributes<'_>, object: &Value, view: &dyn View) -> Result<(), ApiError> {
        if write.operation != Operation::Delete
            && write.is(NETWORKING, "ingresses")
            && let Ok(ingress) = Ingress::deserialize(object)
        {
            write.warnings.extend(warnings(&ingress, write.namespace, view));
        }
        Ok(())
    }
}

fn warnings(ingress: &Ingress, namespace: Option<&str>, view: &dyn View) -> Vec<String> {
    let classes = view.list(NETWORKING, "ingressclasses", None);
    let classes = Vec::from_iter(classes.iter().filter_map(|class| IngressClass::deserialize(class).ok()));
    if !OwnClasses::of(&classes).serve(ingress) {
        let exists = |name: &&String| classes.iter().any(|class| class.metadata.name.as_ref() == Some(*name));
        let missing =
            ingress.spec.as_ref().and_then(|spec| spec.ingress_class_name.as_ref()).filter(|name| !exists(name));
        return Vec::from_iter(missing.map(|name| {
            format!(
                "spec.ingressClassName has no effect yet: there is no IngressClass {name}; create it with the controller \
                 {CONTROLLER} to have the nodes serve it"
            )
        }));
    }
    let is_alias = |name: &&str| {
        view.get("", "services", namespace, name).is_some_and(|service| service["spec"]["type"] == "ExternalName")
    };
    let aliases = services(ingress).into_iter().filter(is_alias);
    let aliases =
        aliases.map(|name| format!("the Service {name} is an ExternalName, to which the proxy sends no requests"));
    annotation_warnings(ingress).into_iter().chain(aliases).collect()
}

fn services(ingress: &Ingress) -> BTreeSet<&str> {
    let Some(spec) = &ingress.spec else { return BTreeSet::new() };
    let paths = spec.rules.iter().flatten().flat_map(|rule| &rule.http).flat_map(|http| &http.paths);
    let backends = paths.map(|path| &path.backend).chain(&spec.default_backend);
    backends.filter_map(|backend| Some(backend.service.as_ref()?.name.as_str())).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::admission::test_cluster::Cluster;

    #[test]
    fn only_the_proxys_ingresses_and_missing_classes_get_warnings() {
        let cluster = Cluster::with("ingressclasses", "{metadata: {name: own}, spec: {controller: kontiki/ingress}}")
            .and("ingressclasses", "{metadata: {name: other}, spec: {controller: k8s.io/ingress-nginx}}")
            .and("services", "{metadata: {name: alias, namespace: team}, spec: {type: ExternalName}}");
        for (class, expected) in
            [("own", &["is not served", "is an ExternalName"][..]), ("other", &[]), ("nginx", &["no IngressClass"])]
        {
            let ingress = json!({
                "metadata": {"annotations": {"nginx.ingress.kubernetes.io/auth-type": "basic"}},
                "spec": {"ingressClassName": class, "defaultBackend": {"service": {"name": "alias"}}},
            });
            let found = warnings(&serde_json::from_value(ingress).unwrap(), Some("team"), &cluster);
            assert_eq!(found.len(), expected.len(), "{found:?}");
            assert!(found.iter().zip(expected).all(|(found, part)| found.contains(part)), "{found:?}");
        }
    }
}
