//! Ingress: routes HTTP requests from outside to Services, by host and path. The node agents serve
//! it, or another controller.

use std::collections::BTreeSet;
use std::net::IpAddr;

pub(crate) use kontiki_rules::ingress::CLASS_ANNOTATION;
use kontiki_rules::ingress::{CLASS, claimed_hosts};
use kontiki_rules::names;
use kontiki_rules::network::limits::INGRESS_CERTIFICATES_MAX;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::{Items, networking_v1};
use serde::Deserialize as _;
use serde_json::{Value, json};

use crate::catalog::json_fields::{first_set, or_none};
use crate::catalog::{
    Claim, Column, Strategy, addresses, age_cell, checks, field_rules, name_cell, published,
};

const PATH_TYPES: [&str; 3] = ["Exact", "ImplementationSpecific", "Prefix"];
const HOSTS_SHOWN_MAX: usize = 3;

#[derive(Debug)]
pub(crate) struct Ingress;

impl Strategy for Ingress {
    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Vec::new();
        let spec = networking_v1::Ingress::of(object).spec();
        let rules = spec.rules();
        let default_backend = spec.default_backend().present();
        if rules.is_empty() && default_backend.is_none() {
            let detail = "either `defaultBackend` or `rules` must be specified";
            errors.push(FieldError::invalid("spec", rules.json(), detail));
        }

        if let Some(default) = default_backend {
            backend(default, "spec.defaultBackend", &mut errors);
        }
        for (index, item) in rules.iter().enumerate() {
            rule(item, &format!("spec.rules[{index}]"), &mut errors);
        }
        for (index, item) in spec.tls().iter().enumerate() {
            tls(item, &format!("spec.tls[{index}]"), &mut errors);
        }
        if let Some(class) = spec.ingress_class_name() {
            checks::named(
                names::dns1123_subdomain,
                class,
                "spec.ingressClassName",
                &mut errors,
            );
        }
        errors
    }

    fn validate_create(&self, object: &Value) -> Vec<FieldError> {
        let ingress = networking_v1::Ingress::of(object);
        let annotation = ingress.metadata().annotations().get(CLASS_ANNOTATION);
        let class = ingress.spec().ingress_class_name();
        let mut errors = size(object);
        if let (Some(annotation), Some(class)) = (annotation, class)
            && annotation != class
        {
            let detail = "must match `ingressClassName` when both are specified";
            errors.push(FieldError::invalid(
                format!("annotations.{CLASS_ANNOTATION}"),
                &json!(annotation),
                detail,
            ));
        }
        errors
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        checks::introduced(size, new, old)
    }

    fn validate_subresource_update(
        &self,
        new: &Value,
        _old: &Value,
        _subresource: &str,
    ) -> Vec<FieldError> {
        let mut errors = Vec::new();
        for (index, point) in networking_v1::Ingress::of(new)
            .status()
            .load_balancer()
            .ingress()
            .iter()
            .enumerate()
        {
            let path = format!("status.loadBalancer.ingress[{index}]");
            let ip = point.ip();
            let host = point.hostname();
            if !ip.is_empty()
                && let Some(why) = addresses::address_error(ip)
            {
                errors.push(FieldError::invalid(format!("{path}.ip"), &json!(ip), why));
            }
            if !host.is_empty() {
                checks::named(
                    names::dns1123_subdomain,
                    host,
                    format!("{path}.hostname"),
                    &mut errors,
                );
                not_an_address(host, &format!("{path}.hostname"), &mut errors);
            }
        }
        errors
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let ingress = networking_v1::Ingress::of(object);
        let mut warnings = Vec::new();
        let class = ingress.spec().ingress_class_name();
        if ingress
            .metadata()
            .annotations()
            .contains_key(CLASS_ANNOTATION)
            && class.is_none()
        {
            let replacement = "please use 'spec.ingressClassName' instead";
            warnings.push(format!(
                "annotation {CLASS_ANNOTATION:?} is deprecated, {replacement}"
            ));
        }

        // Other controllers may know such backends.
        let paths = ingress
            .spec()
            .rules()
            .iter()
            .flat_map(|rule| rule.http().paths());
        let mut backends = paths
            .map(|path| path.backend())
            .chain([ingress.spec().default_backend()]);
        if class == Some(CLASS) && backends.any(|backend| backend.resource().is_present()) {
            warnings.push(
                "a backend with a resource has no effect yet: only Services get requests"
                    .to_owned(),
            );
        }
        warnings
    }

    fn claims(&self, object: &Value) -> Vec<Claim> {
        let ingress = kontiki_rules::ingress::Ingress::deserialize(object).unwrap_or_default();
        let hosts: BTreeSet<_> = claimed_hosts(&ingress).collect();
        hosts.into_iter().flat_map(Claim::of_host).collect()
    }

    fn columns(&self) -> &[Column] {
        published("Ingress")
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let ingress = networking_v1::Ingress::of(object);
        let points = ingress.status().load_balancer().ingress().iter();
        let points: BTreeSet<&str> = points
            .map(|point| first_set(point.ip(), point.hostname()))
            .collect();
        let points: Vec<&str> = points
            .into_iter()
            .filter(|point| !point.is_empty())
            .collect();
        let ports = if ingress.spec().tls().is_empty() {
            "80"
        } else {
            "80, 443"
        };

        vec![
            name_cell(object),
            or_none(ingress.spec().ingress_class_name().unwrap_or_default()).into(),
            hosts(ingress.spec().rules()).into(),
            points.join(",").into(),
            ports.into(),
            age_cell(object, now),
        ]
    }
}

