//! A request to an Ingress, with its rule: the values of nginx's variables, and the answers that
//! need no backend.

use std::sync::Arc;

use http::header::{CONTENT_LENGTH, HeaderMap, HeaderValue, LOCATION, ORIGIN};
use http::request::Parts;
use http::uri::Authority;
use http::{Method, StatusCode, Uri};
use kontiki_rules::ingress::{Template, Variable};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

use super::certificates::Certificates;
use super::forwarding::Client;
use super::path::{IN_PATH, escape, normalise, plain_path};
use super::table::{Comparison, Rule, Table};
use super::{INVALID_URL, Reply, TOO_LARGE};

/// Certificate authorities fetch these paths over HTTP, and have no password.
const ACME_CHALLENGES: &str = "/.well-known/acme-challenge/";
const IN_COMPONENT: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
const IN_QUERY: &AsciiSet = &IN_PATH.add(b'&').add(b'+').add(b';');

#[derive(Debug, Clone)]
pub(crate) struct RoutedRequest {
    pub rule: Arc<Rule>,
    pub client: Client,
    method: Method,
    /// The host is in lower case, without a final dot.
    host: String,
    port: Option<u16>,
    /// Normalised and decoded.
    path: Vec<u8>,
    /// The path is as the client has spelt it, unless it had dot segments.
    sent_path: String,
    query: Option<String>,
    has_certificate: bool,
}

impl RoutedRequest {
    pub(crate) fn new(
        table: &Table,
        authority: Option<&Authority>,
        request: &Parts,
        client: Client,
    ) -> Result<Self, Reply> {
        let host = authority
            .map_or("", Authority::host)
            .trim_end_matches('.')
            .to_ascii_lowercase();
        let sent = request.uri.path();
        let rule = table.find(&host, sent)?;
        let rule = rule.ok_or(Reply::Refuse(
            StatusCode::NOT_FOUND,
            "no Ingress has a rule for this host and path",
        ))?;

        let path = normalise(sent)?;
        Ok(Self {
            rule: rule.clone(),
            client,
            method: request.method.clone(),
            port: authority.and_then(Authority::port_u16),
            // A backend that does not resolve dot segments would take `/private/../public` for a
            // private path.
            sent_path: if plain_path(sent).is_ok() {
                sent.to_owned()
            } else {
                escape(&path)
            },
            path,
            query: request.uri.query().map(str::to_owned),
            has_certificate: table.has_certificate(&host, rule),
            host,
        })
    }

    /// Lets a rule that authenticates redirect to HTTPS wherever the host's certificate comes from.
    /// The table knows only the hosts that `spec.tls` lists, and not the names in certificates.
    pub(crate) fn protect_credentials(&mut self, certificates: &Certificates) {
        let access = &self.rule.settings.access;
        let authenticates = access.basic.is_some() || access.external.is_some();
        self.has_certificate |= authenticates && certificates.covers(&self.host);
    }

    /// The URL that the backend gets, or the proxy's own answer. As in nginx, this comes before the
    /// checks of access.
    pub(crate) fn direct(&self, headers: &HeaderMap) -> Result<Uri, Reply> {
        let settings = &self.rule.settings;
        let unavailable = |why| Err(Reply::Refuse(StatusCode::SERVICE_UNAVAILABLE, why));
        if settings.access.closed.is_some() {
            return unavailable("the Ingress is not served; its Events say why");
        }
        if matches!(self.rule.comparison, Comparison::Unsupported(_)) {
            return unavailable("the path of the Ingress is not a supported regular expression");
        }

        let length = || {
            headers
                .get(CONTENT_LENGTH)?
                .to_str()
                .ok()?
                .parse::<u64>()
                .ok()
        };
        if settings
            .body_size_max
            .is_some_and(|max| length().is_some_and(|length| length > max))
        {
            return Err(TOO_LARGE);
        }

        let is_allowed = settings
            .cors
            .as_ref()
            .is_some_and(|cors| cors.allow(headers.get(ORIGIN)).is_some());
        if is_allowed && self.method == Method::OPTIONS {
            return Err(Reply::Empty(StatusCode::NO_CONTENT, Box::default()));
        }

        if let Some((status, location)) = self.redirect() {
            return Err(redirect(status, &location));
        }
        self.rewrite()
    }

