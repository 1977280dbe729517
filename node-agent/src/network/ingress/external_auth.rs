//! The request to an authentication service, and what its answer means.

use http::header::{
    CONTENT_LENGTH, HeaderMap, HeaderName, HeaderValue, SET_COOKIE, UPGRADE, WWW_AUTHENTICATE,
};
use http::request::Parts;
use http::{Method, Request, StatusCode};
use kontiki_rules::ingress::{ExternalAuth, Variable};

use super::visit::{RoutedRequest, redirect};
use super::{INVALID_URL, Reply};

/// What an authentication service adds to an exchange.
#[derive(Debug, Default)]
pub(crate) struct Additions {
    pub for_backend: HeaderMap,
    /// `Set-Cookie`, with which it renews a session.
    pub cookies: Vec<HeaderValue>,
}

/// The client's headers, without its body. `visit` must be normalised, since the service may have
/// rules about paths.
pub(crate) fn request(
    auth: &ExternalAuth,
    visit: &RoutedRequest,
    headers: &HeaderMap,
) -> Result<Parts, Reply> {
    let (mut request, ()) = Request::new(()).into_parts();
    request.method = auth.method.clone();
    request.uri = visit.expand(&auth.path).parse().or(Err(INVALID_URL))?;

    request.headers = headers.clone();
    request.headers.remove(UPGRADE);
    request.headers.remove(CONTENT_LENGTH);
    if [Method::POST, Method::PUT, Method::PATCH].contains(&auth.method) {
        request.headers.insert(CONTENT_LENGTH, HeaderValue::from(0));
    }
    Ok(request)
}

/// Tells the service what the client has asked for, in place of anything that the client claims.
pub(crate) fn describe(auth: &ExternalAuth, visit: &RoutedRequest, headers: &mut HeaderMap) {
    let [scheme, host, uri, method] = [
        Variable::Scheme,
        Variable::HttpHost,
        Variable::RequestUri,
        Variable::RequestMethod,
    ]
    .map(|variable| visit.value(variable));

    let usual = [
        ("x-original-url", format!("{scheme}://{host}{uri}")),
        ("x-original-uri", uri.clone()),
        ("x-original-method", method),
        ("x-auth-request-redirect", uri),
        ("x-forwarded-host", host),
        ("x-scheme", scheme),
    ];

    let usual = usual
        .into_iter()
        .map(|(name, value)| (HeaderName::from_static(name), value));
    let own = auth
        .request_headers
        .iter()
        .map(|(name, value)| (name.clone(), visit.expand(value)));

    // The client's header is removed even if there is no value to replace it.
    for (name, value) in usual.chain(own) {
        remove_all_spellings(headers, &name);
        if let Some(value) = HeaderValue::from_bytes(value.as_bytes())
            .ok()
            .filter(|value| !value.is_empty())
        {
            headers.insert(name, value);
        }
    }
}

/// Only a status of 2xx admits the client. `challenge` is that of basic authentication, if a
/// password would do too.
pub(crate) fn judge(
    auth: &ExternalAuth,
    visit: &RoutedRequest,
    (status, headers): (StatusCode, &HeaderMap),
    challenge: Option<&HeaderValue>,
    additions: &mut Additions,
) -> Result<(), Reply> {
    additions
        .cookies
        .extend(headers.get_all(SET_COOKIE).iter().cloned());

    if status.is_success() {
        for name in &auth.response_headers {
            additions.for_backend.extend(
                headers
                    .get_all(name)
                    .iter()
                    .map(|value| (name.clone(), value.clone())),
            );
        }
        return Ok(());
    }

    Err(match (status, &auth.sign_in) {
        (StatusCode::FORBIDDEN, _) if challenge.is_none() => Reply::Refuse(
            status,
            "the authentication service does not admit this client",
        ),
        (StatusCode::UNAUTHORIZED, Some(page)) => redirect(StatusCode::FOUND, &visit.expand(page)),
        (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN, _) => unauthorized(
            challenge
                .into_iter()
                .chain(headers.get_all(WWW_AUTHENTICATE)),
        ),
        _ => Reply::Undecided("the status of the answer is none of 2xx, 401 and 403"),
    })
}

pub(crate) fn unauthorized<'a>(challenges: impl IntoIterator<Item = &'a HeaderValue>) -> Reply {
    let headers = challenges
        .into_iter()
        .map(|challenge| (WWW_AUTHENTICATE, challenge.clone()));
    Reply::Empty(StatusCode::UNAUTHORIZED, Box::new(headers.collect()))
}