fn size(ingress: &Value) -> Vec<FieldError> {
    let count = networking_v1::Ingress::of(ingress).spec().tls().len();
    let error = checks::at_most(count, INGRESS_CERTIFICATES_MAX, "items", "spec.tls");
    error.into_iter().collect()
}

fn rule(rule: networking_v1::IngressRule<'_>, path: &str, errors: &mut Vec<FieldError>) {
    let host = rule.host();
    if !host.is_empty() {
        not_an_address(host, &format!("{path}.host"), errors);
        host_name(host, format!("{path}.host"), errors);
    }

    let Some(http) = rule.http().present() else {
        return;
    };
    let paths = http.paths();
    if paths.is_empty() {
        errors.push(FieldError::required(format!("{path}.http.paths"), ""));
    }
    for (index, item) in paths.iter().enumerate() {
        http_path(item, &format!("{path}.http.paths[{index}]"), errors);
    }
}

fn host_name(host: &str, path: String, errors: &mut Vec<FieldError>) {
    let rule = if host.contains('*') {
        names::wildcard_dns1123_subdomain
    } else {
        names::dns1123_subdomain
    };
    checks::named(rule, host, path, errors);
}

fn not_an_address(host: &str, path: &str, errors: &mut Vec<FieldError>) {
    if host.parse::<IpAddr>().is_ok() {
        errors.push(FieldError::invalid(
            path,
            &json!(host),
            "must be a DNS name, not an IP address",
        ));
    }
}

fn http_path(item: networking_v1::HTTPIngressPath<'_>, path: &str, errors: &mut Vec<FieldError>) {
    let Some(path_type) = item.path_type() else {
        errors.push(FieldError::required(
            format!("{path}.pathType"),
            "pathType must be specified",
        ));
        return;
    };

    let url = item.path();
    let mut invalid = |detail: &str| {
        errors.push(FieldError::invalid(
            format!("{path}.path"),
            &json!(url),
            detail,
        ))
    };
    match path_type {
        "Exact" | "Prefix" => {
            if !url.starts_with('/') {
                invalid("must be an absolute path");
            }
            for part in ["//", "/./", "/../", "%2f", "%2F"]
                .into_iter()
                .filter(|part| url.contains(part))
            {
                invalid(&format!("must not contain '{part}'"));
            }
            for end in ["/..", "/."].into_iter().filter(|end| url.ends_with(end)) {
                invalid(&format!("cannot end with '{end}'"));
            }
        }
        "ImplementationSpecific" => {
            if !url.is_empty() && !url.starts_with('/') {
                invalid("must be an absolute path");
            }
        }
        other => errors.push(FieldError::not_supported(
            format!("{path}.pathType"),
            other,
            &PATH_TYPES,
        )),
    }

    backend(item.backend(), &format!("{path}.backend"), errors);
}

