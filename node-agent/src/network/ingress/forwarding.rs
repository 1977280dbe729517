//! What changes in a request on its way to a pod, and in the response on its way back.

use std::net::IpAddr;

use http::header::{
    CONNECTION, CONTENT_LENGTH, COOKIE, EXPECT, HOST, HeaderMap, HeaderName, HeaderValue,
    PROXY_AUTHENTICATE, PROXY_AUTHORIZATION, TE, TRANSFER_ENCODING, UPGRADE,
};
use http::request::Parts;
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{Uri, Version};

use super::endpoints::Protocol;

/// Headers about a single connection, besides those that `Connection` names (RFC 9110, section
/// 7.6.1).
const HOP_BY_HOP: [HeaderName; 8] = [
    CONNECTION,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
    PROXY_AUTHENTICATE,
    PROXY_AUTHORIZATION,
    TE,
    TRANSFER_ENCODING,
    UPGRADE,
];

/// Who has sent a request, and how.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Client {
    pub address: IpAddr,
    pub is_encrypted: bool,
}

impl Client {
    pub(crate) fn scheme(self) -> &'static str {
        if self.is_encrypted { "https" } else { "http" }
    }

    /// The port that the client has asked for. A node port or a load balancer may lie in between.
    pub(crate) fn port(self, authority: Option<&Authority>) -> u16 {
        let default = if self.is_encrypted { 443 } else { 80 };
        authority.and_then(Authority::port_u16).unwrap_or(default)
    }
}

/// The host and port that a request is for. HTTP/1.0 has none.
pub(crate) fn authority(request: &Parts) -> Result<Option<Authority>, &'static str> {
    let mut hosts = request.headers.get_all(HOST).iter();
    let authority = match (request.uri.authority(), hosts.next(), hosts.next()) {
        (Some(authority), ..) => authority.clone(),
        (_, None, _) if request.version == Version::HTTP_10 => return Ok(None),
        (_, None, _) => return Err("the request names no host"),
        (_, Some(_), Some(_)) => return Err("the request names several hosts"),
        (_, Some(host), None) => {
            Authority::try_from(host.as_bytes()).or(Err("the host name is invalid"))?
        }
    };

    // Rules would see `b` in `a:80@b`, and many pods `a`.
    if authority.as_str().contains('@') {
        return Err("the host names a user");
    }
    Ok(Some(authority))
}

/// The protocol to which a client wants to switch, such as `websocket`.
pub(crate) fn upgrade(headers: &HeaderMap) -> Option<HeaderValue> {
    let is_wanted = tokens(headers, &CONNECTION).any(|token| token.eq_ignore_ascii_case("upgrade"));
    let offer = headers.get(UPGRADE)?;

    // These carry further requests, which would reach the pod past all rules and authentication.
    let carries_http = offer
        .to_str()
        .ok()?
        .split([',', '/', ' ', '\t'])
        .any(|word| ["h2c", "h2", "http", "tls"].contains(&&*word.to_ascii_lowercase()));
    (is_wanted && !carries_http).then(|| offer.clone())
}

