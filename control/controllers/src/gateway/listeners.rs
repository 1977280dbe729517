//! Which listeners of a Gateway work, and which routes they admit.

use kontiki_informers::object::{Custom, Object};
use kontiki_informers::resource::Key;
use kontiki_kinds::catalog::label_selector;
use kontiki_tls::key_pair_from_pem;
use serde_json::json;

use super::api::{GatewaySpec, ListenerSpec, Namespaces, Protocol};
use super::permitted;
use super::status::{Problem, Reason, Verdict};
use crate::cluster::Cluster;
use crate::cluster::gateways::{GATEWAY, GROUP, ROUTES};

#[derive(Clone, Copy)]
pub(super) struct Listener<'a> {
    pub gateway: &'a Custom,
    pub spec: ListenerSpec<'a>,
}

pub(super) fn listeners(gateway: &Custom) -> impl Iterator<Item = Listener<'_>> {
    let specs = GatewaySpec(&gateway.spec).listeners();
    specs.iter().map(move |spec| Listener { gateway, spec })
}

impl Listener<'_> {
    fn speaks_http(self) -> bool {
        self.spec.protocol() != Protocol::Unsupported
    }

    pub(super) fn accepted(self) -> Verdict {
        let spec = self.spec;
        let conflicts = |other: Listener<'_>| {
            other.speaks_http()
                && other.spec.port() == spec.port()
                && other.spec.protocol() != spec.protocol()
        };

        if !self.speaks_http() {
            Err(Reason::UnsupportedProtocol.because("only HTTP and HTTPS are supported"))
        } else if listeners(self.gateway).any(conflicts) {
            let message = "a listener with another protocol has the same port";
            Err(Reason::ProtocolConflict.because(message))
        } else if spec.certificate_refs().len() > 1 || spec.tls_options().is_object() {
            Err(Reason::UnsupportedValue.because("tls supports one certificate and no options"))
        } else {
            Ok(())
        }
    }

    /// The supported kinds of routes among those that it asks for.
    pub(super) fn kinds(self) -> Vec<&'static str> {
        let wanted = self.spec.route_kinds();
        let is_wanted = |kind: &str| {
            wanted.is_empty()
                || wanted
                    .iter()
                    .any(|of| of.kind() == kind && of.group() == Some(GROUP))
        };
        ROUTES
            .into_iter()
            .filter(|kind| self.speaks_http() && is_wanted(kind))
            .collect()
    }

    pub(super) fn kinds_verdict(self) -> Verdict {
        if self.spec.route_kinds().len() <= self.kinds().len() {
            Ok(())
        } else {
            Err(Reason::InvalidRouteKinds.because("only HTTPRoute and GRPCRoute are supported"))
        }
    }

    pub(super) fn admits(self, cluster: &Cluster, kind: &str, route: &Custom) -> bool {
        let selector = self.spec.namespace_selector();
        let is_allowed = match self.spec.routes_from() {
            Namespaces::All => true,
            Namespaces::Unset | Namespaces::Same => route.namespace() == self.gateway.namespace(),
            Namespaces::Selector if selector.is_object() => {
                let namespace = cluster.namespaces.get(&Key::cluster(route.namespace()));
                namespace
                    .is_some_and(|of| label_selector::matches(selector, &json!(of.metadata.labels)))
            }
            Namespaces::Selector | Namespaces::None | Namespaces::Unknown => false,
        };
        is_allowed && self.kinds().contains(&kind)
    }

    /// Chain and key as PEM; `None` for HTTP.
    pub(super) fn certificate(
        self,
        cluster: &Cluster,
    ) -> Result<Option<(String, String)>, Problem> {
        if self.spec.protocol() != Protocol::Https {
            return Ok(None);
        }

        let invalid = |why: String| Reason::InvalidCertificateRef.because(why);
        let reference = self.spec.certificate_refs().first();
        let Some(reference) = reference.filter(|reference| reference.is_core("Secret")) else {
            return Err(invalid("tls.certificateRefs must name a Secret".to_owned()));
        };
        let name = permitted(cluster, GATEWAY, self.gateway, reference)?;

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
