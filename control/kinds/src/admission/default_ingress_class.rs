//! DefaultIngressClass: for Ingresses that name no class.

use kontiki_schema::status::ApiError;
use kontiki_schema::typed::networking_v1;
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
        let given = networking_v1::Ingress::of(object);
        let has_class = given.spec().ingress_class_name().is_some()
            || given
                .metadata()
                .annotations()
                .contains_key(ingress::CLASS_ANNOTATION);
        if !write.creates(GROUP, "ingresses") || has_class {
            return Ok(());
        }

        let is_default = |class: &&Value| ingress_class::is_default(class);
        let classes = view.list(GROUP, "ingressclasses", None);
        if let Some(name) = newest(classes.iter().filter(is_default)) {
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
