//! Service: a stable address for a set of pods.

use std::borrow::Cow;

use kontiki_rules::names;
use kontiki_schema::status::{ApiError, FieldError};
use kontiki_schema::typed::core_v1;
use serde_json::Value;

use crate::catalog::json_fields::{keep_field, or_none};
use crate::catalog::service_ranges::ClusterIps;
use crate::catalog::{AGE_COLUMN, Claim, Column, Context, NAME_COLUMN, Ranges, Strategy, Taken};
use crate::catalog::{age_cell, checks, json_fields, name_cell};

mod allocate;
pub(crate) mod types;
mod validate;

pub(crate) use allocate::{allocate, external_ips};
use kontiki_rules::keywords::{Keyword, ServiceType, SessionAffinity, TrafficPolicy};
use types::{FamilyPolicy, is_external_name, is_headless, is_load_balancer};

/// Three hours, upstream's default.
const AFFINITY_S: i64 = 10_800;

static COLUMNS: [Column; 7] = [
    NAME_COLUMN,
    Column::text("Type", "Type determines how the Service is exposed."),
    Column::text(
        "Cluster-IP",
        "The IP address of the service inside the cluster, or None.",
    ),
    Column::text(
        "External-IP",
        "Addresses of the service outside the cluster.",
    ),
    Column::text(
        "Port(s)",
        "The list of ports that are exposed by this service.",
    ),
    AGE_COLUMN,
    Column::wide(
        "Selector",
        "Traffic is routed to pods with labels matching this selector.",
    ),
];

#[derive(Debug)]
pub(crate) struct Service;

impl Strategy for Service {
    fn default(&self, object: &mut Value) {
        let mut service = core_v1::Service::edit(object);
        let mut spec = service.spec().create();
        spec.type_().set_default_zero(ServiceType::ClusterIp);
        spec.session_affinity()
            .set_default_zero(SessionAffinity::None);

        match SessionAffinity::parse(spec.view().session_affinity()) {
            Some(SessionAffinity::ClientIp) => {
                let mut config = spec.session_affinity_config().create();
                config
                    .client_ip()
                    .create()
                    .timeout_seconds()
                    .set_default(AFFINITY_S);
            }
            Some(SessionAffinity::None) => spec.session_affinity_config().remove(),
            None => {}
        }

        for mut port in spec.ports().iter_mut() {
            port.protocol().set_default_zero("TCP");
            let number = port.port().json().clone();
            port.target_port().set_default_zero(number);
        }

        if is_external_name(spec.view()) {
            spec.internal_traffic_policy().remove();
        } else {
            spec.internal_traffic_policy()
                .set_default(TrafficPolicy::Cluster);
        }
        if is_external(spec.view()) {
            spec.external_traffic_policy()
                .set_default_zero(TrafficPolicy::Cluster);
        }
        if is_load_balancer(spec.view()) {
            spec.allocate_load_balancer_node_ports().set_default(true);
        }
    }

    fn choose_unset(&self, object: &mut Value) {
        let mut service = core_v1::Service::edit(object);
        let mut spec = service.spec();
        if let Some(json) = spec.json_mut() {
            allocate::pair_cluster_ips(json);
        }

        let given = spec.view();
        if !needs_cluster_ip(given) {
            return;
        }
        let family = if given.cluster_ip().contains(':') {
            "IPv6"
        } else {
            "IPv4"
        };
        let policy = if is_only_a_name(given) {
            FamilyPolicy::RequireDual
        } else {
            FamilyPolicy::Single
        };

        spec.ip_family_policy().set_default(policy);
        if !spec.ip_families().is_present() {
            spec.ip_families().set_items([family]);
        }
    }

    fn prepare_for_create(&self, object: &mut Value, _ctx: &Context) {
        core_v1::Service::edit(object)
            .status()
            .reset()
            .load_balancer()
            .create();
    }

    fn prepare_for_update(&self, new: &mut Value, old: &Value, _ctx: &Context) {
        keep_field(new, old, "status");
        // Type and protocol determine what is kept, so they need their defaults first.
        self.default(new);
        if let Some(spec) = core_v1::Service::edit(new).spec().json_mut() {
            allocate::keep_allocated(spec, core_v1::Service::of(old).spec());
        }
    }

    fn has_generation(&self) -> bool {
        false
    }

    fn allows_create_on_update(&self) -> bool {
        true
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        validate::service(core_v1::Service::of(object))
    }

