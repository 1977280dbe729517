//! Sends single requests, with the protocol, certificates and proxy that their host is configured
//! for.
//!
//! A registry refers to other hosts, such as its storage and its token service. Unless they have
//! TLS settings of their own, they share its trust, as under containerd. Its client certificate is
//! only for its own host name.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use http::{Response, Uri};
use http_body_util::Empty;
use hyper::body::Incoming;
use kontiki_http_client::url::{Endpoint, redacted};
use kontiki_http_client::{Connector, Pooling, Proxies};
use rustls::{AlertDescription, CertificateError};

use super::config::{Registries, host_key};
use super::tls::Tls;
use crate::image::PullError;
use crate::image::limits::RESPONSE_TIMEOUT;
use crate::image::reference::{Reference, is_loopback};

type Client = kontiki_http_client::Client<Empty<Bytes>>;

#[derive(Debug)]
pub(super) struct Transport {
    default: Client,
    /// The clients, by [`host_key`].
    clients: BTreeMap<String, Clients>,
    is_plain: BTreeMap<String, bool>,
    proxies: Arc<Proxies>,
}

#[derive(Debug)]
struct Clients {
    own: Client,
    without_identity: Client,
}

impl Transport {
    pub(super) fn new(registries: &Registries, proxies: Proxies) -> Self {
        let proxies = Arc::new(proxies);
        let client = |tls: &Tls| -> Client {
            // The client certificate is for the registry, not for a proxy on the way.
            let for_proxy = tls.without_identity().client_config();
            let connector = Connector::new(tls.client_config(), for_proxy, proxies.clone());
            Client::new(connector, Pooling::default())
        };

        let mut clients = BTreeMap::new();
        let mut is_plain = BTreeMap::new();
        for (key, host) in &registries.hosts {
            if let Some(tls) = &host.tls {
                clients.insert(
                    key.clone(),
                    Clients {
                        own: client(tls),
                        without_identity: client(&tls.without_identity()),
                    },
                );
            }
            is_plain.extend(host.is_plain.map(|plain| (key.clone(), plain)));
        }

        Self {
            default: client(&Tls::default()),
            clients,
            is_plain,
            proxies,
        }
    }

    /// Returns the scheme of the registry itself.
    pub(super) fn scheme(&self, image: &Reference) -> &'static str {
        let is_plain = self
            .is_plain
            .get(&host_key(image.host()))
            .copied()
            .unwrap_or_else(|| image.is_loopback());
        if is_plain { "http" } else { "https" }
    }

    /// Rejects redirects and token services without TLS. A registry could otherwise make the agent
    /// query the cloud's metadata service, which uses plain HTTP and returns the node's
    /// credentials. Exceptions are hosts with `plainHttp`, the other ports of such a registry, and
    /// loopback for a registry on loopback.
    pub(super) fn check_target(&self, home: &Endpoint, url: &Uri) -> Result<Endpoint, PullError> {
        let is_listed = |key: &str| self.is_plain.get(key) == Some(&true);
        let is_allowed = |target: &Endpoint| {
            target.is_tls
                || is_listed(&host_key(&target.authority()))
                || (target.port == 80 && is_listed(&target.host))
                || (!home.is_tls && target.host == home.host)
                || (is_loopback(&home.host) && is_loopback(&target.host))
        };
        Endpoint::of(url).filter(is_allowed).ok_or_else(|| {
            let text = "the registry refers to an address without TLS that has no plainHttp in the registries file";
            PullError::Refused(format!("{}: {text}", redacted(url)))
        })
    }

    /// `home` is the registry on whose behalf the request is sent. Follows no redirect.
    pub(super) async fn send(
        &self,
        home: &Endpoint,
        url: &Uri,
        request: http::request::Builder,
    ) -> Result<Response<Incoming>, PullError> {
        let target = self.check_target(home, url)?;
        let request = request
            .uri(url.clone())
            .body(Empty::new())
            .map_err(|error| PullError::Failed(error.to_string()))?;

        let what =
            match tokio::time::timeout(RESPONSE_TIMEOUT, self.client(home, &target).send(request))
                .await
            {
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(error)) => match error.tls().and_then(remedy) {
                    Some(remedy) => format!("{error} ({remedy} in the registries file)"),
                    None => error.to_string(),
                },
                Err(_) => format!(
                    "no response within {} s{}",
                    RESPONSE_TIMEOUT.as_secs(),
                    self.proxies.mention(url)
                ),
            };
        Err(PullError::Unreachable(format!("{}: {what}", redacted(url))))
    }

    fn client(&self, home: &Endpoint, target: &Endpoint) -> &Client {
        let of = |endpoint: &Endpoint| self.clients.get(&host_key(&endpoint.authority()));
        match (of(target), of(home)) {
            (Some(clients), _) => &clients.own,
            (None, Some(clients)) if target.host == home.host => &clients.own,
            (None, Some(clients)) => &clients.without_identity,
            (None, None) => &self.default,
        }
    }
}

/// The setting of the registries file that helps.
fn remedy(error: &rustls::Error) -> Option<&'static str> {
    match error {
        rustls::Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::Other(_),
        ) => Some("to trust the certificate, set caFile"),
        rustls::Error::InvalidMessage(_) => Some("for a registry without TLS, set plainHttp"),
        rustls::Error::AlertReceived(
            AlertDescription::CertificateRequired | AlertDescription::BadCertificate,
        ) => Some("for a client certificate, set certFile and keyFile"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::config::Host;
    use super::*;

    #[test]
    fn a_registry_cannot_send_the_agent_to_any_address_without_tls() {
        let mut registries = Registries::default();
        registries.hosts.insert(
            "plain.example".to_owned(),
            Host {
                is_plain: Some(true),
                tls: None,
            },
        );
        let transport = Transport::new(&registries, Proxies::default());
        let check = |home: &str, target: &str| {
            transport.check_target(
                &Endpoint::of(&home.parse().unwrap()).unwrap(),
                &target.parse().unwrap(),
            )
        };
        for home in [
            "https://r.example",
            "http://127.0.0.1:5000",
            "http://plain.example",
        ] {
            for target in ["https://storage.example/blob", "http://plain.example/blob"] {
                assert!(check(home, target).is_ok(), "{home} {target}");
            }
            for target in [
                "http://192.0.2.1/",
                "http://[2001:db8::1]/",
                "http://r.example/",
                "/x",
                "ftp://127.0.0.1/",
            ] {
                let is_refused = matches!(check(home, target), Err(PullError::Refused(_)));
                assert!(is_refused, "{home} {target}");
            }
        }
        for (target, home) in [
            ("http://localhost:1/", "http://[::1]"),
            ("http://plain.example:1/", "http://plain.example"),
        ] {
            check(home, target).unwrap();
            let foreign = check("https://r.example", target);
            assert!(matches!(foreign, Err(PullError::Refused(_))), "{target}");
        }
        let error = check(
            "https://r.example",
            "http://storage.example/blob?X-Signature=0123",
        )
        .unwrap_err();

        assert!(!error.to_string().contains("0123"), "{error}");
    }
}