/// Prepares a request for a pod. Everything that clients say about themselves is replaced.
pub(crate) fn prepare(
    request: &mut Parts,
    authority: Option<&Authority>,
    client: Client,
    protocol: Protocol,
) {
    let headers = &mut request.headers;
    // Both are read from hop-by-hop headers, before those are removed.
    let can_upgrade = request.version == Version::HTTP_11 && protocol == Protocol::Http1;
    let upgrade = if can_upgrade { upgrade(headers) } else { None };
    let takes_trailers = tokens(headers, &TE).any(|token| token.eq_ignore_ascii_case("trailers"));

    remove_hop_by_hop(headers);
    let claims: Vec<HeaderName> = headers
        .keys()
        .filter(|name| is_claim(name))
        .cloned()
        .collect();
    claims.iter().for_each(|name| drop(headers.remove(name)));
    // The proxy itself has asked for the body.
    headers.remove(EXPECT);
    // CGI programs would take it for `HTTP_PROXY` (httpoxy).
    headers.remove("proxy");

    let mut set = |name, value: &str| {
        if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
            headers.insert(HeaderName::from_static(name), value);
        }
    };
    let address = client.address.to_string();
    set("x-forwarded-for", &address);
    set("x-real-ip", &address);
    for name in ["x-forwarded-proto", "x-forwarded-scheme", "x-scheme"] {
        set(name, client.scheme());
    }
    set("x-forwarded-port", &client.port(authority).to_string());
    if let Some(authority) = authority {
        set("x-forwarded-host", authority.as_str());
    }

    let path = request
        .uri
        .path_and_query()
        .cloned()
        .unwrap_or_else(|| PathAndQuery::from_static("/"));
    match protocol {
        Protocol::Http1 => {
            if let Some(host) =
                authority.and_then(|authority| HeaderValue::from_str(authority.as_str()).ok())
            {
                headers.insert(HOST, host);
            }
            if let Some(protocol) = upgrade {
                headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
                headers.insert(UPGRADE, protocol);
            }
            join_cookies(headers);
            request.uri = Uri::from(path);
            request.version = Version::HTTP_11;
        }
        Protocol::Http2 => {
            headers.remove(HOST);
            if takes_trailers {
                headers.insert(TE, HeaderValue::from_static("trailers"));
            }

            let mut uri = http::uri::Parts::default();
            uri.scheme = Some(Scheme::HTTP);
            uri.authority = Some(
                authority
                    .cloned()
                    .unwrap_or_else(|| Authority::from_static("localhost")),
            );
            uri.path_and_query = Some(path);
            request.uri = Uri::from_parts(uri).expect("invariant: all parts are there");
            request.version = Version::HTTP_2;
        }
    }
}

/// Gives a request an `X-Request-ID` like nginx's, unless it has one.
pub(crate) fn identify(headers: &mut HeaderMap, random: u128) {
    let id = || HeaderValue::try_from(format!("{random:032x}")).expect("digits are a valid value");
    headers.entry("x-request-id").or_insert_with(id);
}

pub(crate) fn remove_hop_by_hop(headers: &mut HeaderMap) {
    fix_content_length(headers);

    let named: Vec<HeaderName> = tokens(headers, &CONNECTION)
        .filter_map(|token| token.parse().ok())
        .collect();
    named
        .iter()
        .chain(&HOP_BY_HOP)
        .for_each(|name| drop(headers.remove(name)));
}

/// Whether the body has a transfer coding that hyper has not removed. The header ends at this hop,
/// so the next one would take the coded bytes for the content.
pub(crate) fn has_unknown_coding(headers: &HeaderMap) -> bool {
    let mut values = headers.get_all(TRANSFER_ENCODING).iter();
    let is_chunked = |value: &HeaderValue| value.as_bytes().eq_ignore_ascii_case(b"chunked");
    !values.next().is_none_or(is_chunked) || values.next().is_some()
}

/// The next hop frames the body by `Content-Length`, so that must be how this hop has framed it
/// (RFC 9112, section 6.3). hyper has refused lengths that differ, but keeps repetitions.
fn fix_content_length(headers: &mut HeaderMap) {
    let first = tokens(headers, &CONTENT_LENGTH).next();
    let first = first.and_then(|length| HeaderValue::from_str(length).ok());
    match first {
        Some(length) if !headers.contains_key(TRANSFER_ENCODING) => {
            headers.insert(CONTENT_LENGTH, length)
        }
        Some(_) | None => headers.remove(CONTENT_LENGTH),
    };
}

/// Whether a header says where a request comes from. Many programs cannot tell `_` from `-` in
/// names.
fn is_claim(name: &HeaderName) -> bool {
    let name = name.as_str().replace('_', "-");
    name.starts_with("x-forwarded-") || ["x-real-ip", "x-scheme", "forwarded"].contains(&&*name)
}