    fn validate_create(&self, object: &Value) -> Vec<FieldError> {
        validate::new_service(object)
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        [
            validate::service_update(core_v1::Service::of(new), core_v1::Service::of(old)),
            checks::introduced(validate::new_service, new, old),
        ]
        .concat()
    }

    fn validate_subresource_update(
        &self,
        new: &Value,
        _old: &Value,
        _subresource: &str,
    ) -> Vec<FieldError> {
        validate::service_status(core_v1::Service::of(new))
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        validate::warnings(core_v1::Service::of(object))
    }

    fn validate_name(&self, name: &str) -> Option<String> {
        names::dns1123_label(name)
    }

    fn allocates(&self, _object: &Value) -> bool {
        true
    }

    fn claims(&self, object: &Value) -> Vec<Claim> {
        allocate::claims(core_v1::Service::of(object))
    }

    fn allocate_around(
        &self,
        object: &mut Value,
        taken: Taken<'_>,
        ranges: &Ranges,
        ctx: &Context,
    ) -> Result<(), ApiError> {
        let available = ClusterIps {
            open: ranges.services.iter().collect(),
            ..ClusterIps::default()
        };
        available.allocate(object, taken, ranges, ctx)
    }

    fn hide_allocated(&self, object: &mut Value, requested: &Value, ranges: &Ranges) {
        allocate::hide_cluster_ips(object, core_v1::Service::of(requested), ranges);
    }

    fn columns(&self) -> &'static [Column] {
        &COLUMNS
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let service = core_v1::Service::of(object);
        vec![
            name_cell(object),
            service.spec().type_().into(),
            or_none(service.spec().cluster_ip()).into(),
            external_addresses(service).into(),
            ports(service).into(),
            age_cell(object, now),
            json_fields::labels_text(Some(service.spec().selector().json())).into(),
        ]
    }

    fn selectable_fields(&self, object: &Value) -> Vec<(Cow<'static, str>, String)> {
        let spec = core_v1::Service::of(object).spec();
        vec![
            ("spec.clusterIP".into(), spec.cluster_ip().into()),
            ("spec.type".into(), spec.type_().into()),
        ]
    }
}

/// Whether Services of this type have a cluster IP.
pub(super) fn needs_cluster_ip(spec: core_v1::ServiceSpec<'_>) -> bool {
    ServiceType::parse(spec.type_()).is_some_and(|type_| type_ != ServiceType::ExternalName)
}

/// Whether Services of this type have node ports.
pub(super) fn needs_node_port(spec: core_v1::ServiceSpec<'_>) -> bool {
    matches!(
        ServiceType::parse(spec.type_()),
        Some(ServiceType::NodePort | ServiceType::LoadBalancer)
    )
}

/// Whether the Service has neither an address nor a selector. Its endpoints may then be of any
/// family, also of one that the cluster lacks.
fn is_only_a_name(spec: core_v1::ServiceSpec<'_>) -> bool {
    is_headless(spec) && spec.selector().is_empty()
}

/// Whether the Service takes traffic from outside the cluster.
fn is_external(spec: core_v1::ServiceSpec<'_>) -> bool {
    needs_node_port(spec) || (needs_cluster_ip(spec) && !spec.external_ips().is_empty())
}

fn external_addresses(service: core_v1::Service<'_>) -> String {
    let mut addresses: Vec<&str> = service.spec().external_ips().iter().collect();
    match ServiceType::parse(service.spec().type_()) {
        Some(ServiceType::ExternalName) => return service.spec().external_name().to_owned(),
        Some(ServiceType::LoadBalancer) => {
            let ingress = service.status().load_balancer().ingress().iter();
            let names = ingress.map(|point| match point.ip() {
                "" => point.hostname(),
                ip => ip,
            });
            addresses.splice(0..0, names);
            if addresses.is_empty() {
                return "<pending>".to_owned();
            }
        }
        _ => {}
    }
    or_none(&addresses.join(",")).to_owned()
}