/// Many programs cannot tell `_` from `-` in names.
pub(crate) fn remove_all_spellings(headers: &mut HeaderMap, name: &HeaderName) {
    let plain = |name: &HeaderName| name.as_str().replace('_', "-");
    let is_same = |other: &&HeaderName| {
        other.as_str().len() == name.as_str().len() && plain(other) == plain(name)
    };
    for spelling in Vec::from_iter(headers.keys().filter(is_same).cloned()) {
        headers.remove(spelling);
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use http::header::LOCATION;

    use super::*;
    use crate::network::ingress::visit::tests::{ingress, visit};

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        pairs
            .iter()
            .map(|(name, value)| {
                (
                    HeaderName::from_static(name),
                    HeaderValue::from_static(value),
                )
            })
            .collect()
    }

    #[test]
    fn the_service_learns_the_normalised_request_and_no_claims() {
        let annotations = [
            (
                "auth-url",
                "https://login.org/check?for=$escaped_request_uri",
            ),
            (
                "auth-snippet",
                "# Older services\nproxy_set_header X-Forwarded-Method $request_method;",
            ),
        ];
        let visit = visit(
            &ingress("/", &annotations),
            "https://shop.org:8443/a/..//%70rivate?b",
        )
        .normalised();
        let auth = visit.rule.settings.access.external.as_ref().unwrap();
        let sent = headers(&[
            ("cookie", "a=1"),
            ("content-length", "5"),
            ("x_original_url", "https://shop.org/a"),
        ]);
        let mut request = request(auth, &visit, &sent).unwrap();
        describe(auth, &visit, &mut request.headers);
        let lines = request
            .headers
            .iter()
            .map(|(name, value)| format!("{name}: {}\n", value.to_str().unwrap()));
        let mut lines = Vec::from_iter(lines);
        lines.sort();

        expect![[r"
            GET /check?for=%2Fprivate%3Fb
            cookie: a=1
            x-auth-request-redirect: /private?b
            x-forwarded-host: shop.org:8443
            x-forwarded-method: GET
            x-original-method: GET
            x-original-uri: /private?b
            x-original-url: https://shop.org:8443/private?b
            x-scheme: https
        "]]
        .assert_eq(&format!(
            "{} {}\n{}",
            request.method,
            request.uri,
            lines.concat()
        ));
    }

    #[test]
    fn only_success_admits() {
        let answer = headers(&[
            ("x-user", "ann"),
            ("x-other", "1"),
            ("www-authenticate", "Bearer"),
        ]);
        for (sign_in, status, expected) in [
            ("", 202, r#"{"x-user": "ann"}"#),
            ("", 401, "401 Bearer"),
            ("", 403, "403"),
            ("", 302, "500"),
            ("", 404, "500"),
            (
                "https://$host/start?rd=$escaped_request_uri",
                401,
                "302 https://shop.org/start?rd=%2Fa%3Fb%26c",
            ),
            (
                "https://login.org?rm=$request_method",
                401,
                "302 https://login.org?rm=GET&rd=http://shop.org%2Fa%3Fb%26c",
            ),
            (
                "https://login.org/",
                401,
                "302 https://login.org/?rd=http://shop.org%2Fa%3Fb%26c",
            ),
            ("https://login.org/", 403, "403"),
        ] {
            let annotations = [
                ("auth-url", "https://login.org"),
                ("auth-signin", sign_in),
                ("auth-response-headers", "X-User"),
            ];
            let visit = visit(&ingress("/", &annotations), "http://shop.org/a?b&c");
            let auth = visit.rule.settings.access.external.as_ref().unwrap();
            let mut additions = Additions::default();
            let found = match judge(
                auth,
                &visit,
                (status.try_into().unwrap(), &answer),
                None,
                &mut additions,
            ) {
                Ok(()) => format!("{:?}", additions.for_backend),
                Err(Reply::Refuse(status, _)) => status.as_str().to_owned(),
                Err(Reply::Undecided(_)) => "500".to_owned(),
                Err(Reply::Empty(status, headers)) => {
                    let header = headers
                        .get(LOCATION)
                        .or(headers.get(WWW_AUTHENTICATE))
                        .unwrap();
                    format!("{} {}", status.as_str(), header.to_str().unwrap())
                }
            };
            assert_eq!(found, expected, "{status} with {sign_in:?}");
        }
    }
}
