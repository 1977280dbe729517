//! Which Ingresses the cluster's own proxy serves.
//!
//! The node agents ask in order to serve them, the controller to set their status, and the API server to decide which
//! Secrets an agent may read.

use std::collections::BTreeSet;

/// `spec.controller` of the IngressClasses that belong to the proxy.
pub const CONTROLLER: &str = "kontiki/ingress";
/// The IngressClass that every cluster has.
pub const CLASS: &str = "kontiki";
/// The predecessor of `spec.ingressClassName`.
pub const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";
/// Makes an IngressClass the default one.
pub const DEFAULT_ANNOTATION: &str = "ingressclass.kubernetes.io/is-default-class";
/// Annotation of a Node: the sockets at which its proxy listens, separated by commas.
pub const SOCKETS_ANNOTATION: &str = "kontiki/ingress-sockets";

/// What matters of an IngressClass.
#[derive(Clone, Copy, Debug)]
pub struct Class<'a> {
    pub name: &'a str,
    pub controller: &'a str,
    pub is_default: bool,
}

/// The IngressClasses of the proxy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OwnClasses {
    names: BTreeSet<String>,
    /// Whether Ingresses without a class belong to the proxy.
    is_default: bool,
}

impl OwnClasses {
    /// Picks the proxy's classes from all that exist.
    pub fn new<'a>(all: impl IntoIterator<Item = Class<'a>>) -> Self {
        let (mut names, mut has_default, mut has_other_default) = (BTreeSet::new(), false, false);
        for class in all {
            let is_own = class.controller == CONTROLLER;
            has_default |= class.is_default && is_own;
            has_other_default |= class.is_default && !is_own;
            if is_own {
                names.insert(class.name.to_owned());
            }
        }
        // Admission has named the default class in new Ingresses. For older ones, another controller may feel responsible.
        Self { names, is_default: has_default && !has_other_default }
    }

    /// Whether an Ingress with this `spec.ingressClassName` and [`CLASS_ANNOTATION`] belongs to the proxy.
    #[must_use]
    pub fn include(&self, class_name: Option<&str>, annotation: Option<&str>) -> bool {
        // The API reference gives the annotation precedence.
        match annotation.or(class_name).filter(|name| !name.is_empty()) {
            Some(name) => self.names.contains(name),
            None => self.is_default,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classes_decide_who_serves_an_ingress() {
        let class = |name, controller, is_default| Class { name, controller, is_default };
        let (own, alias) = (class("kontiki", CONTROLLER, true), class("traefik", CONTROLLER, false));
        let (nginx, default_nginx) = (class("nginx", "k8s.io/nginx", false), class("nginx", "k8s.io/nginx", true));
        for (classes, class_name, annotation, expected) in [
            (vec![own, nginx], Some("kontiki"), None, true),
            (vec![own, alias], Some("traefik"), None, true),
            (vec![own, nginx], Some("nginx"), None, false),
            (vec![own, nginx], Some("unknown"), None, false),
            (vec![own, nginx], None, Some("kontiki"), true),
            (vec![own, nginx], Some("kontiki"), Some("nginx"), false),
            (vec![own, nginx], None, None, true),
            (vec![own, default_nginx], None, None, false),
            (vec![alias], None, None, false),
            (vec![], None, None, false),
        ] {
            let served = OwnClasses::new(classes.clone()).include(class_name, annotation);
            assert_eq!(served, expected, "{class_name:?}, {annotation:?} with {classes:?}");
        }
    }
}
