//! Which listeners of a Gateway work, and which routes they admit.

use kontiki_informers::object::{Custom, Object};
use kontiki_informers::resource::Key;
use kontiki_kinds::catalog::json_fields::{items, text};
use kontiki_kinds::catalog::label_selector;
use kontiki_tls::key_pair_from_pem;
use serde_json::{Value, json};

use super::{Problem, Verdict, permit, referent};
use crate::cluster::Cluster;
use crate::cluster::gateways::{GATEWAY, GROUP, ROUTES};

#[derive(Clone, Copy)]
pub(crate) struct Listener<'a> {
    pub gateway: &'a Custom,
    pub spec: &'a Value,
}

pub(crate) fn listeners(gateway: &Custom) -> impl Iterator<Item = Listener<'_>> {
    items(&gateway.spec, "/listeners")
        .iter()
        .map(move |spec| Listener { gateway, spec })
}

impl<'a> Listener<'a> {
    pub(crate) fn hostname(self) -> &'a str {
        text(self.spec, "/hostname")
    }

    fn speaks_http(self) -> bool {
        matches!(text(self.spec, "/protocol"), "HTTP" | "HTTPS")
    }

    pub(crate) fn accepted(self) -> Verdict {
        let conflicts = |other: Self| {
            other.spec["port"] == self.spec["port"]
                && other.spec["protocol"] != self.spec["protocol"]
        };

        if !self.speaks_http() {
            Err((
                "UnsupportedProtocol",
                "only HTTP and HTTPS are supported".to_owned(),
            ))
        } else if listeners(self.gateway)
            .filter(|other| other.speaks_http())
            .any(conflicts)
        {
            Err((
                "ProtocolConflict",
                "a listener with another protocol has the same port".to_owned(),
            ))
        } else if items(self.spec, "/tls/certificateRefs").len() > 1
            || self.spec["tls"]["options"].is_object()
        {
            Err((
                "UnsupportedValue",
                "tls supports one certificate and no options".to_owned(),
            ))
        } else {
            Ok(())
        }
    }

    /// The supported kinds of routes among those that it asks for.
    pub(crate) fn kinds(self) -> Vec<&'static str> {
        let wanted = items(self.spec, "/allowedRoutes/kinds");
        let is_wanted = |kind: &&str| {
            wanted.is_empty()
                || wanted
                    .iter()
                    .any(|of| of["kind"] == *kind && of["group"] == GROUP)
        };
        ROUTES
            .into_iter()
            .filter(|kind| self.speaks_http() && is_wanted(kind))
            .collect()
    }

    pub(crate) fn kinds_verdict(self) -> Verdict {
        if items(self.spec, "/allowedRoutes/kinds").len() <= self.kinds().len() {
            Ok(())
        } else {
            Err((
                "InvalidRouteKinds",
                "only HTTPRoute and GRPCRoute are supported".to_owned(),
            ))
        }
    }

    pub(crate) fn admits(self, cluster: &Cluster, kind: &str, route: &Custom) -> bool {
        let namespaces = &self.spec["allowedRoutes"]["namespaces"];
        let is_allowed = match namespaces["from"].as_str().unwrap_or("Same") {
            "All" => true,
            "Same" => route.namespace() == self.gateway.namespace(),
            "Selector" if namespaces["selector"].is_object() => {
                let namespace = cluster.namespaces.get(&Key::cluster(route.namespace()));
                namespace.is_some_and(|of| {
                    label_selector::matches(&namespaces["selector"], &json!(of.metadata.labels))
                })
            }
            _ => false,
        };
        is_allowed && self.kinds().contains(&kind)
    }

    /// Chain and key as PEM; `None` for HTTP.
    pub(crate) fn certificate(
        self,
        cluster: &Cluster,
    ) -> Result<Option<(String, String)>, Problem> {
        if self.spec["protocol"] != "HTTPS" {
            return Ok(None);
        }

        let invalid = |why: String| ("InvalidCertificateRef", why);
        let reference = &self.spec["tls"]["certificateRefs"][0];
        if reference["kind"] != "Secret" || !text(reference, "/group").is_empty() {
            return Err(invalid("tls.certificateRefs must name a Secret".to_owned()));
        }
        let name = referent(self.gateway, reference);
        permit(cluster, (GATEWAY, self.gateway), ("Secret", &name))?;

        let secret = cluster
            .tls_secrets
            .get(&name)
            .and_then(|secret| secret.data.as_ref());
        let data = secret.ok_or_else(|| {
            invalid(format!(
                "there is no Secret {name} of type kubernetes.io/tls"
            ))
        })?;

        let field = |field| {
            data.get(field)
                .map(|pem| String::from_utf8_lossy(&pem.0).into_owned())
                .unwrap_or_default()
        };
        let chain = field("tls.crt");
        let key = field("tls.key");
        key_pair_from_pem(chain.as_bytes(), key.as_bytes())
            .map_err(|error| invalid(format!("Secret {name}: {error}")))?;
        Ok(Some((chain, key)))
    }
}
