//! DefaultIngressClass: for Ingresses that name no class.

use kontiki_schema::status::ApiError;
use serde_json::Value;

use super::default_storage_class::newest;
use super::{Attributes, Plugin, View};
use crate::catalog::json_fields::{object_mut, set};
use crate::catalog::networking::{ingress, ingress_class};

const GROUP: &str = "networking.k8s.io";

#[derive(Debug)]
pub struct DefaultIngressClass;

impl Plugin for DefaultIngressClass {
    fn name(&self) -> &'static str {
        "DefaultIngressClass"
    }

    fn reads(&self) -> &'static [(&'static str, &'static str)] {
        &[(GROUP, "ingressclasses")]
    }

    fn mutate(
        &self,
        write: &Attributes<'_>,
        object: &mut Value,
        view: &dyn View,
    ) -> Result<(), ApiError> {
        let has_class = object["spec"]
            .get("ingressClassName")
            .is_some_and(Value::is_string)
            || object["metadata"]["annotations"]
                .get(ingress::CLASS_ANNOTATION)
                .is_some();
        if !write.creates(GROUP, "ingresses") || has_class {
            return Ok(());
        }
        let is_default = |class: &&Value| {
            class["metadata"]["annotations"][ingress_class::DEFAULT_ANNOTATION] == "true"
        };
        if let Some(name) = newest(
            view.list(GROUP, "ingressclasses", None)
                .iter()
                .filter(is_default),
        ) {
            object_mut(object, "spec");
            set(object, "/spec", "ingressClassName", name);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::DefaultIngressClass;
    use crate::admission::test_cluster::{Cluster, admitted};

    #[test]
    fn ingresses_get_the_default_class() {
        let cluster = Cluster::with("ingressclasses", "{metadata: {name: a}}").and(
            "ingressclasses",
            "{metadata: {name: b, annotations: {ingressclass.kubernetes.io/is-default-class: 'true'}}}",
        );
        let ingress = |text: &str| admitted(&DefaultIngressClass, &cluster, "ingresses", text);
        assert!(ingress("{metadata: {name: i}}").contains("ingressClassName: b"));
        let annotated = "{metadata: {name: i, annotations: {kubernetes.io/ingress.class: a}}}";
        assert!(!ingress(annotated).contains("ingressClassName"));
    }
}
