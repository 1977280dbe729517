//! The admission chain as a whole: how plugins, policies and webhooks work together, and what they
//! see.
//!
//! xtask: slow, guard

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::future::join_all;
use kontiki_eventually::eventually;
use kube::Client;
use serde_json::{Value, json};

use crate::support::world::{Reply, World, call, create, send};
use crate::webhooks::serve;

const NAMESPACES: &str = "/api/v1/namespaces";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// Creates an object, and waits until the server's cache has it.
async fn configure(client: &Client, path: &str, object: Value) {
    create(client, path, object).await;
    assert_eq!(call(client, "GET", path, Value::Null).await.0, 200);
}

fn registration(resource: &str) -> String {
    format!("/apis/admissionregistration.k8s.io/v1/{resource}")
}

fn rules(resource: &str) -> Value {
    json!([{"operations": ["*"], "apiGroups": [""], "apiVersions": ["v1"], "resources": [resource]}])
}

fn merged(mut object: Value, more: &Value) -> Value {
    json_patch::merge(&mut object, more);
    object
}

/// Registers a webhook, by default for ConfigMaps. `phase` is `mutating` or `validating`.
async fn add_webhook(
    client: &Client,
    phase: &str,
    name: &str,
    answer: fn(&Value) -> Value,
    settings: Value,
) {
    let (url, authority) = serve(answer);
    let webhook = json!({
        "name": format!("{name}.example.com"), "clientConfig": {"url": url, "caBundle": authority},
        "rules": rules("configmaps"), "sideEffects": "None", "admissionReviewVersions": ["v1"],
    });
    let configuration =
        json!({"metadata": {"name": name}, "webhooks": [merged(webhook, &settings)]});
    configure(
        client,
        &registration(&format!("{phase}webhookconfigurations")),
        configuration,
    )
    .await;
}

/// Registers a policy for ConfigMaps of one name, with a binding.
async fn add_policy(client: &Client, phase: &str, name: &str, spec: Value, binding: Value) {
    let spec = merged(
        merged(spec, &only(name)),
        &json!({"matchConstraints": {"resourceRules": [{
            "operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"],
        }]}}),
    );
    let binding = merged(binding, &json!({"policyName": name}));
    for (resource, spec) in [
        ("admissionpolicies", spec),
        ("admissionpolicybindings", binding),
    ] {
        let object = json!({"metadata": {"name": name}, "spec": spec});
        configure(client, &registration(&format!("{phase}{resource}")), object).await;
    }
}