fn backend(backend: networking_v1::IngressBackend<'_>, path: &str, errors: &mut Vec<FieldError>) {
    let mut invalid = |detail: &str| errors.push(FieldError::invalid(path, &json!(""), detail));
    match (backend.resource().present(), backend.service().present()) {
        (Some(_), Some(_)) => invalid("cannot set both resource and service backends"),
        (None, None) => invalid("resource or service backend is required"),
        (Some(resource), None) => {
            checks::typed_reference(resource, &format!("{path}.resource"), errors)
        }
        (None, Some(service)) => {
            let name = service.name();
            checks::required_name(
                names::dns1123_label,
                name,
                format!("{path}.service.name"),
                errors,
            );

            let port = service.port().name();
            let number = service.port().number();
            match (port.is_empty(), number) {
                (true, 0) => errors.push(FieldError::required(
                    path,
                    "port name or number is required",
                )),
                (true, _) => errors.extend(field_rules::port_error(
                    &format!("{path}.service.port.number"),
                    number,
                )),
                (false, 0) => checks::named(
                    names::port_name_errors,
                    port,
                    format!("{path}.service.port.name"),
                    errors,
                ),
                (false, _) => {
                    errors.push(FieldError::invalid(
                        path,
                        &json!(""),
                        "cannot set both port name & port number",
                    ));
                }
            }
        }
    }
}

fn tls(tls: networking_v1::IngressTLS<'_>, path: &str, errors: &mut Vec<FieldError>) {
    for (index, host) in tls.hosts().iter().enumerate() {
        host_name(host, format!("{path}.hosts[{index}]"), errors);
    }
    let secret = tls.secret_name();
    if !secret.is_empty() {
        checks::named(
            names::dns1123_subdomain,
            secret,
            format!("{path}.secretName"),
            errors,
        );
    }
}

