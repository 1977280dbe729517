//! The FlowSchemas and PriorityLevelConfigurations that every cluster has.
//!
//! They hold whether or not they are stored: before the caches are filled, after a deletion, and
//! while a server of an older release leads. Names, precedences and shares are upstream's;
//! `docs/reference/fairness.md` lists what differs.

use std::collections::BTreeMap;

use kontiki_auth::authentication::user::{
    AUTHENTICATED, CONTROLLER_MANAGER, MASTERS, NODES, SCHEDULER, SERVICE_ACCOUNTS,
};
use kontiki_controllers::autoscaler;
use kontiki_schema::typed::{flowcontrol_v1, metadata};
use serde_json::{Value, json};

use crate::limits;

/// Each is the name of a schema and of its level. Users cannot change these four.
pub(super) const EXEMPT: &str = "exempt";
const CATCH_ALL: &str = "catch-all";

const AUTO_UPDATE: &str = "apf.kubernetes.io/autoupdate-spec";

/// The objects that are in force, by name.
pub(super) fn in_force(stored: Vec<Value>, defaults: Vec<Value>) -> BTreeMap<String, Value> {
    let named = |object: Value| (metadata(&object).name().to_owned(), object);
    let mut objects: BTreeMap<_, _> = stored.into_iter().map(named).collect();

    for (name, default) in defaults.into_iter().map(named) {
        objects
            .entry(name)
            .and_modify(|stored| *stored = revised(stored, &default))
            .or_insert(default);
    }
    objects
}

/// `stored` with the default's spec, unless a user has taken it over.
pub(super) fn revised(stored: &Value, default: &Value) -> Value {
    let mut object = stored.clone();
    let is_mandatory = [EXEMPT, CATCH_ALL].contains(&metadata(stored).name());
    if is_mandatory || metadata(stored).annotations().get(AUTO_UPDATE) == Some("true") {
        object["spec"] = default["spec"].clone();
    }
    object
}

pub(super) fn levels() -> Vec<Value> {
    let queuing = json!({
        "queues": limits::WAITING_PER_LEVEL_MAX / limits::WAITING_PER_USER_MAX,
        "handSize": limits::WAITING_PER_USER_TOTAL_MAX / limits::WAITING_PER_USER_MAX,
        "queueLengthLimit": limits::WAITING_PER_USER_MAX,
    });
    let limited = |name, seats: usize| {
        let limited = json!({
            "nominalConcurrencyShares": seats, "lendablePercent": 0,
            "limitResponse": {"type": "Queue", "queuing": queuing},
        });
        object(name, &json!({"type": "Limited", "limited": limited}))
    };
    let exempt = json!({"nominalConcurrencyShares": 0, "lendablePercent": 0});

    vec![
        object(EXEMPT, &json!({"type": "Exempt", "exempt": exempt})),
        limited("leader-election", limits::LEADER_ELECTION_SEATS),
        limited("node-high", limits::NODE_HIGH_SEATS),
        limited("system", limits::SYSTEM_SEATS),
        limited("workload-high", limits::WORKLOAD_HIGH_SEATS),
        limited("workload-low", limits::WORKLOAD_LOW_SEATS),
        limited("global-default", limits::GLOBAL_DEFAULT_SEATS),
        limited(CATCH_ALL, limits::CATCH_ALL_SEATS),
    ]
}

pub(super) fn schemas() -> Vec<Value> {
    let user = |name| json!({"kind": "User", "user": {"name": name}});
    let group = |name| json!({"kind": "Group", "group": {"name": name}});
    let system_accounts = group("system:serviceaccounts:kube-system");
    let all_of = |subject: Value| {
        json!({
            "subjects": [subject],
            "resourceRules": [resources(&["*"], "*", &["*"])],
            "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}],
        })
    };

    let probes = json!({
        "subjects": [group("*")],
        "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["/healthz", "/livez", "/readyz"]}],
    });
    // The autoscaler limits its reads itself. On seats, those to an adapter that hangs would stall
    // all controllers.
    let account = json!({"namespace": "kube-system", "name": autoscaler::NAME});
    let measurements = json!({
        "subjects": [{"kind": "ServiceAccount", "serviceAccount": account}],
        "resourceRules": [resources(&["get", "list"], "*", &["*"])],
        "nonResourceRules": [{"verbs": ["get"], "nonResourceURLs": ["*"]}],
    });

    let leases = resources(&["*"], "coordination.k8s.io", &["leases"]);
    let elections = json!({
        "subjects": [user(CONTROLLER_MANAGER), user(SCHEDULER), system_accounts],
        "resourceRules": [leases],
    });
    let heartbeats = json!({
        "subjects": [group(NODES)],
        "resourceRules": [resources(&["*"], "", &["nodes", "nodes/status"]), leases],
    });

    vec![
        schema(EXEMPT, 1, EXEMPT, &all_of(group(MASTERS))),
        schema("probes", 2, EXEMPT, &probes),
        schema("autoscaler-reads", 3, EXEMPT, &measurements),
        schema("system-leader-election", 100, "leader-election", &elections),
        schema("system-node-high", 400, "node-high", &heartbeats),
        schema("system-nodes", 500, "system", &all_of(group(NODES))),
        schema(
            "kube-controller-manager",
            800,
            "workload-high",
            &all_of(user(CONTROLLER_MANAGER)),
        ),
        schema(
            "kube-scheduler",
            800,
            "workload-high",
            &all_of(user(SCHEDULER)),
        ),
        schema(
            "kube-system-service-accounts",
            900,
            "workload-high",
            &all_of(system_accounts),
        ),
        schema(
            "service-accounts",
            9000,
            "workload-low",
            &all_of(group(SERVICE_ACCOUNTS)),
        ),
        schema(
            "global-default",
            9900,
            "global-default",
            &all_of(group(AUTHENTICATED)),
        ),
        schema(CATCH_ALL, 10_000, CATCH_ALL, &all_of(group("*"))),
    ]
}

fn resources(verbs: &[&str], group: &str, resources: &[&str]) -> Value {
    json!({
        "verbs": verbs, "apiGroups": [group], "resources": resources,
        "namespaces": ["*"], "clusterScope": true,
    })
}

fn schema(name: &str, precedence: i64, level: &str, rule: &Value) -> Value {
    let mut spec = json!({
        "matchingPrecedence": precedence, "priorityLevelConfiguration": {"name": level},
        "rules": [rule],
    });
    if level != EXEMPT {
        let mut spec = flowcontrol_v1::FlowSchemaSpec::edit(&mut spec);
        spec.distinguisher_method().create().type_().set("ByUser");
    }
    object(name, &spec)
}

fn object(name: &str, spec: &Value) -> Value {
    json!({"metadata": {"name": name, "annotations": {AUTO_UPDATE: "true"}}, "spec": spec})
}