fn named(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

fn pod(name: &str, spec: &Value) -> Value {
    json!({"metadata": {"name": name}, "spec": merged(json!({"containers": [{"name": "c", "image": "i"}]}), spec)})
}

fn patching(operation: &Value) -> Value {
    json!({"allowed": true, "patchType": "JSONPatch", "patch": STANDARD.encode(json!([operation]).to_string())})
}

/// Settings of a webhook that only sees objects of this name.
fn only(name: &str) -> Value {
    json!({"matchConditions": [{"name": "name", "expression": format!("request.name == '{name}'")}]})
}

#[track_caller]
fn assert_refused((code, status): &Reply, expected: u16, part: &str) {
    assert!(
        *code == expected && status["message"].as_str().unwrap().contains(part),
        "{code}: {status}"
    );
}

/// The writes of the lagging server wait for each other, so they share rounds. The other server
/// takes the next free range whenever one of them is stored, which is before the followers of that
/// write have heard of it.
async fn nodes_get_distinct_ranges(admin: &Client, lagging: &Client) {
    const NODES: &str = "/api/v1/nodes";
    const SLOW: usize = 6;
    let nodes = async || {
        call(admin, "GET", NODES, Value::Null).await.1["items"]
            .as_array()
            .unwrap()
            .clone()
    };
    let slow =
        join_all((0..SLOW).map(|number| create(lagging, NODES, named(&format!("slow-{number}")))));
    let fast = async {
        for number in 0..2 {
            eventually("the lagging server stores a Node", async || {
                nodes().await.len() > 2 * number
            })
            .await;
            create(admin, NODES, named(&format!("fast-{number}"))).await;
        }
    };
    tokio::join!(slow, fast);
    let all = nodes().await;
    let ranges: HashSet<&str> = all
        .iter()
        .filter_map(|node| node["spec"]["podCIDR"].as_str())
        .collect();
    assert_eq!(ranges.len(), SLOW + 2, "{ranges:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lagging_server_admits_as_if_it_had_seen_the_latest_objects() {
    let world = World::start().await;
    let (admin, lagging) = (&world.admin(0).await, &world.admin(1).await);
    let guarded = json!({"namespaceSelector": {"matchLabels": {"guarded": "yes"}}});
    add_webhook(
        lagging,
        "validating",
        "deny",
        |_| json!({"allowed": false}),
        guarded,
    )
    .await;
    // Starts the caches that admission reads, so that nothing else delays the writes below.
    create(lagging, MAPS, named("a")).await;
    let labels = json!({"guarded": "yes", "pod-security.kubernetes.io/enforce": "baseline"});
    for (name, resource, object, code, why) in [
        (
            "one",
            "pods",
            pod("p", &json!({"hostPID": true})),
            403,
            "violates PodSecurity",
        ),
        ("two", "configmaps", named("a"), 400, "denied the request"),
    ] {
        create(
            admin,
            NAMESPACES,
            json!({"metadata": {"name": name, "labels": labels}}),
        )
        .await;
        assert_refused(
            &call(
                lagging,
                "POST",
                &format!("{NAMESPACES}/{name}/{resource}"),
                object,
            )
            .await,
            code,
            why,
        );
    }

    create(
        admin,
        &format!("{NAMESPACES}/one/serviceaccounts"),
        named("new"),
    )
    .await;
    create(
        lagging,
        &format!("{NAMESPACES}/one/pods"),
        pod("p", &json!({"serviceAccountName": "new"})),
    )
    .await;

    nodes_get_distinct_ranges(admin, lagging).await;

    // The webhook would deny all of these, if it were asked.
    let everything = json!({"rules": rules("*")});
    assert_eq!(
        call(admin, "DELETE", &format!("{NAMESPACES}/two"), Value::Null)
            .await
            .0,
        200
    );
    assert_eq!(call(admin, "GET", NAMESPACES, Value::Null).await.0, 200);
    add_webhook(
        admin,
        "mutating",
        "all",
        |_| json!({"allowed": false}),
        everything,
    )
    .await;
    for (method, path, code, why) in [
        ("POST", "two/configmaps", 403, "is being terminated"),
        (
            "POST",
            "missing/configmaps",
            404,
            "namespaces \"missing\" not found",
        ),
        ("DELETE", "default", 403, "may not be deleted"),
    ] {
        assert_refused(
            &call(admin, method, &format!("{NAMESPACES}/{path}"), named("a")).await,
            code,
            why,
        );
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plugins_and_webhooks_run_again_after_a_webhook_adds_a_container() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let limits = json!([{"type": "Container", "default": {"cpu": "2", "memory": "1Gi"}, "defaultRequest": {"cpu": "100m"}}]);
    let range = json!({"metadata": {"name": "r"}, "spec": {"limits": limits}});
    configure(admin, &format!("{NAMESPACES}/default/limitranges"), range).await;
    let count = |request: &Value| {
        let count = request["object"]["spec"]["containers"]
            .as_array()
            .unwrap()
            .len();
        patching(
            &json!({"op": "add", "path": "/metadata/labels/containers", "value": count.to_string()}),
        )
    };
    let inject = |_: &Value| {
        let sidecar = json!({"name": "side", "image": "i", "resources": {"limits": {"cpu": "1"}}});
        patching(&json!({"op": "add", "path": "/spec/containers/-", "value": sidecar}))
    };
    add_webhook(
        admin,
        "mutating",
        "a",
        count,
        json!({"rules": rules("pods"), "reinvocationPolicy": "IfNeeded"}),
    )
    .await;
    add_webhook(
        admin,
        "mutating",
        "b",
        inject,
        json!({"rules": rules("pods")}),
    )
    .await;

    let labelled = merged(
        pod("p", &json!({})),
        &json!({"metadata": {"labels": {"containers": "0"}}}),
    );
    let made = create(admin, &format!("{NAMESPACES}/default/pods"), labelled).await;
    assert_eq!(made["metadata"]["labels"]["containers"], "2");
    let spec = &made["spec"];
    let lengths =
        ["containers", "volumes", "tolerations"].map(|list| spec[list].as_array().unwrap().len());
    assert_eq!(lengths, [2, 1, 2], "{spec}");
    let (main, sidecar) = (&spec["containers"][0], &spec["containers"][1]);
    assert_eq!(main["volumeMounts"].as_array().unwrap().len(), 1);
    assert_eq!(sidecar["volumeMounts"], main["volumeMounts"]);
    let resources = json!({"cpu": "1", "memory": "1Gi"});
    assert_eq!(
        sidecar["resources"],
        json!({"limits": resources, "requests": resources})
    );
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn webhooks_are_called_when_their_conditions_hold_and_only_waited_for_so_long() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let deny = |_: &Value| json!({"allowed": false});
    let broken = |name: &str, failure_policy: &str| {
        let expression = format!("request.name == '{name}' && object.data.missing == 'x'");
        json!({"matchConditions": [{"name": "broken", "expression": expression}], "failurePolicy": failure_policy})
    };
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("https://{}", silent.local_addr().unwrap());
    let slow = merged(
        only("slow"),
        &json!({"clientConfig": {"url": url}, "timeoutSeconds": 1}),
    );
    add_webhook(admin, "validating", "denied", deny, only("denied")).await;
    add_webhook(
        admin,
        "validating",
        "failing",
        deny,
        broken("failing", "Fail"),
    )
    .await;
    add_webhook(
        admin,
        "validating",
        "ignored",
        deny,
        broken("ignored", "Ignore"),
    )
    .await;
    add_webhook(admin, "validating", "slow", deny, slow).await;

    create(admin, MAPS, named("other")).await;
    create(admin, MAPS, named("ignored")).await;
    for (name, code, why) in [
        ("denied", 400, "denied the request"),
        ("failing", 403, "== 'x'' resulted in error: no such key"),
        ("slow", 500, "/?timeout=1s\": context deadline exceeded"),
    ] {
        assert_refused(&call(admin, "POST", MAPS, named(name)).await, code, why);
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_webhooks_and_policies_add_is_pruned_and_type_checked() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let unknown = |_: &Value| patching(&json!({"op": "add", "path": "/unknown", "value": 1}));
    let mistyped =
        |_: &Value| patching(&json!({"op": "add", "path": "/immutable", "value": "yes"}));
    add_webhook(admin, "mutating", "unknown", unknown, only("unknown")).await;
    add_webhook(admin, "mutating", "mistyped", mistyped, only("mistyped")).await;
    for (name, field) in [
        ("unknown-policy", "unknown"),
        ("mistyped-policy", "immutable"),
    ] {
        let expression = format!("[JSONPatch{{op: 'add', path: '/{field}', value: 'yes'}}]");
        let mutations =
            json!([{"patchType": "JSONPatch", "jsonPatch": {"expression": expression}}]);
        add_policy(
            admin,
            "mutating",
            name,
            json!({"mutations": mutations, "reinvocationPolicy": "Never"}),
            json!({}),
        )
        .await;
    }
    for name in ["unknown", "unknown-policy"] {
        assert_eq!(
            create(admin, MAPS, named(name)).await.get("unknown"),
            None,
            "{name}"
        );
    }
    for (name, code) in [("mistyped", 500), ("mistyped-policy", 403)] {
        assert_refused(
            &call(admin, "POST", MAPS, named(name)).await,
            code,
            "cannot be handled as a ConfigMap",
        );
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policies_change_and_check_objects_by_their_parameters() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let map = |name: &str, data: Value| json!({"metadata": {"name": name}, "data": data});
    configure(admin, MAPS, map("settings", json!({"colour": "blue"}))).await;
    let kind = json!({"apiVersion": "v1", "kind": "ConfigMap"});
    let reference = json!({"name": "settings", "parameterNotFoundAction": "Deny"});
    let expression = "Object{data: {'colour': params.data.colour}}";
    let mutations = json!([{"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}}]);
    let spec = json!({"paramKind": kind, "mutations": mutations, "reinvocationPolicy": "Never"});
    add_policy(
        admin,
        "mutating",
        "painted",
        spec,
        json!({"paramRef": reference}),
    )
    .await;
    let spec = json!({"paramKind": kind, "validations": [{"expression": "object.data.colour == params.data.colour"}]});
    add_policy(
        admin,
        "validating",
        "checked",
        spec,
        json!({"paramRef": reference, "validationActions": ["Deny"]}),
    )
    .await;

    let painted = create(admin, MAPS, map("painted", json!({"size": "1"}))).await;
    assert_eq!(painted["data"], json!({"size": "1", "colour": "blue"}));
    assert_refused(
        &call(
            admin,
            "POST",
            MAPS,
            map("checked", json!({"colour": "red"})),
        )
        .await,
        422,
        "failed expression",
    );
    create(admin, MAPS, map("checked", json!({"colour": "blue"}))).await;
    let without_settings = format!("{NAMESPACES}/kube-public/configmaps");
    assert_refused(
        &call(admin, "POST", &without_settings, named("painted")).await,
        403,
        "no params found",
    );
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn webhooks_see_the_options_of_a_write_and_its_dry_run() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    create(admin, MAPS, named("a")).await;
    let echo = |request: &Value| json!({"allowed": false, "status": {"details": {"dryRun": request["dryRun"], "options": request["options"]}}});
    add_webhook(
        admin,
        "validating",
        "echo",
        echo,
        json!({"sideEffects": "NoneOnDryRun"}),
    )
    .await;
    let deletion = json!({"propagationPolicy": "Foreground", "preconditions": {"uid": "u"}});
    for (method, path, body, options) in [
        (
            "POST",
            "?dryRun=All",
            named("b"),
            json!({"kind": "CreateOptions", "dryRun": ["All"]}),
        ),
        (
            "PATCH",
            "/a?fieldManager=m&fieldValidation=Strict",
            json!({}),
            json!({"kind": "UpdateOptions", "fieldManager": "m", "fieldValidation": "Strict"}),
        ),
        (
            "DELETE",
            "/a?gracePeriodSeconds=0",
            deletion.clone(),
            merged(
                deletion,
                &json!({"kind": "DeleteOptions", "gracePeriodSeconds": 0}),
            ),
        ),
    ] {
        let options = merged(options, &json!({"apiVersion": "meta.k8s.io/v1"}));
        let (_, status) = call(admin, method, &format!("{MAPS}{path}"), body).await;
        assert_eq!(
            status["details"],
            json!({"dryRun": method == "POST", "options": options}),
            "{status}"
        );
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_grant_only_rights_that_they_hold_unless_they_may_escalate_or_bind() {
    const GROUP: &str = "rbac.authorization.k8s.io";
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let path = |resource: &str| format!("/apis/{GROUP}/v1/namespaces/default/{resource}");
    let role = |name: &str, rules: Value| json!({"metadata": {"name": name}, "rules": rules});
    let reading =
        |resource: &str| json!({"verbs": ["get"], "apiGroups": [""], "resources": [resource]});
    let binding = |user: &str, role: &str| {
        json!({
            "metadata": {"generateName": "b-"}, "subjects": [{"kind": "User", "name": user}],
            "roleRef": {"apiGroup": GROUP, "kind": "Role", "name": role},
        })
    };
    for (user, verbs) in [
        ("ann", json!(["create"])),
        ("bob", json!(["create", "escalate", "bind"])),
    ] {
        let granting =
            json!({"verbs": verbs, "apiGroups": [GROUP], "resources": ["roles", "rolebindings"]});
        create(
            admin,
            &path("roles"),
            role(user, json!([granting, reading("pods")])),
        )
        .await;
        create(admin, &path("rolebindings"), binding(user, user)).await;
    }
    for (user, resource, object, code) in [
        ("ann", "roles", role("pods", json!([reading("pods")])), 201),
        ("ann", "rolebindings", binding("eve", "pods"), 201),
        (
            "ann",
            "roles",
            role("secrets", json!([reading("secrets")])),
            403,
        ),
        ("ann", "rolebindings", binding("ann", "secrets"), 404),
        (
            "bob",
            "roles",
            role("secrets", json!([reading("secrets")])),
            201,
        ),
        ("ann", "rolebindings", binding("ann", "secrets"), 403),
        ("bob", "rolebindings", binding("eve", "secrets"), 201),
        ("bob", "rolebindings", binding("eve", "missing"), 201),
    ] {
        let request = http::Request::post(path(resource)).header("Impersonate-User", user);
        let request = request
            .header("Content-Type", "application/json")
            .body(object.to_string().into_bytes());
        let reply = send(admin, request.unwrap()).await;
        assert_eq!(reply.0, code, "{user} creates {object}: {}", reply.1);
        if code == 403 {
            assert_refused(
                &reply,
                code,
                "attempting to grant RBAC permissions not currently held",
            );
        }
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trust_bundle_needs_the_right_to_attest_for_its_signer() {
    const RBAC: &str = "rbac.authorization.k8s.io";
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let rule = |verb: &str, resource: &str, names: &[&str]| json!({"verbs": [verb], "apiGroups": ["certificates.k8s.io"], "resources": [resource], "resourceNames": names});
    let rules = [
        rule("create", "clustertrustbundles", &[]),
        rule("attest", "signers", &["own.io/*"]),
    ];
    let binding = json!({
        "subjects": [{"kind": "User", "name": "ann"}], "roleRef": {"apiGroup": RBAC, "kind": "ClusterRole", "name": "ann"},
    });
    for (resource, content) in [
        ("clusterroles", json!({"rules": rules})),
        ("clusterrolebindings", binding),
    ] {
        configure(
            admin,
            &format!("/apis/{RBAC}/v1/{resource}"),
            merged(named("ann"), &content),
        )
        .await;
    }
    let mut parameters = rcgen::CertificateParams::default();
    parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let anchor = parameters
        .self_signed(&rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
        .unwrap()
        .pem();
    let publish = async |domain: &str| {
        let spec = json!({"spec": {"signerName": format!("{domain}/a"), "trustBundle": anchor}});
        let bundle = merged(named(&format!("{domain}:a:b")), &spec).to_string();
        let request = http::Request::post("/apis/certificates.k8s.io/v1/clustertrustbundles");
        let request = request
            .header("Impersonate-User", "ann")
            .header("Content-Type", "application/json");
        send(admin, request.body(bundle.into_bytes()).unwrap()).await
    };
    assert_eq!(publish("own.io").await.0, 201);
    assert_refused(&publish("other.io").await, 403, "not permitted to attest");
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pods_get_the_zone_of_their_node() {
    const ZONE: &str = "topology.kubernetes.io/zone";
    let world = World::single().await;
    let (admin, pods) = (&world.admin(0).await, format!("{NAMESPACES}/default/pods"));
    configure(
        admin,
        "/api/v1/nodes",
        json!({"metadata": {"name": "n", "labels": {ZONE: "a", "disk": "ssd"}}}),
    )
    .await;
    create(admin, &pods, pod("placed", &json!({"nodeName": "n"}))).await;
    create(admin, &pods, pod("bound", &json!({}))).await;
    create(
        admin,
        &format!("{pods}/bound/binding"),
        merged(named("bound"), &json!({"target": {"name": "n"}})),
    )
    .await;
    for name in ["placed", "bound"] {
        let (_, pod) = call(admin, "GET", &format!("{pods}/{name}"), Value::Null).await;
        assert_eq!(pod["metadata"]["labels"], json!({ZONE: "a"}), "{name}");
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_definition_is_established_although_its_status_is_denied_once() {
    static WAS_ASKED: AtomicBool = AtomicBool::new(false);
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let rule = json!({
        "operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"],
        "resources": ["customresourcedefinitions/status"],
    });
    let answer = |_: &Value| json!({"allowed": WAS_ASKED.swap(true, Ordering::Relaxed)});
    add_webhook(admin, "validating", "a", answer, json!({"rules": [rule]})).await;

    let schema = json!({"openAPIV3Schema": {"type": "object"}});
    let definition = json!({"metadata": {"name": "pools.test.io"}, "spec": {
        "group": "test.io", "scope": "Cluster", "names": {"plural": "pools", "kind": "Pool"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
    }});
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    create(admin, definitions, definition).await;

    let list = || call(admin, "GET", "/apis/test.io/v1/pools", Value::Null);
    eventually("pools are served", async || list().await.0 == 200).await;
    assert!(WAS_ASKED.load(Ordering::Relaxed));
    world.stop().await;
}
