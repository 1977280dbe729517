//! ResourceQuota: limits what the objects of a namespace use together.
//!
//! The API server runs [`check`] last, on [`Totals`] that stay up to date until the write commits.
//! A controller shows the usage in the status.

use std::sync::Arc;

use kontiki_rules::quantity::{Format, Quantity};
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::{self, core_v1};
use serde_json::{Map, Value, json};

use super::{Attributes, Operation, Plugin, View};
use crate::catalog::pod_resources::{Amounts, add, amounts};
use crate::catalog::{Kind, Target};

pub mod devices;
mod ledger;
mod scopes;
mod usage;

pub use self::ledger::{Ledger, Totals, Usage};
use self::scopes::Scopes;
use self::usage::of_object;

/// [`check`] as a plugin, which measures all objects of the namespace in its view.
#[derive(Debug)]
pub struct ResourceQuota;

impl Plugin for ResourceQuota {
    fn name(&self) -> &'static str {
        "ResourceQuota"
    }

    fn validate(
        &self,
        write: &Attributes<'_>,
        object: &Value,
        view: &dyn View,
    ) -> Result<(), ApiError> {
        let measure = |kind: &Kind| {
            let mut totals = Totals::default();
            for other in view.list(&kind.group, &kind.resource, write.namespace) {
                totals.add(&Usage::of(kind, &other));
            }
            totals
        };
        if devices::applies(write, object, view) {
            devices::check(write, object, view, |kind| measure(kind))?;
        }

        let present = measure(write.kind);
        check(write, object, &quotas(write, view), &present).map(drop)
    }
}

/// Whether any quota limits this write.
pub fn applies(write: &Attributes<'_>, view: &dyn View) -> bool {
    !quotas(write, view).is_empty()
}

/// Whether the write is one of the frequent updates that concern quotas only by a change of scope,
/// and changes none.
pub fn keeps_scopes(write: &Attributes<'_>, object: &Value) -> bool {
    let scopes = |object| Scopes::of(&write.kind.resource, object);
    (write.is("", "pods") || write.subresource == Target::Status.subresource())
        && write.old.is_some_and(|old| scopes(old) == scopes(object))
}

/// The quotas that limit this write.
pub fn quotas(write: &Attributes<'_>, view: &dyn View) -> Vec<Arc<Value>> {
    if !is_charged(write) {
        return Vec::new();
    }

    let mut quotas = view.list_shared("", "resourcequotas", write.namespace);
    quotas.retain(|quota| {
        let hard = hard(core_v1::ResourceQuota::of(quota));
        !limited(&hard, &write.kind.group, &write.kind.resource).is_empty()
    });
    quotas
}

/// Returns what the object uses. `present` is what the objects of its kind use in its namespace.
///
/// # Errors
/// 403 if it exceeds a quota, or does not say how much it needs.
pub fn check(
    write: &Attributes<'_>,
    object: &Value,
    quotas: &[Arc<Value>],
    present: &Totals,
) -> Result<Usage, ApiError> {
    let new = Usage::of(write.kind, object);
    let old = write.old.map(|old| Usage::of(write.kind, old));

    for quota in quotas.iter().filter(|quota| new.scopes.match_all(quota)) {
        let name = typed::metadata(quota).name();
        let limits = limited(
            &hard(core_v1::ResourceQuota::of(quota)),
            &write.kind.group,
            &write.kind.resource,
        );
        let counted = old.as_ref().filter(|old| old.scopes.match_all(quota));

        // A pod that is older than the quota may lack requests, and still be updated.
        if write.is("", "pods")
            && counted.is_none()
            && let Some(why) = usage::unspecified(core_v1::Pod::of(object).spec(), &limits)
        {
            return Err(write.forbidden(&format!("failed quota: {name}: {why}")));
        }

        // Only growth is charged, so an object can shrink in a namespace that is over its quota.
        let mut requested = masked(&new.amounts, &limits);
        if let Some(old) = counted {
            for (resource, amount) in &mut requested {
                amount.nanos -= old.amounts.get(resource).map_or(0, |before| before.nanos);
            }
        }
        requested.retain(|_, amount| amount.nanos > 0);

        let mut used = zeroed(&limits);
        present
            .within(quota)
            .for_each(|sum| add(&mut used, &masked(sum, &limits)));
        requested.retain(|resource, amount| {
            used[resource].nanos.saturating_add(amount.nanos) > limits[resource].nanos
        });
        if !requested.is_empty() {
            return Err(write.forbidden(&format!(
                "exceeded quota: {name}, requested: {}, used: {}, limited: {}",
                shown(&requested),
                shown(&masked(&used, &requested)),
                shown(&masked(&limits, &requested))
            )));
        }
    }

    Ok(new)
}

