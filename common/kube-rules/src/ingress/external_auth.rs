//! `auth-url` and its companions: a service decides about each request.

use http::uri::Authority;
use http::{HeaderName, Method};

use super::annotations::{Parsed, Reader, list, one_of, uncommented};
use super::{Ingress, Template};
use crate::network::limits::INGRESS_AUTH_HEADERS_MAX;

/// These delimit a message or concern its connection, which requests of other Ingresses share.
const RESERVED_HEADERS: &[&str] = &[
    "connection",
    "content-length",
    "te",
    "transfer-encoding",
    "upgrade",
];
const METHODS: &[&str] = &["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExternalAuth {
    pub service: AuthService,
    /// The path, with the query.
    pub path: Template,
    pub method: Method,
    /// The headers from `auth-snippet`. An empty value removes the header.
    pub request_headers: Vec<(HeaderName, Template)>,
    /// Passed from the service's answer to the backend.
    pub response_headers: Vec<HeaderName>,
    /// Where a client goes after a 401.
    pub sign_in: Option<Template>,
    /// Whether the service's cookies also accompany errors.
    pub always_sets_cookie: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AuthService {
    /// `$host`: another path of the host that the client has asked for.
    SameHost,
    At {
        authority: Authority,
        is_encrypted: bool,
    },
}

impl ExternalAuth {
    pub(super) fn read(reader: &mut Reader<'_>, ingress: &Ingress) -> Option<Self> {
        let (service, path) = reader.guard("auth-url", url)?;
        match &service {
            // Otherwise a client could choose who authenticates it.
            AuthService::SameHost if serves_any_host(ingress) => {
                let why = "takes its host from the client, so every rule needs a host, and there can be no defaultBackend";
                reader.close("auth-url", why);
            }
            AuthService::At {
                authority,
                is_encrypted: false,
            } if !is_service_name(authority.host()) => {
                let host = authority.host();
                let what = format!(
                    "sends clients' credentials in clear text to {host}, which names no Service; use https"
                );
                reader.warn("auth-url", &what);
            }
            AuthService::SameHost | AuthService::At { .. } => {}
        }

        let parameter = reader.take("auth-signin-redirect-param").unwrap_or("rd");
        Some(Self {
            service,
            path,
            method: reader.guard("auth-method", method).unwrap_or(Method::GET),
            request_headers: reader.guard("auth-snippet", snippet).unwrap_or_default(),
            response_headers: reader
                .guard("auth-response-headers", header_names)
                .unwrap_or_default(),
            sign_in: reader.option("auth-signin", |url| sign_in(url, parameter)),
            always_sets_cookie: reader.flag("auth-always-set-cookie"),
        })
    }
}

fn url(text: &str) -> Parsed<(AuthService, Template)> {
    let not_a_url = || "is not a URL with the scheme http or https".to_owned();
    let (scheme, rest) = text.split_once("://").ok_or_else(not_a_url)?;
    let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let path = Template::url(&format!("/{}", path.strip_prefix('/').unwrap_or(path)))?;
    if ["$host", "$http_host", "$best_http_host", "$server_name"].contains(&authority) {
        return Ok((AuthService::SameHost, path));
    }

    let is_encrypted =
        one_of(scheme, &[("http", false), ("https", true)]).map_err(|_| not_a_url())?;
    let is_plain = |parsed: &Authority| {
        let has_valid_port = parsed.host() == authority || parsed.port_u16().is_some();
        !authority.contains(['$', '@']) && !parsed.host().is_empty() && has_valid_port
    };
    let authority = authority
        .parse()
        .ok()
        .filter(is_plain)
        .ok_or("has neither a fixed host and port nor $host")?;

    Ok((
        AuthService::At {
            authority,
            is_encrypted,
        },
        path,
    ))
}

fn serves_any_host(ingress: &Ingress) -> bool {
    ingress.spec.iter().any(|spec| {
        let mut rules = spec.rules.iter().flatten();
        spec.default_backend.is_some()
            || rules.any(|rule| rule.host.as_deref().unwrap_or_default().is_empty())
    })
}

/// Only agents know the cluster's domain, so any counts here.
fn is_service_name(host: &str) -> bool {
    host.split('.').nth(2) == Some("svc")
}

fn method(text: &str) -> Parsed<Method> {
    let name = one_of(
        text,
        &Vec::from_iter(METHODS.iter().map(|name| (*name, *name))),
    )?;
    Ok(name.parse().expect("invariant: these are methods"))
}

fn header_names(text: &str) -> Parsed<Vec<HeaderName>> {
    at_most(list(text).map(header_name).collect::<Parsed<_>>()?)
}

fn header_name(text: &str) -> Parsed<HeaderName> {
    let name = text
        .parse()
        .ok()
        .filter(|name: &HeaderName| !RESERVED_HEADERS.contains(&name.as_str()));
    name.ok_or_else(|| format!("cannot set the header {text:?}"))
}

fn at_most<T>(headers: Vec<T>) -> Parsed<Vec<T>> {
    if headers.len() > INGRESS_AUTH_HEADERS_MAX {
        return Err(format!("has more than {INGRESS_AUTH_HEADERS_MAX} headers"));
    }
    Ok(headers)
}

fn snippet(text: &str) -> Parsed<Vec<(HeaderName, Template)>> {
    let code = uncommented(text);
    let headers = code
        .split(';')
        .map(str::trim)
        .filter(|directive| !directive.is_empty())
        .map(|directive| {
            let unsupported =
                || "has other directives than proxy_set_header with a simple value".to_owned();
            let arguments = directive
                .strip_prefix("proxy_set_header")
                .ok_or_else(unsupported)?;
            let (name, value) = arguments
                .trim()
                .split_once(char::is_whitespace)
                .ok_or_else(unsupported)?;

            let value = value.trim();
            let unquoted = ['"', '\'']
                .iter()
                .find_map(|quote| value.strip_prefix(*quote)?.strip_suffix(*quote));
            let value = unquoted.unwrap_or(value);
            if value.contains(['"', '\'', '\\']) {
                return Err(unsupported());
            }
            Ok((header_name(name)?, Template::parse(value)?))
        });
    at_most(headers.collect::<Parsed<_>>()?)
}

/// Tells the page where to send the client back to, unless its URL does so already.
fn sign_in(url: &str, parameter: &str) -> Parsed<Template> {
    let query = url.split_once('?').map(|(_, query)| query);
    let is_parameter = |pair: &str| {
        pair.split_once('=')
            .is_some_and(|(name, _)| name == parameter)
    };
    if query.is_some_and(|query| query.split('&').any(is_parameter)) {
        return Template::url(url);
    }

    let separator = if query.is_some() { '&' } else { '?' };
    Template::url(&format!(
        "{url}{separator}{parameter}=$scheme://$http_host$escaped_request_uri"
    ))
}
