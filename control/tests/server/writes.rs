//! Verbs on objects through HTTP: their options, their races, and resource versions.

use std::time::Duration;

use futures::future::join_all;
use http::Request;
use http::header::CONTENT_TYPE;
use kontiki_control::server::{ControlConfig, ControlPlane};
use kontiki_control::storage::{Storage, Written};
use kontiki_controllers::io::JOB_VERSION;
use kontiki_eventually::eventually;
use kube::Client;
use serde_json::{Value, json};

use crate::support::world::{Reply, World, call, create, send, start_etcd};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

pub async fn apply(client: &Client, path: &str, configuration: &Value) -> Reply {
    let request = Request::patch(path).header(CONTENT_TYPE, "application/apply-patch+yaml");
    send(
        client,
        request
            .body(configuration.to_string().into_bytes())
            .unwrap(),
    )
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletes_stay_within_a_namespace_and_read_options_from_the_query() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    create(admin, MAPS, json!({"metadata": {"name": "a"}})).await;
    let delete = async |path: &str| call(admin, "DELETE", path, Value::Null).await;
    assert_eq!(delete("/api/v1/configmaps").await.0, 405);
    assert_eq!(
        delete(&format!(
            "{MAPS}/a?orphanDependents=true&propagationPolicy=Background"
        ))
        .await
        .0,
        422
    );

    let (_, marked) = delete(&format!("{MAPS}/a?orphanDependents=true")).await;
    assert_eq!(marked["metadata"]["finalizers"], json!(["orphan"]));
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_concurrent_applies_or_puts_one_creates_the_object_and_the_others_update_it() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let applies = ["a", "b", "c", "d"].map(|manager| async move {
        let map =
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "shared"}, "data": {manager: "x"}});
        apply(admin, &format!("{MAPS}/shared?fieldManager={manager}"), &map).await
    });
    let role = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/roles/shared";
    let puts = (0..4).map(|_| call(admin, "PUT", role, json!({"metadata": {"name": "shared"}})));
    for replies in [join_all(applies).await, join_all(puts).await] {
        let mut codes: Vec<u16> = replies.iter().map(|reply| reply.0).collect();
        codes.sort_unstable();
        assert_eq!(codes, [200, 200, 200, 201], "{replies:?}");
    }
    let (_, map) = call(admin, "GET", &format!("{MAPS}/shared"), Value::Null).await;
    assert_eq!(map["data"], json!({"a": "x", "b": "x", "c": "x", "d": "x"}));
    world.stop().await;
}