    fn redirect(&self) -> Option<(StatusCode, String)> {
        let redirects = &self.rule.settings.redirects;
        if self.path == b"/"
            && let Some(root) = &redirects.app_root
        {
            return Some((StatusCode::FOUND, self.expand(root)));
        }
        if let Some((status, url)) = &redirects.elsewhere {
            return Some((*status, self.expand(url)));
        }

        let wants_https =
            redirects.forces_https || (redirects.prefers_https && self.has_certificate);
        let must_switch = wants_https && !self.client.is_encrypted && !self.is_acme_challenge();
        must_switch.then(|| {
            (
                StatusCode::PERMANENT_REDIRECT,
                format!("https://{}{}", self.host, self.request_uri()),
            )
        })
    }

    fn rewrite(&self) -> Result<Uri, Reply> {
        let is_pattern = matches!(self.rule.comparison, Comparison::Pattern(_));
        let rewrite = match self.rule.settings.paths.rewrite(&self.rule.path) {
            Some(rewrite) if is_pattern => rewrite,
            _ => return self.request_uri().parse().or(Err(INVALID_URL)),
        };

        let path = self.expand(&rewrite.path);
        let in_query = |variable| match variable {
            Variable::Capture(group) => percent_encode(self.capture(group), IN_QUERY).to_string(),
            other => self.value(other),
        };
        let own_query = rewrite.query.as_ref().map(|query| query.expand(in_query));
        let mut queries = Vec::from_iter(own_query);
        if rewrite.keeps_query {
            queries.extend(self.query.clone());
        }
        let query = if queries.is_empty() {
            String::new()
        } else {
            format!("?{}", queries.join("&"))
        };

        if rewrite.is_redirect {
            return Err(redirect(StatusCode::FOUND, &(path + &query)));
        }
        // With the path `/files(.*)` and the target `/public/$1`, `/files../a` would leave
        // `/public`.
        plain_path(&path)?;
        format!("/{}{query}", path.strip_prefix('/').unwrap_or(&path))
            .parse()
            .or(Err(INVALID_URL))
    }

    /// Whether the rule exists for the challenges of a certificate authority, as cert-manager's do.
    pub(crate) fn is_acme_challenge(&self) -> bool {
        self.rule
            .path
            .starts_with(ACME_CHALLENGES.trim_end_matches('/'))
            && self.path.starts_with(ACME_CHALLENGES.as_bytes())
    }

    /// The same request with the one spelling of its path that rules see.
    pub(crate) fn normalised(&self) -> Self {
        Self {
            sent_path: escape(&self.path),
            ..self.clone()
        }
    }

    pub(crate) fn expand(&self, template: &Template) -> String {
        template.expand(|variable| self.value(variable))
    }

    pub(crate) fn value(&self, variable: Variable) -> String {
        match variable {
            Variable::Scheme => self.client.scheme().to_owned(),
            Variable::Host => self.host.clone(),
            Variable::HttpHost => self
                .port
                .map_or_else(|| self.host.clone(), |port| format!("{}:{port}", self.host)),
            Variable::RequestUri => self.request_uri(),
            Variable::EscapedRequestUri => {
                percent_encode(self.request_uri().as_bytes(), IN_COMPONENT).to_string()
            }
            Variable::Uri => escape(&self.path),
            Variable::Args => self.query.clone().unwrap_or_default(),
            Variable::IsArgs => self.query.iter().map(|_| '?').collect(),
            Variable::RequestMethod => self.method.to_string(),
            Variable::RemoteAddress => self.client.address.to_string(),
            Variable::Capture(group) => escape(self.capture(group)),
        }
    }

    fn request_uri(&self) -> String {
        self.query.as_ref().map_or_else(
            || self.sent_path.clone(),
            |query| format!("{}?{query}", self.sent_path),
        )
    }

    fn capture(&self, group: usize) -> &[u8] {
        let Comparison::Pattern(pattern) = &self.rule.comparison else {
            return &[];
        };
        pattern
            .captures(&self.path)
            .and_then(|groups| groups.get(group))
            .map_or(&[], |found| found.as_bytes())
    }
}

pub(super) fn redirect(status: StatusCode, location: &str) -> Reply {
    match HeaderValue::from_bytes(location.as_bytes()) {
        Ok(location) => Reply::Empty(
            status,
            Box::new(HeaderMap::from_iter([(LOCATION, location)])),
        ),
        Err(_) => INVALID_URL,
    }
}

#[cfg(test)]
pub(super) mod tests;