/// Objects are charged when they are created. Services and claims can also grow, and so can pods,
/// by a resize. A deadline moves a pod into the scope `Terminating`, and the status of a claim has
/// its attributes classes.
fn is_charged(write: &Attributes<'_>) -> bool {
    let resource = if write.kind.group.is_empty() {
        write.kind.resource.as_str()
    } else {
        ""
    };

    write.namespace.is_some()
        && matches!(
            (write.operation, resource, write.subresource),
            (Operation::Create, _, "")
                | (Operation::Update, "services", "")
                | (Operation::Update, "pods", "" | "resize")
                | (Operation::Update, "persistentvolumeclaims", "" | "status")
        )
}

/// The status of a quota, given the namespace's kinds by group and resource, and their objects.
pub fn status<'a>(
    quota: &Value,
    kinds: impl IntoIterator<Item = (&'a str, &'a str)>,
    objects: impl Fn(&str, &str) -> Vec<Value>,
) -> Value {
    let quota = core_v1::ResourceQuota::of(quota);
    let hard = amounts(quota.spec().hard());
    let mut all = Amounts::new();
    for (group, resource) in kinds {
        if !limited(&hard, group, resource).is_empty() {
            add(
                &mut all,
                &used(
                    quota.json(),
                    &hard,
                    (group, resource),
                    &objects(group, resource),
                ),
            );
        }
    }
    devices::include_claims(quota.json(), &mut all, &objects);

    json!({"hard": quota.spec().hard().json(), "used": list(&all)})
}

/// What the objects of one kind use, by the limits that concern it.
fn used(
    quota: &Value,
    hard: &Amounts,
    (group, resource): (&str, &str),
    objects: &[Value],
) -> Amounts {
    let mut used = zeroed(&limited(hard, group, resource));
    for object in objects
        .iter()
        .filter(|object| Scopes::of(resource, object).match_all(quota))
    {
        let usage = masked(&of_object(group, resource, object), &used);
        add(&mut used, &usage);
    }
    used
}

fn zeroed(amounts: &Amounts) -> Amounts {
    let zero = Quantity {
        nanos: 0,
        format: Format::DecimalSi,
    };
    amounts.keys().map(|name| (name.clone(), zero)).collect()
}

/// The quota's limits. Its status has them once a controller has seen the quota.
fn hard(quota: core_v1::ResourceQuota<'_>) -> Amounts {
    let status = quota.status().hard();
    amounts(if status.is_empty() {
        quota.spec().hard()
    } else {
        status
    })
}

/// The limits that concern a kind.
fn limited(hard: &Amounts, group: &str, resource: &str) -> Amounts {
    let concerns = |name: &str| usage::concerns(name, group, resource);
    hard.iter()
        .filter(|(name, _)| concerns(name))
        .map(|(name, amount)| (name.clone(), *amount))
        .collect()
}

fn masked(all: &Amounts, names: &Amounts) -> Amounts {
    all.iter()
        .filter(|(name, _)| names.contains_key(*name))
        .map(|(name, amount)| (name.clone(), *amount))
        .collect()
}

fn list(amounts: &Amounts) -> Value {
    amounts
        .iter()
        .map(|(name, amount)| (name.clone(), amount.to_string().into()))
        .collect::<Map<_, _>>()
        .into()
}