/// `80/TCP,443:30443/TCP`.
fn ports(service: core_v1::Service<'_>) -> String {
    let shown: Vec<String> = service
        .spec()
        .ports()
        .iter()
        .map(|port| {
            let number = port.port();
            let protocol = port.protocol();
            match port.node_port() {
                0 => format!("{number}/{protocol}"),
                node_port => format!("{number}:{node_port}/{protocol}"),
            }
        })
        .collect();
    or_none(&shown.join(",")).to_owned()
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{context, created, created_value, object, row};

    #[test]
    fn a_service_gets_defaults() {
        expect![[r#"
            metadata:
              name: s
            spec:
              selector:
                a: b
              sessionAffinity: ClientIP
              ports:
              - port: 80
                protocol: TCP
                targetPort: 80
              - port: 81
                targetPort: web
                protocol: TCP
              type: ClusterIP
              sessionAffinityConfig:
                clientIP:
                  timeoutSeconds: 10800
              internalTrafficPolicy: Cluster
              ipFamilyPolicy: SingleStack
              ipFamilies:
              - IPv4
            status:
              loadBalancer: {}
        "#]].assert_eq(&created(
            kind("", "services"),
            "{metadata: {name: s}, spec: {selector: {a: b}, sessionAffinity: ClientIP, ports: [{port: 80}, {port: 81, targetPort: web}]}}",
        ));
        expect![[r#"
            metadata:
              name: s
            spec:
              clusterIP: None
              type: NodePort
              sessionAffinity: None
              internalTrafficPolicy: Cluster
              externalTrafficPolicy: Cluster
              clusterIPs:
              - None
              ipFamilyPolicy: RequireDualStack
              ipFamilies:
              - IPv4
            status:
              loadBalancer: {}
        "#]]
        .assert_eq(&created(
            kind("", "services"),
            "{metadata: {name: s}, spec: {clusterIP: None, type: NodePort}}",
        ));
    }

    #[test]
    fn an_update_without_addresses_keeps_them() {
        let old = created_value(
            kind("", "services"),
            "{metadata: {name: s}, spec: {type: NodePort, clusterIP: 10.96.0.9, ports: [{port: 80, nodePort: 30080}]}}",
        );
        let mut new = object("{metadata: {name: s}, spec: {type: NodePort, ports: [{port: 80}]}}");
        kind("", "services")
            .strategy
            .prepare_for_update(&mut new, &old, &context());
        assert_eq!(new, old);

        let mut new = object("{metadata: {name: s}, spec: {ports: [{port: 80}]}}");
        kind("", "services")
            .strategy
            .prepare_for_update(&mut new, &old, &context());
        assert_eq!(new["spec"]["clusterIP"], "10.96.0.9");
    }

    #[test]
    fn the_row_shows_addresses_and_ports() {
        let table = [
            (
                "type: ClusterIP, clusterIP: 10.96.0.1, ports: [{port: 443, protocol: TCP}]",
                "s | ClusterIP | 10.96.0.1 | <none> | 443/TCP | <unknown> | <none>",
            ),
            (
                "type: NodePort, clusterIP: 10.96.0.2, ports: [{port: 80, nodePort: 30080, protocol: TCP}, {port: 53, protocol: UDP}], selector: {a: b}",
                "s | NodePort | 10.96.0.2 | <none> | 80:30080/TCP,53/UDP | <unknown> | a=b",
            ),
            (
                "type: LoadBalancer, clusterIP: 10.96.0.3",
                "s | LoadBalancer | 10.96.0.3 | <pending> | <none> | <unknown> | <none>",
            ),
            (
                "type: ExternalName, externalName: example.com",
                "s | ExternalName | <none> | example.com | <none> | <unknown> | <none>",
            ),
        ];
        for (spec, expected) in table {
            assert_eq!(
                row(
                    kind("", "services"),
                    &format!("{{metadata: {{name: s}}, spec: {{{spec}}}}}")
                ),
                expected
            );
        }
    }

    #[test]
    fn an_omitted_node_port_follows_the_name_unless_it_is_given_away() {
        let old = object(
            "spec: {type: NodePort, ports: [{name: a, port: 80, protocol: TCP, nodePort: 30001}]}",
        );
        let first_node_port = |ports: &str| {
            let mut new = object(&format!("spec: {{type: NodePort, ports: {ports}}}"));
            kind("", "services")
                .strategy
                .prepare_for_update(&mut new, &old, &context());
            new["spec"]["ports"][0]["nodePort"].as_i64()
        };

        assert_eq!(first_node_port("[{name: a, port: 81}]"), Some(30001));
        assert_eq!(first_node_port("[{name: b, port: 80}]"), Some(30001));
        assert_eq!(
            first_node_port("[{name: b, port: 80}, {name: a, port: 81}]"),
            None
        );
        assert_eq!(
            first_node_port("[{name: a, port: 80}, {name: b, port: 81, nodePort: 30001}]"),
            None
        );
    }
}
