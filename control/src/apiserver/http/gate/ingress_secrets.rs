//! The certificates and passwords of Ingresses, which all node agents may read because any of them
//! serves requests.

use kontiki_auth::authorization::node::mentions;
use kontiki_auth::authorization::{Attributes, ResourceRequest};
use kontiki_kinds::catalog::kind;
use kontiki_rules::ingress::{Access, CLASS_ANNOTATION, Class, DEFAULT_ANNOTATION, OwnClasses};
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::{self, networking_v1};
use serde_json::{Value, json};

use super::Gate;

const GROUP: &str = "networking.k8s.io";

/// Namespace and name of the Secret that the request reads.
pub(crate) fn secret_of<'a>(request: &Attributes<'a>) -> Option<(&'a str, &'a str)> {
    match request {
        Attributes::Resource(ResourceRequest {
            verb: "get",
            group: "",
            resource: "secrets",
            subresource: "",
            namespace,
            name,
            ..
        }) => Some((namespace, name)),
        _ => None,
    }
}

impl Gate {
    /// Whether the request reads a Secret that an Ingress of the agents names in `spec.tls` or for
    /// basic authentication.
    pub(crate) fn reads_ingress_secret(&self, request: &Attributes<'_>) -> bool {
        let Some((namespace, secret)) = secret_of(request) else {
            return false;
        };

        let ingresses = self.api.cache(kind(GROUP, "ingresses"));
        // Every node asks for every such Secret. Ingresses that do not mention its name are not
        // parsed.
        let named = ingresses
            .within(Some(namespace), None)
            .into_iter()
            .filter(|entry| mentions(&entry.json, secret));
        let mut named = named
            .map(|entry| ingresses.parsed(&entry))
            .filter(|ingress| names(ingress, secret))
            .peekable();
        if named.peek().is_none() {
            return false;
        }

        let classes: Vec<Value> = self
            .api
            .cache(kind(GROUP, "ingressclasses"))
            .all()
            .iter()
            .map(|entry| entry.object())
            .collect();
        let classes = OwnClasses::new(classes.iter().map(|class| Class {
            name: typed::metadata(class).name(),
            controller: networking_v1::IngressClass::of(class).spec().controller(),
            is_default: typed::metadata(class).annotations().get(DEFAULT_ANNOTATION)
                == Some("true"),
        }));

        named.any(|ingress| {
            let ingress = networking_v1::Ingress::of(&ingress);
            let annotation = ingress.metadata().annotations().get(CLASS_ANNOTATION);
            classes.include(ingress.spec().ingress_class_name(), annotation)
        })
    }

    /// Waits until a decision of [`Self::reads_ingress_secret`] is up to date.
    pub(crate) async fn wait_for_ingresses(&self) -> Result<(), ApiError> {
        for resource in ["ingresses", "ingressclasses"] {
            self.api
                .cache(kind(GROUP, resource))
                .wait_for_latest()
                .await?;
        }
        Ok(())
    }
}

fn names(ingress: &Value, secret: &str) -> bool {
    let tls = networking_v1::Ingress::of(ingress).spec().tls();
    tls.iter().any(|tls| tls.secret_name() == secret) || has_users_in(ingress, secret)
}

fn has_users_in(ingress: &Value, secret: &str) -> bool {
    let metadata = typed::metadata(ingress).json();
    let ingress = serde_json::from_value(json!({"metadata": metadata}));
    ingress
        .ok()
        .and_then(|ingress| Access::of(&ingress).basic)
        .is_some_and(|auth| auth.secret.1 == secret)
}