fn shown(amounts: &Amounts) -> String {
    amounts
        .iter()
        .map(|(name, amount)| format!("{name}={amount}"))
        .collect::<Vec<_>>()
        .join(",")
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::ResourceQuota;
    use crate::admission::test_cluster::{Cluster, admitted, resized, updated};

    fn quota(spec: &str) -> Cluster {
        Cluster::with(
            "resourcequotas",
            &format!("{{metadata: {{name: q, namespace: team}}, spec: {{{spec}}}}}"),
        )
    }

    fn pod(name: &str, cpu: &str) -> String {
        let requests = format!("{{requests: {{cpu: {cpu}}}}}");
        format!(
            "{{metadata: {{name: {name}, namespace: team}}, spec: {{containers: [{{name: a, resources: {requests}}}]}}}}"
        )
    }

    #[test]
    fn usage_has_the_units_of_the_pods() {
        let pod = |name: &str| pod(name, "600Mi").replace("cpu", "memory");
        let refusal = admitted(
            &ResourceQuota,
            &quota("hard: {memory: 1Gi}").and("pods", &pod("a")),
            "pods",
            &pod("b"),
        );
        assert!(
            refusal.ends_with("requested: memory=600Mi, used: memory=600Mi, limited: memory=1Gi"),
            "{refusal}"
        );
    }

    #[test]
    fn pods_share_a_quota() {
        let cluster = quota("hard: {cpu: 1, pods: 10}")
            .and("pods", &pod("a", "400m"))
            .and("pods", &pod("b", "400m"));

        assert!(
            admitted(&ResourceQuota, &cluster, "pods", &pod("c", "200m")).starts_with("metadata:")
        );
        expect![[
            r#"403 pods "c" is forbidden: exceeded quota: q, requested: cpu=201m, used: cpu=800m, limited: cpu=1"#
        ]]
        .assert_eq(&admitted(&ResourceQuota, &cluster, "pods", &pod("c", "201m")));
        expect![[r#"403 pods "c" is forbidden: failed quota: q: must specify cpu for: a"#]]
            .assert_eq(&admitted(
                &ResourceQuota,
                &cluster,
                "pods",
                "{metadata: {name: c}, spec: {containers: [{name: a}]}}",
            ));
    }

    #[test]
    fn a_deadline_cannot_move_a_pod_into_a_full_quota() {
        let timed =
            |name: &str| pod(name, "1").replace("spec: {", "spec: {activeDeadlineSeconds: 9, ");
        let cluster = quota("hard: {pods: 1}, scopes: [Terminating]")
            .and("pods", &timed("a"))
            .and("pods", &pod("b", "1"));

        let refusal = updated(
            &ResourceQuota,
            &cluster,
            "pods",
            &pod("b", "1"),
            &timed("b"),
        );
        assert!(
            refusal.ends_with("requested: pods=1, used: pods=1, limited: pods=1"),
            "{refusal}"
        );
        assert!(
            updated(&ResourceQuota, &cluster, "pods", &timed("a"), &timed("a"))
                .starts_with("metadata:")
        );
    }

    #[test]
    fn a_pod_from_before_its_quota_can_be_updated() {
        let bare = "{metadata: {name: a, namespace: team}, spec: {containers: [{name: a}]}}";
        let cluster = quota("hard: {cpu: 1}").and("pods", bare);
        assert!(updated(&ResourceQuota, &cluster, "pods", bare, bare).starts_with("metadata:"));
    }

    #[test]
    fn a_resize_is_charged_for_what_it_adds() {
        let cluster = quota("hard: {cpu: 1}")
            .and("pods", &pod("a", "400m"))
            .and("pods", &pod("b", "400m"));
        let resize =
            |cpu: &str| resized(&ResourceQuota, &cluster, &pod("a", "400m"), &pod("a", cpu));
        assert!(resize("600m").starts_with("metadata:"));
        expect![[
            r#"403 pods "a" is forbidden: exceeded quota: q, requested: cpu=300m, used: cpu=800m, limited: cpu=1"#
        ]]
        .assert_eq(&resize("700m"));
    }

    #[test]
    fn finished_pods_use_nothing() {
        let finished = pod("a", "1").replacen('{', "{status: {phase: Succeeded}, ", 1);
        let cluster = quota("hard: {cpu: 1}").and("pods", &finished);
        assert!(
            admitted(&ResourceQuota, &cluster, "pods", &pod("c", "1")).starts_with("metadata:")
        );
    }

    #[test]
    fn scopes_restrict_a_quota() {
        let pod = pod("a", "2");
        for (scope, is_allowed) in [
            ("BestEffort", true),
            ("NotBestEffort", false),
            ("Terminating", true),
        ] {
            let result = admitted(
                &ResourceQuota,
                &quota(&format!("hard: {{pods: 0}}, scopes: [{scope}]")),
                "pods",
                &pod,
            );
            assert_eq!(
                result.starts_with("metadata:"),
                is_allowed,
                "{scope}: {result}"
            );
        }
        let gold = "scopeSelector: {matchExpressions: [{scopeName: PriorityClass, operator: In, values: [gold]}]}";
        let cluster = quota(&format!("hard: {{pods: 0}}, {gold}"));
        assert!(admitted(&ResourceQuota, &cluster, "pods", &pod).starts_with("metadata:"));

        let important = pod.replace("spec: {", "spec: {priorityClassName: gold, ");
        assert!(admitted(&ResourceQuota, &cluster, "pods", &important).starts_with("403"));
    }

    #[test]
    fn other_objects_are_counted() {
        let cluster = quota("hard: {count/deployments.apps: 1, configmaps: 0}")
            .and("deployments", "{metadata: {name: a, namespace: team}}");

        expect![[r#"403 deployments.apps "b" is forbidden: exceeded quota: q, requested: count/deployments.apps=1, used: count/deployments.apps=1, limited: count/deployments.apps=1"#]]
            .assert_eq(&admitted(&ResourceQuota, &cluster, "deployments", "{metadata: {name: b}}"));
        assert!(
            admitted(
                &ResourceQuota,
                &cluster,
                "configmaps",
                "{metadata: {name: c}}"
            )
            .starts_with("403")
        );
        assert!(
            admitted(&ResourceQuota, &cluster, "secrets", "{metadata: {name: c}}")
                .starts_with("metadata:")
        );
    }

    #[test]
    fn services_are_charged_for_what_they_add() {
        let service = |kind: &str| {
            format!(
                "{{metadata: {{name: s, namespace: team}}, spec: {{type: {kind}, ports: [{{port: 80}}]}}}}"
            )
        };
        let cluster = quota("hard: {services: 1, services.loadbalancers: 0}")
            .and("services", &service("ClusterIP"));
        let update = |new: &str| {
            updated(
                &ResourceQuota,
                &cluster,
                "services",
                &service("ClusterIP"),
                &service(new),
            )
        };

        assert!(update("NodePort").starts_with("metadata:"));
        expect![[r#"403 services "s" is forbidden: exceeded quota: q, requested: services.loadbalancers=1, used: services.loadbalancers=0, limited: services.loadbalancers=0"#]]
            .assert_eq(&update("LoadBalancer"));
    }

    #[test]
    fn pod_level_resources_stand_in_only_for_the_same_resource() {
        let cluster = quota("hard: {requests.cpu: 1, limits.memory: 1Gi}");
        let answer = |container: &str| {
            let pod = format!(
                "{{metadata: {{name: p}}, spec: {{resources: {{requests: {{cpu: 1}}}},
                  containers: [{{name: a, resources: {container}}}]}}}}"
            );
            admitted(&ResourceQuota, &cluster, "pods", &pod)
        };

        assert!(answer("{}").ends_with("must specify limits.memory for: a"));
        assert!(answer("{limits: {memory: 1Gi}}").starts_with("metadata:"));
    }
}
