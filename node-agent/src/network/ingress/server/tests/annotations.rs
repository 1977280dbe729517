//! What the annotations of an Ingress do to real requests.

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;

use super::*;
use crate::network::ingress::endpoints::Protocol;
use crate::network::ingress::isolation::tests::{add_pod, add_policy};
use crate::network::ingress::passwords::UserLists;
use crate::network::ingress::visit::tests::ingress;

const BASIC: [(&str, &str); 2] = [("auth-type", "basic"), ("auth-secret", "users")];
/// `ann:sesame` and `ann:guess`.
const CORRECT: &str = "Authorization: Basic YW5uOnNlc2FtZQ==\n";
const WRONG: &str = "Authorization: Basic YW5uOmd1ZXNz\n";
const LOGIN: (&str, &str) = (
    "auth-url",
    "http://kubernetes.default.svc.cluster.local/login",
);

impl World {
    /// These apply to `/private`. The other paths are open, and no host has a certificate.
    fn annotate(&self, annotations: &[(&str, &str)]) {
        let fallback = self.certificate.clone();
        let none = Certificates::new([], &Default::default(), &BTreeMap::new(), fallback);
        self.certificates.send_replace(Arc::new(none));

        let all = [ingress("/private", annotations), ingress("/", &[])];
        self.table
            .send_replace(Arc::new(Table::new(&all, &Default::default())));
    }

    fn set_users(&self, file: &str) {
        let data = BTreeMap::from([("auth".to_owned(), ByteString(file.into()))]);
        let users = Arc::new(UserLists::new(&Secret {
            data: Some(data),
            ..Secret::default()
        }));
        self.passwords.send_replace(BTreeMap::from([(
            ("default".to_owned(), "users".to_owned()),
            users,
        )]));
    }

    async fn get(&self, path: &str, headers: &str) -> String {
        self.ask(&format!(
            "GET {path} HTTP/1.1\nHost: shop.org\nConnection: close\n{headers}\n"
        ))
        .await
    }
}

#[track_caller]
fn check(response: &str, status: u16, parts: &[&str]) {
    assert!(
        response.starts_with(&format!("HTTP/1.1 {status} ")),
        "{response}"
    );
    for part in parts {
        match part.strip_prefix('!') {
            Some(absent) => assert!(!response.contains(absent), "{part}: {response}"),
            None => assert!(response.contains(part), "{part}: {response}"),
        }
    }
}

