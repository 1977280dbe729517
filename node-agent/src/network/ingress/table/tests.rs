use k8s_openapi::api::networking::v1::Ingress;
use serde_json::{Value, json};

use super::*;

/// An Ingress with rules as `host path type service`, where `-` means none.
fn ingress(name: &str, created: &str, default: Option<&str>, rules: &str) -> Ingress {
    let backend = |service: &str| json!({"service": {"name": service, "port": {"number": 80}}});
    let given = |word: &str| {
        if word == "-" {
            Value::Null
        } else {
            word.into()
        }
    };
    let rules = rules
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty())
        .map(|line| {
            let [host, path, path_type, service] = *line.split_whitespace().collect::<Vec<_>>()
            else {
                panic!("{line}")
            };
            let path =
                json!({"path": given(path), "pathType": path_type, "backend": backend(service)});
            json!({"host": given(host), "http": {"paths": [path]}})
        });
    let rules: Vec<Value> = rules.collect();
    serde_json::from_value(json!({
        "metadata": {"name": name, "namespace": "shop", "creationTimestamp": created},
        "spec": {"rules": rules, "defaultBackend": default.map(backend)},
    }))
    .unwrap()
}

fn table(ingresses: &[Ingress]) -> Table {
    Table::new(ingresses, &HostOwners::new(ingresses, []))
}

const OLD: &str = "2026-01-01T00:00:00Z";
const NEW: &str = "2026-02-02T00:00:00Z";

/// The Service for a URL without its scheme.
fn answer(table: &Table, url: &str) -> String {
    let (host, path) = url.split_at(url.find('/').unwrap());
    match table
        .find(host, path)
        .map(|target| target.map(|target| &target.backend))
    {
        Ok(Some(Backend::Service { name, .. })) => name.name.clone(),
        Ok(Some(other)) => format!("{other:?}"),
        Ok(None) => "404".to_owned(),
        Err(AmbiguousPath(_)) => "400".to_owned(),
    }
}

fn check(table: &Table, expected: &str) {
    let lines: Vec<Vec<&str>> = expected
        .lines()
        .map(|line| line.split_whitespace().collect())
        .filter(|words: &Vec<_>| !words.is_empty())
        .collect();
    assert!(!lines.is_empty());
    for line in lines {
        assert_eq!(answer(table, line[0]), line[1], "{}", line[0]);
    }
}

#[test]
fn the_most_specific_host_and_the_longest_path_win() {
    let rules = "
        shop.example.com   /           Prefix                  web
        shop.example.com   /api        Prefix                  api
        shop.example.com   /api/v2/    Prefix                  api-v2
        shop.example.com   /api/health Exact                   health
        shop.example.com   /login/     Exact                   login
        *.example.com      /           Prefix                  wildcard
        *.example.com      /metrics    Prefix                  metrics
        other.example.com  /only       ImplementationSpecific  only
        -                  /anywhere   Prefix                  anywhere
        free.example.org   -           ImplementationSpecific  free
    ";
    check(
        &table(&[ingress("a", OLD, None, rules)]),
        "
        shop.example.com/                web
        shop.example.com/apis            web
        shop.example.com/api             api
        shop.example.com/api/            api
        shop.example.com/api/v1          api
        shop.example.com/api/v2          api-v2
        shop.example.com/api/v2/x        api-v2
        shop.example.com/api/v22         api
        shop.example.com/api/health      health
        shop.example.com/api/health/     api
        shop.example.com/login/          login
        shop.example.com/login           web
        shop.example.com/API             web
        SHOP.Example.com/api             api
        shop.example.com./api            api
        shop.example.com/metrics         web
        a.example.com/                   wildcard
        a.example.com/metrics            metrics
        a.b.example.com/                 404
        example.com/                     404
        other.example.com/only/this      only
        other.example.com/else           wildcard
        unknown.org/anywhere             anywhere
        unknown.org/                     404
        free.example.org/x               free
        10.0.0.1/anywhere                anywhere
        ",
    );
}

#[test]
fn encoded_paths_do_not_get_around_a_rule() {
    let rules = "
        - /        Prefix web
        - /admin   Prefix admin
        - /a%20b   Exact  space
    ";
    check(
        &table(&[ingress("a", OLD, None, rules)]),
        "
        h/%61dmin            admin
        h/admin%2Fusers      admin
        h/web/../admin       admin
        h/web/%2e%2E/admin   admin
        h/admin/../web       web
        h/../admin           400
        h/web/...            web
        h/a%20b              space
        h/100%               web
        h/%+f                web
        ",
    );
}