/// The managers that own a field of `spec`, with their subresources.
fn owners(object: &Value, field: &str) -> Value {
    let entries = object["metadata"]["managedFields"]
        .as_array()
        .unwrap()
        .iter();
    let owning = entries.filter(|entry| {
        entry["fieldsV1"]["f:spec"]
            .get(format!("f:{field}"))
            .is_some()
    });
    owning
        .map(|entry| json!([entry["manager"], entry["subresource"]]))
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_the_server_fills_in_has_no_manager() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let (services, pods) = (
        "/api/v1/namespaces/default/services",
        "/api/v1/namespaces/default/pods",
    );
    let pod =
        json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    eventually("the ServiceAccount exists", async || {
        call(admin, "POST", &format!("{pods}?dryRun=All"), pod.clone())
            .await
            .0
            == 201
    })
    .await;
    let pod = create(admin, pods, pod).await;
    let service = create(
        admin,
        services,
        json!({"metadata": {"name": "s"}, "spec": {"ports": [{"port": 80}]}}),
    )
    .await;
    let alias = json!({"metadata": {"name": "e"}, "spec": {"type": "ExternalName", "externalName": "example.org"}});
    create(admin, services, alias).await;
    let ordinary = json!({"metadata": {"name": "e"}, "spec": {"ports": [{"port": 80}]}});
    let (_, changed) = call(admin, "PUT", &format!("{services}/e"), ordinary).await;

    for (object, sent, filled) in [
        (
            &pod,
            "containers",
            ["serviceAccountName", "tolerations", "priority"],
        ),
        (
            &service,
            "ports",
            ["ipFamilyPolicy", "ipFamilies", "clusterIPs"],
        ),
        (
            &changed,
            "ports",
            ["ipFamilyPolicy", "ipFamilies", "clusterIPs"],
        ),
    ] {
        assert_ne!(owners(object, sent), json!([]));
        for field in filled {
            assert!(
                object["spec"].get(field).is_some() && owners(object, field) == json!([]),
                "{field} of {object}"
            );
        }
    }
    let dual = json!({"apiVersion": "v1", "kind": "Service", "spec": {"ipFamilyPolicy": "PreferDualStack"}});
    let (code, status) = apply(admin, &format!("{services}/s?fieldManager=other"), &dual).await;
    assert_eq!(code, 200, "{status}");
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_applied_scale_owns_the_replicas_of_its_object() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let spec = json!({"type": "object", "properties": {"size": {"type": "integer"}}});
    let version = json!({
        "name": "v1", "served": true, "storage": true,
        "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}},
        "subresources": {"scale": {"specReplicasPath": ".spec.size", "statusReplicasPath": ".status.size"}},
    });
    let names = json!({"plural": "pools", "kind": "Pool", "listKind": "Pools"});
    let spec =
        json!({"group": "test.io", "scope": "Cluster", "names": names, "versions": [version]});
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    create(
        admin,
        definitions,
        json!({"metadata": {"name": "pools.test.io"}, "spec": spec}),
    )
    .await;
    eventually("pools are served", async || {
        call(admin, "GET", "/apis/test.io/v1/pools", Value::Null)
            .await
            .1["kind"]
            == "Pools"
    })
    .await;
    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let spec =
        json!({"replicas": 1, "selector": {"matchLabels": {"a": "b"}}, "template": template});
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "d"}, "spec": spec});
    let pool = json!({"apiVersion": "test.io/v1", "kind": "Pool", "metadata": {"name": "p"}, "spec": {"size": 1}});

    for (path, object, field) in [
        (
            "/apis/apps/v1/namespaces/default/deployments/d",
            deployment,
            "replicas",
        ),
        ("/apis/test.io/v1/pools/p", pool, "size"),
    ] {
        let scale = async |query: &str, spec: Value| {
            let scale = json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "spec": spec});
            apply(
                admin,
                &format!("{path}/scale?fieldManager=scaler{query}"),
                &scale,
            )
            .await
        };
        let main = format!("{path}?fieldManager=owner");
        assert_eq!(apply(admin, &main, &object).await.0, 201);
        let (code, status) = scale("", json!({"replicas": 3})).await;
        assert!(
            code == 409
                && status["message"]
                    .as_str()
                    .unwrap()
                    .contains("conflict with \"owner\""),
            "{status}"
        );
        let (_, scaled) = scale("&force=true", json!({"replicas": 3})).await;
        assert_eq!(
            (&scaled["kind"], &scaled["spec"]["replicas"]),
            (&json!("Scale"), &json!(3)),
            "{scaled}"
        );
        let (_, stored) = call(admin, "GET", path, Value::Null).await;
        assert_eq!(
            (&stored["spec"][field], owners(&stored, field)),
            (&json!(3), json!([["scaler", "scale"]]))
        );
        assert_eq!(apply(admin, &main, &object).await.0, 409);

        // Handing the replicas back keeps their number.
        let mut shared = object.clone();
        shared["spec"][field] = 3.into();
        assert_eq!(apply(admin, &main, &shared).await.0, 200);
        assert_eq!(scale("", json!({})).await.1["spec"]["replicas"], 3);
        assert_eq!(
            owners(&call(admin, "GET", path, Value::Null).await.1, field),
            json!([["owner", null]])
        );
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_wait_for_a_future_version_and_refuse_a_forgotten_one() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let get = async |rest: String| call(admin, "GET", &format!("{MAPS}{rest}"), Value::Null).await;
    let version = |object: &Value| {
        object["metadata"]["resourceVersion"]
            .as_str()
            .unwrap()
            .parse::<u64>()
            .unwrap()
    };
    let first = version(&create(admin, MAPS, json!({"metadata": {"name": "a"}})).await);
    create(admin, MAPS, json!({"metadata": {"name": "b"}})).await;

    // The watch cache starts with the first list, and the store has no earlier changes for it.
    world.compact().await;
    let (_, page) = get("?limit=1".to_owned()).await;
    let (_, event) = get(format!(
        "?watch=true&timeoutSeconds=10&resourceVersion={first}"
    ))
    .await;
    assert_eq!(
        (&event["type"], &event["object"]["code"]),
        (&json!("ERROR"), &json!(410)),
        "{event}"
    );

    assert_eq!(get("/a?resourceVersion=x".to_owned()).await.0, 422);
    assert_eq!(get(format!("/a?resourceVersion={first}")).await.0, 200);
    let future = get(format!("/a?resourceVersion={}", first + 1_000_000));
    assert!(
        tokio::time::timeout(Duration::from_millis(200), future)
            .await
            .is_err()
    );
    create(admin, MAPS, json!({"metadata": {"name": "c"}})).await;

    world.compact().await;
    let next = |list: &Value| {
        format!(
            "?limit=1&continue={}",
            list["metadata"]["continue"].as_str().unwrap()
        )
    };
    let (code, expired) = get(next(&page)).await;
    assert_eq!(
        (code, &expired["reason"]),
        (410, &json!("Expired")),
        "{expired}"
    );
    assert_eq!(
        get(next(&expired)).await.1["items"][0]["metadata"]["name"],
        "b"
    );
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_object_too_deep_for_a_list_is_refused() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let fields = (0..120).fold(json!({}), |inner, _| json!({"f:a": inner}));
    let entry = json!({"manager": "m", "operation": "Update", "apiVersion": "v1", "fieldsType": "FieldsV1", "fieldsV1": fields});
    let (code, status) = call(
        admin,
        "POST",
        MAPS,
        json!({"metadata": {"name": "a", "managedFields": [entry]}}),
    )
    .await;
    assert_eq!(code, 413, "{status}");
    assert!(
        status["message"]
            .as_str()
            .unwrap()
            .ends_with("nested more than 120 levels deep"),
        "{status}"
    );
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scale_is_written_only_to_the_object_that_it_names() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let deployments = "/apis/apps/v1/namespaces/default/deployments";
    let labels = json!({"a": "b"});
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let spec = json!({"replicas": 0, "selector": {"matchLabels": labels}, "template": template});
    let made = create(
        admin,
        deployments,
        json!({"metadata": {"name": "a"}, "spec": spec}),
    )
    .await;

    let path = format!("{deployments}/a/scale");
    for (metadata, code, replicas) in [
        (json!({"uid": "another"}), 409, 0),
        (json!({"resourceVersion": "1"}), 409, 0),
        (json!({"name": "another"}), 400, 0),
        (json!({"namespace": "another"}), 400, 0),
        (
            json!({"uid": made["metadata"]["uid"], "resourceVersion": "0"}),
            200,
            1,
        ),
    ] {
        let scale = json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": metadata, "spec": {"replicas": 1}});
        let codes = [
            call(admin, "PUT", &path, scale.clone()).await.0,
            call(admin, "PATCH", &path, scale.clone()).await.0,
            apply(admin, &format!("{path}?fieldManager=m&force=true"), &scale)
                .await
                .0,
        ];
        assert_eq!(codes, [code; 3], "{metadata}");

        let (_, scale) = call(admin, "GET", &path, Value::Null).await;
        assert_eq!(scale["spec"]["replicas"].as_i64().unwrap_or(0), replicas);
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn preconditions_hold_for_bindings_tokens_evictions_and_a_put_that_would_create() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let core = "/api/v1/namespaces/default";
    create(
        admin,
        &format!("{core}/serviceaccounts"),
        json!({"metadata": {"name": "a"}}),
    )
    .await;
    let spec = json!({"serviceAccountName": "a", "schedulerName": "none", "containers": [{"name": "c", "image": "i"}]});
    create(
        admin,
        &format!("{core}/pods"),
        json!({"metadata": {"name": "a"}, "spec": spec}),
    )
    .await;

    let named = |field: &str, value: &str| {
        let mut body = json!({"metadata": {"name": "a"}});
        body["metadata"][field] = value.into();
        body
    };
    let binding = |field: &str, value: &str| {
        let mut body = named(field, value);
        body["target"] = json!({"name": "node"});
        body
    };
    for (method, path, body, code) in [
        (
            "POST",
            "pods/a/binding",
            binding("resourceVersion", "1"),
            409,
        ),
        ("POST", "pods/a/binding", binding("name", "another"), 400),
        (
            "POST",
            "pods/a/eviction",
            named("namespace", "another"),
            400,
        ),
        (
            "POST",
            "serviceaccounts/a/token",
            named("uid", "another"),
            409,
        ),
        (
            "DELETE",
            "pods/a",
            json!({"preconditions": {"uid": ""}}),
            409,
        ),
        ("PUT", "endpoints/a", named("uid", "deleted"), 409),
        ("PUT", "endpoints/a", named("resourceVersion", "1"), 201),
        ("POST", "pods/a/binding", binding("uid", ""), 201),
    ] {
        let (found, answer) = call(admin, method, &format!("{core}/{path}"), body.clone()).await;
        assert_eq!(found, code, "{path} {body}: {answer}");
    }

    let status = "/api/v1/namespaces/default/status";
    let misplaced = json!({"metadata": {"namespace": "another"}});
    let (code, answer) = call(admin, "PATCH", status, misplaced).await;
    assert_eq!((code, answer["metadata"].get("namespace")), (200, None));
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_cannot_lead_the_proxy_to_the_servers_own_machine() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let port = world.servers[0].address().port();
    let status = json!({
        "addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": kontiki_eventually::free_port()}},
    });
    let node = json!({"metadata": {"name": "n"}, "status": status});
    create(admin, "/api/v1/nodes", node).await;

    let path = format!("/api/v1/nodes/https:n:{port}/proxy/version");
    let (_, answer) = call(admin, "GET", &path, Value::Null).await;
    assert_eq!(answer["message"], "address not allowed", "{answer}");
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_starting_server_completes_the_default_roles_that_are_not_protected() {
    let mut world = World::single().await;
    let admin = &world.admin(0).await;
    let path = |name| format!("/apis/rbac.authorization.k8s.io/v1/clusterroles/system:{name}");
    let own = json!({"verbs": ["get"], "nonResourceURLs": ["/own"]});
    let roles = [("discovery", true), ("basic-user", false)];
    let await_ready = async |client: &Client| {
        let is_ready = async || call(client, "GET", "/readyz", Value::Null).await.0 == 200;
        eventually("the server is ready", is_ready).await;
    };

    await_ready(admin).await;
    for (name, updates) in roles {
        let marks = json!({"rbac.authorization.kubernetes.io/autoupdate": updates.to_string()});
        let change = json!({"metadata": {"annotations": marks}, "rules": [own]});
        assert_eq!(call(admin, "PATCH", &path(name), change).await.0, 200);
    }

    let folder = tempfile::tempdir().unwrap();
    let config = ControlConfig::new(([127, 0, 0, 1], 0).into(), folder.path().join("data"));
    let (_leadership, leads) = tokio::sync::watch::channel(false);
    let server = ControlPlane::start(config, world.storage(), leads).await;
    world.servers.push(server.unwrap());
    await_ready(&world.admin(1).await).await;

    for (name, updates) in roles {
        let (_, role) = call(admin, "GET", &path(name), Value::Null).await;
        assert_eq!(role["rules"][0], own);
        assert_eq!(role["rules"][1].is_object(), updates, "{role}");
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_small_limit_does_not_cost_a_read_for_each_skipped_object() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let mut last = Value::Null;
    for name in 0..50 {
        last = create(admin, MAPS, json!({"metadata": {"name": name.to_string()}})).await;
    }
    let version = last["metadata"]["resourceVersion"].as_str().unwrap();
    let path = format!("{MAPS}?limit=1&labelSelector=a&resourceVersion={version}");
    let reads = async || {
        let page = world.store_metrics().await;
        let (_, rest) = page.split_once("\netcd_mvcc_range_total ").unwrap();
        rest.lines().next().unwrap().parse::<u32>().unwrap()
    };

    // A server that has just started reads for itself too.
    eventually("the list takes few reads", async || {
        let before = reads().await;
        assert_eq!(call(admin, "GET", &path, Value::Null).await.0, 200);
        reads().await - before < 25
    })
    .await;
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_can_decline_its_initial_events() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    create(admin, MAPS, json!({"metadata": {"name": "a"}})).await;

    let watch = format!("{MAPS}?watch=1&timeoutSeconds=1&resourceVersionMatch=NotOlderThan");
    for wanted in [true, false] {
        let path = format!("{watch}&sendInitialEvents={wanted}");
        let (code, event) = call(admin, "GET", &path, Value::Null).await;
        assert_eq!((code, event["type"] == "ADDED"), (200, wanted));
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_create_for_an_outdated_version_of_its_job_conflicts() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let jobs = "/apis/batch/v1/namespaces/default/jobs";
    let pod = json!({"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]});
    let spec = json!({"managedBy": "example.com/nobody", "template": {"spec": pod}});
    let job = json!({"metadata": {"name": "sum"}, "spec": spec});
    let (_, mut job) = call(admin, "POST", jobs, job).await;

    let version = job["metadata"]["resourceVersion"].as_str().unwrap();
    let path = format!("{MAPS}?{JOB_VERSION}={version}");
    let uid = &job["metadata"]["uid"];
    let owner = json!({"apiVersion": "batch/v1", "kind": "Job", "name": "sum", "uid": uid, "controller": true});
    let owned = |name| json!({"metadata": {"name": name, "ownerReferences": [owner]}});
    assert_eq!(call(admin, "POST", &path, owned("early")).await.0, 201);

    job["spec"]["suspend"] = true.into();
    assert_eq!(call(admin, "PUT", &format!("{jobs}/sum"), job).await.0, 200);
    let (_, refusal) = call(admin, "POST", &path, owned("late")).await;
    assert_eq!(refusal["reason"], "Conflict");
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_binding_that_requires_its_claims_conflicts_once_one_is_deleted() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let pods = "/api/v1/namespaces/default/pods";
    let claims = "/api/v1/namespaces/default/persistentvolumeclaims";
    let size = json!({"requests": {"storage": "1Gi"}});
    let claim = json!({
        "metadata": {"name": "data", "finalizers": ["example.com/hold"]},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": size},
    });
    create(admin, claims, claim).await;

    let bind = async |name: &str, claim: &str, query: &str| {
        let spec = json!({
            "schedulerName": "nobody",
            "containers": [{"name": "c", "image": "i"}],
            "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": claim}}],
        });
        let pod = json!({"metadata": {"name": name}, "spec": spec});
        create(admin, pods, pod).await;

        let path = format!("{pods}/{name}/binding?{query}");
        let binding = json!({"metadata": {"name": name}, "target": {"name": "n"}});
        let (code, status) = call(admin, "POST", &path, binding).await;
        format!("{code} {}", status["message"].as_str().unwrap_or_default())
    };
    let required = &format!("{}=true", kontiki_scheduler::REQUIRE_CLAIMS);
    assert_eq!(bind("early", "data", required).await, "201 ");

    let (code, _) = call(admin, "DELETE", &format!("{claims}/data"), Value::Null).await;
    assert_eq!(code, 200);
    assert_eq!(
        bind("late", "data", required).await,
        r#"409 Operation cannot be fulfilled on pods/binding "late": persistentvolumeclaim "data" is being deleted"#
    );
    assert_eq!(
        bind("lost", "other", required).await,
        r#"409 Operation cannot be fulfilled on pods/binding "lost": persistentvolumeclaim "other" not found"#
    );
    // The bindings of other schedulers are accepted, as upstream.
    assert_eq!(bind("foreign", "data", "").await, "201 ");
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_patches_without_a_precondition_all_succeed() {
    const WRITERS: usize = 60;
    let world = World::single().await;
    let admin = &world.admin(0).await;
    create(admin, MAPS, json!({"metadata": {"name": "a"}})).await;
    let path = &format!("{MAPS}/a");

    let patches =
        (0..WRITERS).map(|at| call(admin, "PATCH", path, json!({"data": {at.to_string(): "x"}})));
    for (code, answer) in join_all(patches).await {
        assert_eq!(code, 200, "{answer}");
    }

    let (_, map) = call(admin, "GET", path, Value::Null).await;
    assert_eq!(map["data"].as_object().unwrap().len(), WRITERS);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_watch_of_a_kind_can_start_in_the_past() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let created = create(admin, MAPS, json!({"metadata": {"name": "a"}})).await;
    call(admin, "DELETE", &format!("{MAPS}/a"), Value::Null).await;

    let version = created["metadata"]["resourceVersion"].as_str().unwrap();
    let watch = format!("{MAPS}?watch=true&timeoutSeconds=1&resourceVersion={version}");
    let (_, event) = call(admin, "GET", &watch, Value::Null).await;
    assert_eq!(event["type"], "DELETED", "{event}");
    assert_eq!(
        event["object"]["metadata"]["uid"],
        created["metadata"]["uid"]
    );
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleting_all_priority_classes_keeps_those_of_the_system() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let path = "/apis/scheduling.k8s.io/v1/priorityclasses";
    let code_of = async |name: &str| {
        call(admin, "GET", &format!("{path}/{name}"), Value::Null)
            .await
            .0
    };
    eventually("the system's classes", async || {
        code_of("system-node-critical").await == 200
    })
    .await;
    create(
        admin,
        path,
        json!({"metadata": {"name": "urgent"}, "value": 1}),
    )
    .await;

    assert_eq!(call(admin, "DELETE", path, Value::Null).await.0, 200);
    assert_eq!(code_of("urgent").await, 404);
    assert_eq!(code_of("system-node-critical").await, 200);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outdated_options_and_versions_get_upstreams_codes() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let held =
        json!({"apiVersion": "/v1", "metadata": {"name": "a", "finalizers": ["test.io/hold"]}});
    create(admin, MAPS, held).await;

    let eviction = |version| json!({"apiVersion": version, "metadata": {"name": "gone"}});
    for (method, path, body, expected) in [
        ("GET", "configmaps/a?export=true", Value::Null, 400),
        ("GET", "configmaps/a?export=false", Value::Null, 200),
        (
            "DELETE",
            "configmaps/a",
            json!({"orphanDependents": false}),
            202,
        ),
        ("DELETE", "configmaps/a", Value::Null, 200),
        ("POST", "pods/gone/eviction", eviction("policy/v2"), 400),
        (
            "POST",
            "pods/gone/eviction",
            eviction("policy/v1beta1"),
            404,
        ),
    ] {
        let path = format!("/api/v1/namespaces/default/{path}");
        let (code, answer) = call(admin, method, &path, body).await;
        assert_eq!(code, expected, "{method} {path}: {answer}");
    }
    world.stop().await;
}

#[tokio::test]
async fn a_write_moves_on_from_an_endpoint_that_refuses_the_connection() {
    let etcd = start_etcd();
    etcd.await_ready(0).await;
    let closed = format!("http://127.0.0.1:{}", kontiki_eventually::free_port());
    let storage = Storage::connect(&[closed, etcd.client_url(0)]).unwrap();

    let written = storage.create("key", "value", &[], 0).await;

    assert!(matches!(written, Ok(Written::Done(_))), "{written:?}");
}