/// HTTP/2 may split this header, HTTP/1 may not (RFC 9113, section 8.2.3).
fn join_cookies(headers: &mut HeaderMap) {
    let cookies: Vec<&[u8]> = headers
        .get_all(COOKIE)
        .iter()
        .map(HeaderValue::as_bytes)
        .collect();
    if cookies.len() > 1
        && let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..]))
    {
        headers.insert(COOKIE, joined);
    }
}

fn tokens<'a>(headers: &'a HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'a str> {
    let values = headers
        .get_all(name)
        .into_iter()
        .filter_map(|value| value.to_str().ok());
    values
        .flat_map(|value| value.split(','))
        .map(str::trim)
        .filter(|token| !token.is_empty())
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};
    use http::Request;

    use super::*;

    fn check(
        version: Version,
        uri: &str,
        headers: &[(&str, &str)],
        protocol: Protocol,
        expected: &Expect,
    ) {
        let mut request = Request::builder().version(version).uri(uri);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let (mut parts, ()) = request.body(()).unwrap().into_parts();
        let authority = authority(&parts).unwrap();
        let client = Client {
            address: [192, 0, 2, 7].into(),
            is_encrypted: true,
        };
        prepare(&mut parts, authority.as_ref(), client, protocol);
        let mut text = format!("{:?} {}\n", parts.version, parts.uri);
        let mut lines: Vec<String> = parts
            .headers
            .iter()
            .map(|(name, value)| format!("{name}: {}\n", value.to_str().unwrap()))
            .collect();
        lines.sort();
        text.extend(lines);
        expected.assert_eq(&text);
    }

    #[test]
    fn pods_learn_who_the_client_is_and_clients_cannot_forge_it() {
        let headers = [
            ("host", "shop.org:8080"),
            ("x-forwarded-for", "10.0.0.1"),
            ("x_forwarded_for", "10.0.0.1"),
            ("x-forwarded-port", "1"),
            ("forwarded", "for=10.0.0.1"),
            ("connection", "close, x-secret, x-forwarded-host"),
            ("x-secret", "1"),
            ("x-scheme", "gopher"),
            ("proxy", "http://proxy.invalid"),
            ("te", "gzip"),
            ("accept", "*/*"),
        ];
        let expected = expect![[r#"
            HTTP/1.1 /a?b=c
            accept: */*
            host: shop.org:8080
            x-forwarded-for: 192.0.2.7
            x-forwarded-host: shop.org:8080
            x-forwarded-port: 8080
            x-forwarded-proto: https
            x-forwarded-scheme: https
            x-real-ip: 192.0.2.7
            x-scheme: https
        "#]];
        check(
            Version::HTTP_11,
            "/a?b=c",
            &headers,
            Protocol::Http1,
            &expected,
        );
    }

    #[test]
    fn websockets_keep_their_upgrade() {
        let headers = [
            ("host", "shop.org"),
            ("connection", "keep-alive, Upgrade"),
            ("upgrade", "websocket"),
        ];
        let expected = expect![[r#"
            HTTP/1.1 /
            connection: upgrade
            host: shop.org
            upgrade: websocket
            x-forwarded-for: 192.0.2.7
            x-forwarded-host: shop.org
            x-forwarded-port: 443
            x-forwarded-proto: https
            x-forwarded-scheme: https
            x-real-ip: 192.0.2.7
            x-scheme: https
        "#]];
        check(Version::HTTP_11, "/", &headers, Protocol::Http1, &expected);
    }

    #[test]
    fn requests_change_between_versions_of_http() {
        let headers = [("cookie", "a=1"), ("cookie", "b=2"), ("te", "trailers")];
        let to_http1 = expect![[r#"
            HTTP/1.1 /x
            cookie: a=1; b=2
            host: shop.org
            x-forwarded-for: 192.0.2.7
            x-forwarded-host: shop.org
            x-forwarded-port: 443
            x-forwarded-proto: https
            x-forwarded-scheme: https
            x-real-ip: 192.0.2.7
            x-scheme: https
        "#]];
        check(
            Version::HTTP_2,
            "https://shop.org/x",
            &headers,
            Protocol::Http1,
            &to_http1,
        );
        let to_http2 = expect![[r#"
            HTTP/2.0 http://shop.org/x
            te: trailers
            x-forwarded-for: 192.0.2.7
            x-forwarded-host: shop.org
            x-forwarded-port: 443
            x-forwarded-proto: https
            x-forwarded-scheme: https
            x-real-ip: 192.0.2.7
            x-scheme: https
        "#]];
        check(
            Version::HTTP_11,
            "/x",
            &[("host", "shop.org"), ("te", "trailers")],
            Protocol::Http2,
            &to_http2,
        );
    }

    #[test]
    fn a_request_is_for_one_host() {
        for (version, hosts, expected) in [
            (Version::HTTP_11, vec!["a.org:81"], Ok(Some("a.org"))),
            (Version::HTTP_11, vec!["[::1]:80"], Ok(Some("[::1]"))),
            (Version::HTTP_10, vec![], Ok(None)),
            (Version::HTTP_11, vec!["u@a"], Err("the host names a user")),
            (Version::HTTP_11, vec![], Err("the request names no host")),
            (
                Version::HTTP_11,
                vec!["a.org", "b.org"],
                Err("the request names several hosts"),
            ),
            (
                Version::HTTP_11,
                vec!["a b"],
                Err("the host name is invalid"),
            ),
        ] {
            let mut request = Request::builder().version(version).uri("/");
            for host in &hosts {
                request = request.header(HOST, *host);
            }
            let found = authority(&request.body(()).unwrap().into_parts().0);
            assert_eq!(
                found
                    .as_ref()
                    .map(|found| found.as_ref().map(Authority::host)),
                expected.as_ref().map(|host| *host)
            );
        }
    }

    #[test]
    fn no_upgrade_leads_to_more_http() {
        for offer in ["h2c", "websocket, H2C", "HTTP/2.0", "TLS/1.2", "h2c, é"] {
            let request = Request::get("/").header(CONNECTION, "upgrade");
            let request = request.header(UPGRADE, offer.as_bytes()).body(()).unwrap();
            assert_eq!(upgrade(request.headers()), None);
        }
    }

    #[test]
    fn the_only_known_coding_is_a_single_chunked() {
        for (values, expected) in [
            (&[][..], false),
            (&["Chunked"], false),
            (&["identity"], true),
            (&["gzip, chunked"], true),
            (&["chunked", "chunked"], true),
        ] {
            let header = |value| (TRANSFER_ENCODING, HeaderValue::from_static(value));
            let headers = values.iter().copied().map(header).collect();
            assert_eq!(has_unknown_coding(&headers), expected, "{values:?}");
        }
    }

    #[test]
    fn a_length_is_passed_on_once_and_only_if_it_has_framed_the_body() {
        let passed = |given: &[(HeaderName, &'static str)]| {
            let pair = |(name, value): &(HeaderName, &'static str)| {
                (name.clone(), HeaderValue::from_static(value))
            };
            let mut headers: HeaderMap = given.iter().map(pair).collect();
            remove_hop_by_hop(&mut headers);
            format!("{headers:?}")
        };
        let five = r#"{"content-length": "5"}"#;

        assert_eq!(
            passed(&[(CONTENT_LENGTH, "5"), (TRANSFER_ENCODING, "chunked")]),
            "{}"
        );
        assert_eq!(
            passed(&[(CONTENT_LENGTH, "5"), (CONTENT_LENGTH, "5")]),
            five
        );
        assert_eq!(passed(&[(CONTENT_LENGTH, "5, 5")]), five);
    }
}