#[tokio::test]
async fn no_spelling_of_a_path_gets_around_its_password() {
    let world = World::start(pod().await, &[1], None).await;
    world.annotate(&[BASIC[0], BASIC[1], ("auth-realm", "The \"café\"")]);
    check(
        &world.get("/private", CORRECT).await,
        503,
        &["users of the Ingress are not known"],
    );
    world.set_users("ann:$apr1$abcdefgh$GQVaHFsauSKl0cgw4bVFJ/");
    for path in [
        "/private",
        "/public/../private",
        "/%70rivate",
        "//private/a",
        "/a/%2e%2e%2fprivate",
        "/private;a",
    ] {
        check(
            &world.get(path, "").await,
            401,
            &[r#"Www-Authenticate: Basic realm="The \"café\"""#],
        );
        check(
            &world.get(path, CORRECT).await,
            200,
            &["!seen-authorization"],
        );
        check(&world.get(path, WRONG).await, 401, &[]);
    }
    check(
        &world.get("/private/../public", CORRECT).await,
        200,
        &["GET /public ", "seen-authorization"],
    );
    world.set_users("ann:{PLAIN}changed");
    check(&world.get("/private", CORRECT).await, 401, &[]);
}

#[tokio::test]
async fn an_authentication_service_decides_and_names_the_user() {
    let world = World::start(pod().await, &[1], None).await;
    for url in [LOGIN, ("auth-url", "https://$host/login")] {
        world.annotate(&[
            url,
            ("auth-response-headers", "X-User, X-Groups"),
            ("auth-signin", "https://login.org/"),
        ]);
        let forged =
            "Cookie: 200\nX-User: forged\nX-Groups: forged\nX_User: forged\nConnection: x-user\n";
        check(
            &world.get("/private", forged).await,
            200,
            &["seen-x-user: ann", "Set-Cookie: renewed", "!forged"],
        );
        let sign_in = "Location: https://login.org/?rd=http://shop.org%2Fprivate";
        check(
            &world.get("/private", "Cookie: 401\n").await,
            302,
            &[sign_in],
        );
        check(
            &world.get("/private", "Cookie: 403\n").await,
            403,
            &["!Set-Cookie"],
        );
        check(&world.get("/private", "Cookie: 302\n").await, 500, &[]);
    }
}

#[tokio::test]
async fn any_failure_of_the_authentication_service_denies() {
    let port = pod().await;
    let world = World::start(port, &[1], None).await;
    for (url, why) in [
        (
            "http://missing.default.svc/login",
            "the Service does not exist",
        ),
        ("https://kubernetes.default.svc:80/login", "no TLS"),
        ("https://$host/private/login", "itself restricted"),
        // The pod would admit the client.
        (&format!("http://127.0.0.1:{port}/login"), "loopback"),
        (&format!("http://127.1:{port}/login"), "loopback"),
    ] {
        world.annotate(&[("auth-url", url)]);
        check(&world.get("/private", "Cookie: 200\n").await, 500, &[why]);
    }
}

#[tokio::test]
async fn a_password_is_not_taken_over_http_wherever_the_hosts_certificate_comes_from() {
    let world = World::start(pod().await, &[1], None).await;
    let certificates = world.certificates.borrow().clone();
    world.annotate(&BASIC);
    world.set_users("ann:{PLAIN}sesame");
    world.certificates.send_replace(certificates);

    let location = "Location: https://shop.org/private";
    check(&world.get("/private", CORRECT).await, 308, &[location]);
    check(&world.get("/public", "").await, 200, &[]);
}

#[tokio::test]
async fn auth_url_reaches_another_namespace_only_while_no_policy_closes_it() {
    let world = World::start(pod().await, &[1], None).await;
    let mut foreign = ingress("/", &[LOGIN, ("ssl-redirect", "false")]);
    foreign.metadata.namespace = Some("other".to_owned());
    let table = Table::new([&foreign], &Default::default());
    world.table.send_replace(Arc::new(table));
    check(&world.get("/", "Cookie: 403\n").await, 403, &[]);

    add_pod(&mut world.isolation.write(), "default", "127.0.0.1");
    add_policy(&mut world.isolation.write(), "default", &json!({}));
    check(
        &world.get("/", "Cookie: 403\n").await,
        500,
        &["NetworkPolicies"],
    );

    // The pod's own namespace can still publish it.
    world.annotate(&[LOGIN]);
    check(&world.get("/private", "Cookie: 200\n").await, 200, &[]);
}

#[tokio::test]
async fn satisfy_chooses_between_all_checks_and_any() {
    let world = World::start(pod().await, &[1], None).await;
    world.set_users("ann:{PLAIN}sesame");
    let office = ("allowlist-source-range", "192.0.2.0/24");
    for (address, password, session, all, any) in [
        ("192.0.2.1", CORRECT, 200, 200, 200),
        ("192.0.2.1", CORRECT, 403, 403, 200),
        ("192.0.2.1", WRONG, 200, 401, 200),
        ("192.0.2.1", WRONG, 403, 401, 200),
        ("198.51.100.1", CORRECT, 403, 403, 200),
        ("198.51.100.1", WRONG, 200, 403, 200),
        ("198.51.100.1", WRONG, 403, 403, 401),
    ] {
        let request = format!(
            "GET /private HTTP/1.1\nHost: shop.org\nConnection: close\nX-Forwarded-For: {address}\n\
             X-User: forged\nCookie: {session}\n{password}\n"
        );
        for (satisfy, status) in [("all", all), ("any", any)] {
            world.annotate(&[
                BASIC[0],
                BASIC[1],
                LOGIN,
                office,
                ("auth-response-headers", "X-User"),
                ("satisfy", satisfy),
            ]);
            check(
                &ask(&mut world.connect_as_trusted().await, &request).await,
                status,
                &["!forged"],
            );
        }
    }
}

#[tokio::test]
async fn only_a_trusted_proxy_can_say_that_the_client_has_used_https() {
    let world = World::start(pod().await, &[1], None).await;
    world.annotate(&[("force-ssl-redirect", "true")]);
    let request =
        "GET /private HTTP/1.1\nHost: shop.org\nConnection: close\nX-Forwarded-Proto: https\n\n";
    check(
        &world.ask(request).await,
        308,
        &["Location: https://shop.org/private"],
    );
    check(
        &ask(&mut world.connect_as_trusted().await, request).await,
        200,
        &["by https"],
    );
}

#[tokio::test]
async fn a_body_is_limited_with_and_without_a_length() {
    let world = World::start(pod().await, &[1], None).await;
    world.annotate(&[("proxy-body-size", "5")]);
    for (rest, status) in [
        ("Content-Length: 5\n\n12345", 200),
        ("Content-Length: 6\nExpect: 100-continue\n\n", 413),
        ("Transfer-Encoding: chunked\n\n5\n12345\n0\n\n", 200),
        ("Transfer-Encoding: chunked\n\n3\n123\n3\n456\n0\n\n", 413),
    ] {
        check(
            &world
                .ask(&format!(
                    "PUT /private HTTP/1.1\nHost: shop.org\nConnection: close\n{rest}"
                ))
                .await,
            status,
            &[],
        );
    }
}

#[tokio::test]
async fn a_silent_backend_times_out() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let world = World::start(silent.local_addr().unwrap().port(), &[1], None).await;
    world.annotate(&[("proxy-read-timeout", "1")]);
    check(&world.get("/private", "").await, 504, &[]);
}

