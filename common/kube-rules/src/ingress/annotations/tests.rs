use serde_json::json;

use super::*;
use crate::ingress::{Settings, Verdict, annotation_warnings};

/// Makes an Ingress in the namespace `shop`, with one path of one host.
pub(in crate::ingress) fn ingress(annotations: &[(&str, &str)]) -> Ingress {
    let annotations =
        BTreeMap::from_iter(annotations.iter().map(|(name, value)| (key(name), *value)));
    let path = json!({"path": "/", "pathType": "Prefix", "backend": {}});
    let spec = json!({"rules": [{"host": "shop.org", "http": {"paths": [path]}}]});
    serde_json::from_value(
        json!({"metadata": {"namespace": "shop", "annotations": annotations}, "spec": spec}),
    )
    .unwrap()
}

/// Whether 10.0.0.1, 10.0.0.2 through an IPv6 socket, and 192.0.2.1 get in, or have to authenticate
/// (`?`).
#[track_caller]
fn check(annotations: &[(&str, &str)], expected: &str, warnings: &[&str]) {
    let ingress = ingress(annotations);
    let verdict = |client: &str| match Settings::of(&ingress)
        .access
        .verdict(client.parse().unwrap())
    {
        Verdict::Admitted => '+',
        Verdict::Refused => '-',
        Verdict::MustAuthenticate => '?',
    };
    assert_eq!(
        String::from_iter(["10.0.0.1", "::ffff:10.0.0.2", "192.0.2.1"].map(verdict)),
        expected
    );
    let found = annotation_warnings(&ingress);
    assert_eq!(found.len(), warnings.len(), "{found:?}");
    assert!(
        found
            .iter()
            .zip(warnings)
            .all(|(found, part)| found.contains(part)),
        "{found:?}"
    );
}

const BASIC: (&str, &str) = ("auth-type", "basic");
const USERS: (&str, &str) = ("auth-secret", "users");
const LOGIN: (&str, &str) = ("auth-url", "http://login.auth.svc.cluster.local/");
const OFFICE: (&str, &str) = ("allowlist-source-range", "10.0.0.0/8");

#[test]
fn source_ranges_are_enforced() {
    check(&[], "+++", &[]);
    check(&[("whitelist-source-range", "")], "+++", &[]);
    check(
        &[("whitelist-source-range", "10.0.0.0/8, 2001:db8::/32,")],
        "++-",
        &["old name"],
    );
    check(&[OFFICE, ("denylist-source-range", "10.0.0.1")], "-+-", &[]);
    check(&[("haproxy.org/deny-list", "192.0.2.0/24")], "++-", &[]);
}

#[test]
fn ranges_and_authentication_combine_as_satisfy_says() {
    let (any, banned) = (("satisfy", "any"), ("denylist-source-range", "10.0.0.1"));
    check(&[BASIC, USERS], "???", &[]);
    check(&[LOGIN, OFFICE], "??-", &[]);
    check(&[LOGIN, OFFICE, any], "++?", &[]);
    check(&[LOGIN, OFFICE, banned, any], "?+?", &[]);
    check(&[BASIC, USERS, banned, any], "???", &[]);
    check(&[OFFICE, any], "++-", &[]);
}

#[test]
fn a_restriction_that_is_not_enforced_closes_the_ingress() {
    for (annotations, why) in [
        (&[("denylist-source-range", "10.0.0.0/33")][..], "item 1"),
        (&[BASIC], "needs auth-secret"),
        (&[USERS], "needs auth-type"),
        (
            &[("auth-type", "digest"), USERS],
            "supported values (basic)",
        ),
        (
            &[BASIC, ("auth-secret", "other/users")],
            "another namespace",
        ),
        (&[BASIC, ("auth-secret", "../users")], "another namespace"),
        (
            &[BASIC, ("auth-secret", "users?x")],
            "not the name of a Secret",
        ),
        (&[BASIC, USERS, ("auth-secret-type", "ldap")], "auth-file"),
        (&[BASIC, USERS, ("auth-realm", "a\nb")], "control character"),
        (&[LOGIN, OFFICE, ("satisfy", "some")], "all, any"),
        (&[("auth-url", "login/check")], "http or https"),
        (&[("auth-url", "https://$host.example.org/")], "host"),
        (&[("auth-url", "https://login.org/$cookie_a")], "$cookie_a"),
        (
            &[LOGIN, ("auth-response-headers", "X-User, Content-Length")],
            "Content-Length",
        ),
        (
            &[LOGIN, ("auth-snippet", "if ($a) { return 200; }")],
            "proxy_set_header",
        ),
        (
            &[LOGIN, ("auth-proxy-set-headers", "headers")],
            "not supported",
        ),
        (&[("auth-tls-secret", "shop/ca")], "not supported"),
        (&[("haproxy.org/auth-type", "basic-auth")], "not supported"),
        (
            &[(
                "traefik.ingress.kubernetes.io/router.middlewares",
                "shop-login@kubernetescrd",
            )],
            "not supported",
        ),
        (
            &[(
                "server-snippet",
                "add_header A b;\nlocation /config { deny all; }",
            )],
            "not supported",
        ),
        (&[("rewrite-target", "/public/$arg_a")], "$arg_a"),
    ] {
        check(annotations, "---", &[why]);
    }
}

#[test]
fn a_quote_hides_no_directive_of_a_snippet() {
    for value in [
        r#"'a"b'"#,
        r#""a\"b""#,
        r#"a"b"#,
        "'a;b'",
        "a #\"\n",
        "\"a\n#\"",
    ] {
        let header = format!("add_header A {value};");
        check(&[("server-snippet", &header)], "+++", &["no effect"]);

        let guarded = format!("{header} deny all; {header}");
        check(&[("server-snippet", &guarded)], "---", &["not supported"]);
    }
}

#[test]
fn the_client_cannot_choose_who_authenticates_it() {
    let mut ingress = ingress(&[("auth-url", "https://$host/oauth2/auth")]);
    assert_eq!(annotation_warnings(&ingress), [""; 0]);
    ingress.spec.as_mut().unwrap().rules.as_mut().unwrap()[0].host = None;
    assert!(
        Settings::of(&ingress)
            .access
            .closed
            .unwrap()
            .contains("every rule needs a host")
    );
}

#[test]
fn other_annotations_of_controllers_only_get_a_warning() {
    check(
        &[("limit-rps", "8"), ("cert-manager.io/issuer", "ca")],
        "+++",
        &["limit-rps has no effect"],
    );
    check(
        &[(
            "configuration-snippet",
            "# deny\nmore_set_headers \"A: b; deny\";",
        )],
        "+++",
        &["no effect"],
    );
    check(
        &[("proxy-body-size", "8 MB"), ("ssl-redirect", "yes")],
        "+++",
        &["true nor false", "size"],
    );
    check(&[("session-cookie-name", "route")], "+++", &["no effect"]);
    check(&[("auth-url", "http://login.org/")], "???", &["clear text"]);
    check(&[("auth-url", "https://login.org/")], "???", &[]);
    check(
        &[
            LOGIN,
            (
                IGNORED_ANNOTATION,
                "a, nginx.ingress.kubernetes.io/auth-url",
            ),
        ],
        "+++",
        &[],
    );
}