#[test]
fn default_backends_get_what_no_rule_matches() {
    let shop = ingress(
        "shop",
        NEW,
        Some("shop-default"),
        "shop.org /api Prefix api",
    );
    let fallback = ingress("fallback", OLD, Some("fallback"), "");
    let expected = "
        shop.org/api   api
        shop.org/x     shop-default
        else.org/x     fallback
    ";
    check(&table(&[shop.clone(), fallback]), expected);
    check(&table(&[shop]), "else.org/x shop-default");
}

#[test]
fn the_oldest_of_equal_rules_wins() {
    let [new, old] = [("a", NEW, "thief"), ("b", OLD, "owner")].map(|(name, created, service)| {
        ingress(name, created, None, &format!("a.org / Prefix {service}"))
    });
    check(&table(&[new, old]), "a.org/x owner");
}

#[test]
fn another_namespace_gets_no_requests_for_a_host_unless_it_is_shared() {
    let rules = "
        shop.org /api/login Prefix longer
        *.org    /wild      Prefix wildcard
        -        /any       Prefix any
    ";
    let mut other = ingress("other", NEW, Some("default"), rules);
    other.metadata.namespace = Some("other".to_owned());
    let all = [
        ingress(
            "shop",
            OLD,
            None,
            "shop.org /api Prefix api \n - /own Prefix own",
        ),
        other,
    ];
    let answers = |shared| {
        let table = Table::new(&all, &HostOwners::new(&all, [shared]));
        ["api/login", "wild", "any", "else", "own"]
            .map(|path| answer(&table, &format!("shop.org/{path}")))
    };

    assert_eq!(answers(""), ["api", "404", "404", "404", "own"]);
    assert_eq!(
        answers("shop.org"),
        ["longer", "wildcard", "any", "default", "own"]
    );
}

#[test]
fn a_default_backend_beside_named_hosts_leaves_the_rest_to_whoever_asked_for_it() {
    let mut other = ingress("other", OLD, Some("default"), "other.org /a Prefix a");
    other.metadata.namespace = Some("other".to_owned());
    let shop = ingress("shop", NEW, None, "- /own Prefix own");

    let expected = "
        other.org/x  default
        else.org/own own
        else.org/x   404";
    check(&table(&[other, shop]), expected);
}

fn annotated(mut ingress: Ingress, annotations: &[(&str, &str)]) -> Ingress {
    let full = |(name, value): &(&str, &str)| {
        (
            format!("nginx.ingress.kubernetes.io/{name}"),
            (*value).to_owned(),
        )
    };
    ingress.metadata.annotations = Some(annotations.iter().map(full).collect());
    ingress
}

const REGEX: (&str, &str) = ("use-regex", "true");
const OFFICE: (&str, &str) = ("allowlist-source-range", "10.0.0.0/8");

#[test]
fn the_longest_regular_expression_that_matches_wins() {
    let rules = r"
        a.org /              Prefix                 web
        a.org /api/.*        ImplementationSpecific api
        a.org /api/v\d+/x$   ImplementationSpecific x
        a.org /(?!a)broken   ImplementationSpecific broken
    ";
    let expected = "
        a.org/API/v1/x   x
        a.org/api/v1/xy  api
        a.org/b/api/     web
        a.org/broken     web";
    check(
        &table(&[annotated(ingress("a", OLD, None, rules), &[REGEX])]),
        expected,
    );
}

#[test]
fn no_spelling_of_a_closed_path_reaches_an_open_rule() {
    let rules = "
        a.org /admin(/|$)   ImplementationSpecific closed
        b.org /admins?(?!x) Prefix                 closed
    ";
    let closed = annotated(
        ingress("closed", NEW, None, rules),
        &[("auth-type", "digest"), REGEX],
    );
    let open = ingress(
        "open",
        OLD,
        None,
        "a.org / Prefix open\n b.org / Prefix open",
    );
    let expected = "
        a.org/admin/users  closed
        a.org//ADMIN       closed
        a.org/%2fadmin     closed
        a.org/about        open
        b.org/admin        closed";
    check(&table(&[open, closed]), expected);
}

#[test]
fn a_restriction_covers_all_that_it_does_in_ingress_nginx() {
    let rules = "
        a.org /admin    ImplementationSpecific office
        b.org /admin/.* ImplementationSpecific office
        c.org /         Prefix                 office
        b.org /api      Prefix                 office
    ";
    let all = [
        annotated(ingress("office", NEW, None, rules), &[OFFICE]),
        annotated(
            ingress(
                "regex",
                OLD,
                None,
                "b.org /(.*) ImplementationSpecific open",
            ),
            &[REGEX],
        ),
        annotated(
            ingress("canary", OLD, None, "c.org / Prefix canary"),
            &[("canary", "true")],
        ),
    ];
    let expected = "
        a.org/admin.php  office
        b.org/Admin/a    office
        b.org/api/users  office
        b.org/about      open
        c.org/           office";
    check(&table(&all), expected);
}