#[tokio::test]
async fn a_preflight_needs_no_password_and_errors_have_cors_headers() {
    let world = World::start(pod().await, &[1], None).await;
    world.set_users("");
    world.annotate(&[
        BASIC[0],
        BASIC[1],
        ("enable-cors", "true"),
        ("cors-allow-origin", "https://app.org"),
    ]);
    for (method, origin, status, header) in [
        (
            "OPTIONS",
            "app.org",
            204,
            "Access-Control-Allow-Origin: https://app.org",
        ),
        (
            "GET",
            "app.org",
            401,
            "Access-Control-Allow-Origin: https://app.org",
        ),
        ("OPTIONS", "else.org", 401, "!Access-Control"),
    ] {
        let request = format!(
            "{method} /private HTTP/1.1\nHost: shop.org\nConnection: close\nOrigin: https://{origin}\n\n"
        );
        check(&world.ask(&request).await, status, &[header]);
    }
}

#[tokio::test]
async fn the_affinity_cookie_names_the_pod_that_has_answered() {
    // Nothing listens at the second address.
    let world = World::start(pod().await, &[1, 2], None).await;
    world.annotate(&[("affinity", "cookie")]);
    let first = world.get("/private", "").await;
    let cookie = first
        .split_once("Set-Cookie: ")
        .unwrap()
        .1
        .split_once(';')
        .unwrap()
        .0;
    for _ in 0..8 {
        check(
            &world.get("/private", "Cookie: INGRESSCOOKIE=gone\n").await,
            200,
            &[cookie],
        );
        check(
            &world.get("/private", &format!("Cookie: {cookie}\n")).await,
            200,
            &["!Set-Cookie"],
        );
    }
}

#[tokio::test]
async fn backends_are_spoken_to_in_their_protocol() {
    let plain = World::start(pod().await, &[1], None).await;
    plain.annotate(&[
        ("backend-protocol", "GRPC"),
        ("upstream-vhost", "inner.org"),
    ]);
    check(
        &plain.get("/private", "").await,
        200,
        &["GET /private HTTP/2.0", "to shop.org"],
    );
    plain.annotate(&[("upstream-vhost", "inner.org")]);
    check(
        &plain.get("/private", "").await,
        200,
        &["seen-host: inner.org", "to shop.org"],
    );

    // The first proxy is a backend with TLS.
    let world = World::start(plain.https.port(), &[1], None).await;
    for protocol in ["HTTPS", "GRPCS"] {
        world.annotate(&[("backend-protocol", protocol)]);
        check(&world.get("/private", "").await, 200, &["by https"]);
    }
}

#[tokio::test]
async fn every_url_that_nginx_accepts_reaches_the_backend() {
    let world = World::start(pod().await, &[1], None).await;
    let bytes = Vec::from_iter(
        (b'!'..=b'~')
            .chain(0x80..=0xff)
            .filter(|byte| !b"#%?".contains(byte)),
    );
    let request = |end: &str| {
        [
            b"GET /",
            &bytes[..],
            b"?",
            &bytes[..],
            b" HTTP/1.1\r\nHost: shop.org\r\n",
            end.as_bytes(),
        ]
        .concat()
    };
    let mut stream = TcpStream::connect(world.http).await.unwrap();
    stream
        .write_all(&[request("\r\n"), request("Connection: close\r\n\r\n")].concat())
        .await
        .unwrap();
    let responses = ask(&mut stream, "").await;
    let paths = responses
        .lines()
        .filter_map(|line| line.strip_prefix("GET /")?.split(' ').next());
    let paths = Vec::from_iter(
        paths.map(|path| Vec::from_iter(percent_encoding::percent_decode_str(path))),
    );

    assert_eq!(paths, [bytes.clone(), bytes], "{responses}");
}

#[tokio::test]
async fn a_request_that_keeps_leaving_the_cluster_is_stopped() {
    let backends = backends::Backends::new(Services::of(Objects::default()), Arc::default());
    let link = link::Link {
        protocol: Protocol::Http1,
        tls: None,
        timeouts: Default::default(),
    };
    let to = backends::Destination {
        addresses: vec![([127, 0, 0, 1], pod().await).into()],
        link,
        is_outside: true,
    };
    let (mut request, ()) = Request::new(()).into_parts();
    let send = async |request| {
        backends
            .send(&to, request, http_body_util::Either::Right(Empty::new()))
            .await
    };
    for _ in 0..crate::limits::INGRESS_PASSES_MAX {
        let (response, _) = send(request.clone()).await.unwrap();
        let seen = response.headers().get_all("seen-cdn-loop").iter();
        request.headers = seen
            .map(|mark| ("cdn-loop".parse().unwrap(), mark.clone()))
            .collect();
    }

    assert_eq!(
        Response::<proxy::Body>::from(send(request).await.unwrap_err()).status(),
        StatusCode::LOOP_DETECTED
    );
}
