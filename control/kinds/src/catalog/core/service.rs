//! Service: a stable address for a set of pods.

use std::borrow::Cow;

use kontiki_rules::names;
use kontiki_schema::status::{ApiError, FieldError};
use serde_json::{Value, json};

use crate::catalog::json_fields::{integer, is_set, items, keep_field, or_none, text};
use crate::catalog::{AGE_COLUMN, Claim, Column, Context, NAME_COLUMN, Ranges, Strategy, Taken};
use crate::catalog::{age_cell, checks, json_fields, name_cell};

mod allocate;
mod validate;

pub(crate) use allocate::external_ips;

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
        let Some(spec) = json_fields::object_mut(object, "spec") else {
            return;
        };
        json_fields::set_default_zero(spec, "type", "ClusterIP");
        json_fields::set_default_zero(spec, "sessionAffinity", "None");
        if text(spec, "/sessionAffinity") == "ClientIP"
            && !is_set(spec, "/sessionAffinityConfig/clientIP/timeoutSeconds")
        {
            spec["sessionAffinityConfig"] = json!({"clientIP": {"timeoutSeconds": 10_800}});
        }
        if text(spec, "/sessionAffinity") == "None" {
            json_fields::remove(spec, "sessionAffinityConfig");
        }
        for port in json_fields::items_mut(spec, "ports") {
            json_fields::set_default_zero(port, "protocol", "TCP");
            let number = port.get("port").cloned().unwrap_or(Value::Null);
            json_fields::set_default_zero(port, "targetPort", number);
        }
        if text(spec, "/type") != "ExternalName" {
            json_fields::set_default(spec, "internalTrafficPolicy", "Cluster");
        }
        if is_external(spec) {
            json_fields::set_default_zero(spec, "externalTrafficPolicy", "Cluster");
        }
        if text(spec, "/type") == "LoadBalancer" {
            json_fields::set_default(spec, "allocateLoadBalancerNodePorts", true);
        }
    }

    fn choose_unset(&self, object: &mut Value) {
        let Some(spec) = object.get_mut("spec") else {
            return;
        };
        allocate::pair_cluster_ips(spec);
        if needs_cluster_ip(spec) {
            let family = if text(spec, "/clusterIP").contains(':') {
                "IPv6"
            } else {
                "IPv4"
            };
            let policy = if is_only_a_name(spec) {
                "RequireDualStack"
            } else {
                "SingleStack"
            };
            json_fields::set_default(spec, "ipFamilyPolicy", policy);
            json_fields::set_default(spec, "ipFamilies", json!([family]));
        }
    }

    fn prepare_for_create(&self, object: &mut Value, _ctx: &Context) {
        object["status"] = json!({"loadBalancer": {}});
    }

    fn prepare_for_update(&self, new: &mut Value, old: &Value, _ctx: &Context) {
        keep_field(new, old, "status");
        // Type and protocol determine what is kept, so they need their defaults first.
        self.default(new);
        if let Some(spec) = new.get_mut("spec") {
            allocate::keep_allocated(spec, &old["spec"]);
        }
    }

    fn has_generation(&self) -> bool {
        false
    }

    fn allows_create_on_update(&self) -> bool {
        true
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        validate::service(object)
    }

    fn validate_create(&self, object: &Value) -> Vec<FieldError> {
        validate::new_service(object)
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        [
            validate::service_update(new, old),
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
        validate::service_status(new)
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        validate::warnings(object)
    }

    fn validate_name(&self, name: &str) -> Option<String> {
        names::dns1123_label(name)
    }

    fn allocates(&self, _object: &Value) -> bool {
        true
    }

    fn claims(&self, object: &Value) -> Vec<Claim> {
        allocate::claims(object)
    }

    fn allocate_around(
        &self,
        object: &mut Value,
        taken: Taken<'_>,
        ranges: &Ranges,
        ctx: &Context,
    ) -> Result<(), ApiError> {
        allocate::allocate(object, taken, ranges, ctx)
    }

    fn hide_allocated(&self, object: &mut Value, requested: &Value, ranges: &Ranges) {
        allocate::hide_cluster_ips(object, requested, ranges);
    }

    fn columns(&self) -> &'static [Column] {
        &COLUMNS
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        vec![
            name_cell(object),
            text(object, "/spec/type").into(),
            or_none(text(object, "/spec/clusterIP")).into(),
            external_addresses(object).into(),
            ports(object).into(),
            age_cell(object, now),
            json_fields::labels_text(object.pointer("/spec/selector")).into(),
        ]
    }

    fn selectable_fields(&self, object: &Value) -> Vec<(Cow<'static, str>, String)> {
        let field = |pointer: &str| text(object, pointer).to_owned();
        vec![
            ("spec.clusterIP".into(), field("/spec/clusterIP")),
            ("spec.type".into(), field("/spec/type")),
        ]
    }
}

/// Whether Services of this type have a cluster IP.
pub(super) fn needs_cluster_ip(spec: &Value) -> bool {
    matches!(
        text(spec, "/type"),
        "ClusterIP" | "NodePort" | "LoadBalancer"
    )
}

/// Whether Services of this type have node ports.
pub(super) fn needs_node_port(spec: &Value) -> bool {
    matches!(text(spec, "/type"), "NodePort" | "LoadBalancer")
}

/// Whether the Service has neither an address nor a selector. Its endpoints may then be of any
/// family, also of one that the cluster lacks.
fn is_only_a_name(spec: &Value) -> bool {
    spec["clusterIP"] == "None" && !is_set(spec, "/selector")
}

/// Whether the Service takes traffic from outside the cluster.
fn is_external(spec: &Value) -> bool {
    needs_node_port(spec) || (spec["type"] == "ClusterIP" && is_set(spec, "/externalIPs"))
}

fn external_addresses(service: &Value) -> String {
    let mut addresses: Vec<&str> = items(service, "/spec/externalIPs")
        .iter()
        .filter_map(Value::as_str)
        .collect();
    match text(service, "/spec/type") {
        "ExternalName" => return text(service, "/spec/externalName").to_owned(),
        "LoadBalancer" => {
            let ingress = items(service, "/status/loadBalancer/ingress").iter();
            let names = ingress.map(|point| match text(point, "/ip") {
                "" => text(point, "/hostname"),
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
fn ports(service: &Value) -> String {
    let shown: Vec<String> = items(service, "/spec/ports")
        .iter()
        .map(|port| {
            let number = integer(port, "/port").unwrap_or(0);
            let protocol = text(port, "/protocol");
            match integer(port, "/nodePort").unwrap_or(0) {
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
}