fn hosts(rules: Items<'_, networking_v1::IngressRule<'_>>) -> String {
    let all: Vec<&str> = rules
        .iter()
        .map(|rule| rule.host())
        .filter(|host| !host.is_empty())
        .collect();
    if all.is_empty() {
        return "*".to_owned();
    }
    let shown = all[..all.len().min(HOSTS_SHOWN_MAX)].join(",");
    match rules.len().saturating_sub(HOSTS_SHOWN_MAX) {
        more if more > 0 && all.len() >= HOSTS_SHOWN_MAX => format!("{shown} + {more} more..."),
        _ => shown,
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{invalid, object, row};

    const GROUP: &str = "networking.k8s.io";

    #[test]
    fn rules_and_backends_are_validated() {
        expect![[r#"
            spec.defaultBackend: Invalid value: "": resource or service backend is required
            spec.rules[0].host: Invalid value: "10.0.0.1": must be a DNS name, not an IP address
            spec.rules[1].host: Invalid value: "*": a wildcard DNS-1123 subdomain must start with '*.', followed by a valid DNS subdomain, which must consist of lower case alphanumeric characters, '-' or '.' and end with an alphanumeric character (e.g. '*.example.com', regex used for validation is '\*\.[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')
            spec.rules[2].http.paths[0].path: Invalid value: "a//b": must be an absolute path
            spec.rules[2].http.paths[0].path: Invalid value: "a//b": must not contain '//'
            spec.rules[2].http.paths[1].backend: Required value: port name or number is required
            spec.rules[2].http.paths[2].pathType: Unsupported value: "Like": supported values: "Exact", "ImplementationSpecific", "Prefix"
            spec.rules[2].http.paths[2].backend.service.name: Required value
            spec.rules[2].http.paths[2].backend: Invalid value: "": cannot set both port name & port number
            spec.rules[2].http.paths[3].pathType: Required value: pathType must be specified
            spec.rules[3].http.paths: Required value
            spec.tls[0].hosts[1]: Invalid value: "a_b": a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character (e.g. 'example.com', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')
            spec.ingressClassName: Invalid value: "A": a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character (e.g. 'example.com', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')"#]].assert_eq(&invalid(
            kind(GROUP, "ingresses"),
            "{spec: {defaultBackend: {}, ingressClassName: A, tls: [{hosts: ['*.a', 'a_b'], secretName: s}], rules: [{host: 10.0.0.1}, {host: '*'},
              {http: {paths: [{path: a//b, pathType: Prefix, backend: {service: {name: s, port: {number: 80}}}},
                              {pathType: Exact, path: /, backend: {service: {name: s}}},
                              {pathType: Like, backend: {service: {port: {name: a, number: 1}}}}, {}]}}, {http: {}}]}}",
        ));
        expect!["spec: Invalid value: null: either `defaultBackend` or `rules` must be specified"]
            .assert_eq(&invalid(kind(GROUP, "ingresses"), "{spec: {}}"));
    }

    #[test]
    fn annotation_and_class_must_agree_on_create() {
        let ingress = "{metadata: {annotations: {kubernetes.io/ingress.class: a}}, spec: {ingressClassName: b}}";
        let strategy = &kind(GROUP, "ingresses").strategy;
        assert_eq!(strategy.validate_create(&object(ingress)).len(), 1);
        assert!(
            strategy
                .validate_create(&object(&ingress.replace(": b", ": a")))
                .is_empty()
        );
        assert!(strategy.warnings(&object(ingress)).is_empty());

        let annotated =
            object("{metadata: {annotations: {kubernetes.io/ingress.class: a}}, spec: {}}");
        assert_eq!(strategy.warnings(&annotated).len(), 1);

        let bucket = |class: &str| {
            let backend = "{resource: {kind: Bucket, name: b}}";
            strategy
                .warnings(&object(&format!(
                    "{{spec: {{ingressClassName: {class}, defaultBackend: {backend}}}}}"
                )))
                .len()
        };
        assert_eq!((bucket("kontiki"), bucket("nginx")), (1, 0));
    }

    #[test]
    fn the_row_shows_hosts_and_addresses() {
        let rules = "[{host: a}, {host: b}, {host: c}, {host: d}]";
        let ingress = format!(
            "{{metadata: {{name: i}}, spec: {{ingressClassName: nginx, tls: [{{}}], rules: {rules}}},
               status: {{loadBalancer: {{ingress: [{{ip: 10.0.0.2}}, {{hostname: a.b}}]}}}}}}"
        );

        assert_eq!(
            row(kind(GROUP, "ingresses"), &ingress),
            "i | nginx | a,b,c + 1 more... | 10.0.0.2,a.b | 80, 443 | <unknown>"
        );
        assert_eq!(
            row(kind(GROUP, "ingresses"), "{metadata: {name: i}}"),
            "i | <none> | * |  | 80 | <unknown>"
        );
    }

    #[test]
    fn certificates_are_limited() {
        let ingress = format!(
            "{{spec: {{rules: [{{host: a}}], tls: [{}]}}}}",
            ["{}"; 1001].join(",")
        );
        assert_eq!(
            invalid(kind(GROUP, "ingresses"), &ingress),
            "spec.tls: Too many: 1001: must have at most 1000 items"
        );
    }
}
