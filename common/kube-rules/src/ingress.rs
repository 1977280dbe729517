//! Which Ingresses the cluster's own proxy serves, and what their annotations ask of it.
//!
//! The node agents ask in order to serve them, the controller to set their status, and the API
//! server to decide which Secrets an agent may read.

mod access;
mod annotations;
mod cors;
mod external_auth;
mod hosts;
mod paths;
mod settings;
mod template;

use std::collections::BTreeSet;
use std::net::SocketAddr;

pub use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

pub use access::{Access, BasicAuth, Verdict, source_range};
pub use cors::Cors;
pub use external_auth::{AuthService, ExternalAuth};
pub use hosts::{CATCH_ALL, HostOwners, by_age, claimed_hosts, hosts, is_catch_all, wildcard};
pub use paths::{Paths, Rewrite, has_regex_paths, path_pattern, path_text, paths};
pub use settings::{AffinityCookie, Redirects, Settings, Timeouts, Upstream, annotation_warnings};
pub use template::{Template, Variable};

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

/// Annotation of an IngressClass of the proxy: hosts that Ingresses of all namespaces may name,
/// separated by commas. `*` stands for all.
pub const SHARED_HOSTS_ANNOTATION: &str = "kontiki/shared-hosts";

/// Reads the [`SOCKETS_ANNOTATION`].
pub fn sockets(annotation: &str) -> impl Iterator<Item = SocketAddr> {
    annotation
        .split(',')
        .filter_map(|socket| socket.parse().ok())
}

/// The [`SHARED_HOSTS_ANNOTATION`] of each of the proxy's classes.
pub fn shared_hosts<'a>(
    classes: impl IntoIterator<Item = &'a IngressClass>,
) -> impl Iterator<Item = &'a str> {
    let own = classes
        .into_iter()
        .filter(|class| controller(class) == CONTROLLER);
    own.filter_map(|class| annotation(&class.metadata, SHARED_HOSTS_ANNOTATION))
}

fn controller(class: &IngressClass) -> &str {
    class
        .spec
        .as_ref()
        .and_then(|spec| spec.controller.as_deref())
        .unwrap_or_default()
}

fn annotation<'a>(metadata: &'a ObjectMeta, key: &str) -> Option<&'a str> {
    metadata.annotations.as_ref()?.get(key).map(String::as_str)
}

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
        let mut names = BTreeSet::new();
        let mut has_default = false;
        let mut has_other_default = false;
        for class in all {
            let is_own = class.controller == CONTROLLER;
            has_default |= class.is_default && is_own;
            has_other_default |= class.is_default && !is_own;
            if is_own {
                names.insert(class.name.to_owned());
            }
        }

        // Admission has named the default class in new Ingresses. For older ones, another
        // controller may feel responsible.
        Self {
            names,
            is_default: has_default && !has_other_default,
        }
    }

    /// Works like [`new`](Self::new), from whole objects.
    pub fn of<'a>(all: impl IntoIterator<Item = &'a IngressClass>) -> Self {
        Self::new(all.into_iter().map(|class| Class {
            name: class.metadata.name.as_deref().unwrap_or_default(),
            controller: controller(class),
            is_default: annotation(&class.metadata, DEFAULT_ANNOTATION) == Some("true"),
        }))
    }

    /// Whether the Ingress belongs to the proxy.
    pub fn serve(&self, ingress: &Ingress) -> bool {
        let class_name = ingress
            .spec
            .as_ref()
            .and_then(|spec| spec.ingress_class_name.as_deref());
        self.include(class_name, annotation(&ingress.metadata, CLASS_ANNOTATION))
    }

    /// Whether an Ingress with this `spec.ingressClassName` and [`CLASS_ANNOTATION`] belongs to the
    /// proxy.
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
        let class = |name, controller, is_default| Class {
            name,
            controller,
            is_default,
        };
        let (own, alias) = (
            class("kontiki", CONTROLLER, true),
            class("traefik", CONTROLLER, false),
        );
        let (nginx, default_nginx) = (
            class("nginx", "k8s.io/nginx", false),
            class("nginx", "k8s.io/nginx", true),
        );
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
            assert_eq!(
                served, expected,
                "{class_name:?}, {annotation:?} with {classes:?}"
            );
        }
    }
}
