use std::collections::BTreeMap;

use http::Request;
use k8s_openapi::api::networking::v1::Ingress;
use serde_json::json;

use super::*;

/// One path of `shop.org` and of `plain.org`, without TLS. They lead to the Service `kubernetes`.
pub(in crate::network::ingress) fn ingress(path: &str, annotations: &[(&str, &str)]) -> Ingress {
    let annotations = annotations
        .iter()
        .map(|(name, value)| (format!("nginx.ingress.kubernetes.io/{name}"), *value));
    let backend = json!({"service": {"name": "kubernetes", "port": {"number": 80}}});
    let http = json!({"paths": [{"path": path, "pathType": "ImplementationSpecific", "backend": backend}]});
    serde_json::from_value(json!({
        "metadata": {"namespace": "default", "annotations": BTreeMap::from_iter(annotations)},
        "spec": {
            "rules": [{"host": "shop.org", "http": http}, {"host": "plain.org", "http": http}],
        },
    }))
    .unwrap()
}

/// A GET from 192.0.2.7.
pub(in crate::network::ingress) fn visit(ingress: &Ingress, url: &str) -> RoutedRequest {
    let (request, ()) = Request::get(url).body(()).unwrap().into_parts();
    let client = Client {
        address: [192, 0, 2, 7].into(),
        is_encrypted: url.starts_with("https"),
    };
    RoutedRequest::new(
        &Table::new([ingress], &Default::default()),
        request.uri.authority(),
        &request,
        client,
    )
    .unwrap()
}

#[track_caller]
fn check(path: &str, annotations: &[(&str, &str)], url: &str, expected: &str) {
    let url = if url.starts_with('/') {
        format!("http://shop.org{url}")
    } else {
        url.to_owned()
    };
    let found = match visit(&ingress(path, annotations), &url).direct(&HeaderMap::new()) {
        Ok(uri) => uri.to_string(),
        Err(Reply::Refuse(status, _)) => status.as_str().to_owned(),
        Err(Reply::Undecided(why)) => panic!("{why}"),
        Err(Reply::Empty(status, headers)) => format!(
            "{} {}",
            status.as_str(),
            headers[LOCATION].to_str().unwrap()
        ),
    };
    assert_eq!(found, expected, "{url} with {path} and {annotations:?}");
}

#[test]
fn a_backend_gets_the_clients_spelling_unless_it_has_dot_segments() {
    for url in ["/a//b%2Fc?d=%zz|", "/%61{}^", "/100%", "/a?"] {
        check("/", &[], url, url);
    }
    check("/", &[], "/private/%2e%2e/a%20b?c=/../", "/a%20b?c=/../");
}

#[test]
fn paths_are_rewritten() {
    for (path, target, url, expected) in [
        ("/r(/|$)(.*)", "/$2", "/r", "/"),
        ("/r(/|$)(.*)", "/$2", "/R/a%20b?x=1", "/a%20b?x=1"),
        ("/r(/|$)(.*)", "/$2", "/r/a|b{}", "/a%7Cb%7B%7D"),
        ("/r(/|$)(.*)", "/$2", "/r/a%2Fb%3F%25%ff", "/a/b%3F%25%FF"),
        ("/r(/|$)(.*)", "/$2", "/r/a%0D%0Ab", "/a%0D%0Ab"),
        ("/r(.*)", "$1", "/r", "/"),
        (
            "/q/(.*)",
            "/x?p=$1",
            "/q/a%26b%20+c?z=1",
            "/x?p=a%26b%20%2Bc&z=1",
        ),
        ("/n/(.*)", "/x/$1?", "/n/a?z=1", "/x/a"),
        (
            "/h/(.*)",
            "https://o.org/$1",
            "/h/a%20b?z=1",
            "302 https://o.org/a%20b?z=1",
        ),
        ("/app", "/", "/app/a", "/"),
        ("/", "/", "/app/a", "/app/a"),
        ("/files(.*)", "/public/$1", "/files../a", "400"),
    ] {
        check(path, &[("rewrite-target", target)], url, expected);
    }
}

#[test]
fn a_host_with_a_certificate_redirects_if_its_ingress_is_for_nginx_or_authenticates() {
    let password = [("auth-type", "basic"), ("auth-secret", "users")];
    let declined = [password[0], password[1], ("ssl-redirect", "false")];
    let mistyped = [password[0], password[1], ("ssl-redirect", "no")];
    let service = [("auth-url", "https://login.org/")];

    for (class, annotations, url, redirects) in [
        ("kontiki", &[][..], "http://shop.org/", false),
        ("nginx", &[], "http://shop.org/", true),
        ("nginx", &[], "https://shop.org/", false),
        ("nginx", &[], "http://plain.org/", false),
        (
            "kontiki",
            &[("enable-cors", "true")],
            "http://shop.org/",
            true,
        ),
        ("kontiki", &password, "http://shop.org/", true),
        ("kontiki", &password, "http://plain.org/", true),
        ("kontiki", &service, "http://shop.org/", true),
        ("kontiki", &mistyped, "http://shop.org/", true),
        ("nginx", &declined, "http://shop.org/", false),
    ] {
        let mut ingress = ingress("/", annotations);
        let spec = ingress.spec.as_mut().unwrap();
        spec.ingress_class_name = Some(class.to_owned());
        spec.tls = serde_json::from_value(json!([{"hosts": ["shop.org"]}])).unwrap();

        let answer = visit(&ingress, url).direct(&HeaderMap::new());
        let is_redirect = matches!(answer, Err(Reply::Empty(StatusCode::PERMANENT_REDIRECT, _)));
        assert_eq!(
            is_redirect, redirects,
            "{url} of {class} with {annotations:?}"
        );
    }
}

#[test]
fn annotations_redirect() {
    let force = [("force-ssl-redirect", "true")];
    check("/", &[("ssl-redirect", "true")], "/a", "/a");
    check(
        "/",
        &force,
        "http://Shop.org:80/a/?b",
        "308 https://shop.org/a/?b",
    );
    check("/", &force, "https://shop.org/a", "/a");
    check(
        "/.well-known/acme-challenge/a",
        &force,
        "/.well-known/acme-challenge/a",
        "/.well-known/acme-challenge/a",
    );
    check(
        "/app",
        &[("app-root", "/app")],
        "http://shop.org:81/",
        "302 http://shop.org:81/app",
    );
    check("/app", &[("app-root", "/app")], "/app", "/app");
    let moved = ("permanent-redirect", "https://new.org$request_uri");
    check("/", &[moved], "/a?b", "301 https://new.org/a?b");
    check(
        "/",
        &[moved, ("permanent-redirect-code", "308")],
        "/",
        "308 https://new.org/",
    );
    check(
        "/",
        &[("temporal-redirect", "https://new.org")],
        "/a",
        "302 https://new.org",
    );
}

#[test]
fn a_restricted_path_that_cannot_be_compiled_is_closed() {
    check(
        "/a(?!b)",
        &[
            ("use-regex", "true"),
            ("allowlist-source-range", "192.0.2.7"),
        ],
        "/ac",
        "503",
    );
}
