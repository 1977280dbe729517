//! Authentication and authorization of a real API server over TLS: stolen node certificates, tokens
//! of deleted accounts, and access reviews. Two servers share a store, and one of them receives its
//! responses late, so that no decision may depend on an up-to-date cache.
//!
//! xtask: slow, guard

use std::path::Path;

use http::Request;
use http::header::AUTHORIZATION;
use http_body_util::BodyExt;
use kontiki_eventually::eventually;
use kube::Client;
use serde_json::{Value, json};

use crate::support::world::{TIMEOUT, World, call, create, send};

/// Status code for a request that has only a bearer token.
async fn code_with_token(anonymous: &Client, token: &str) -> u16 {
    let request = Request::get("/apis").header(AUTHORIZATION, format!("Bearer {token}"));
    send(anonymous, request.body(Vec::new()).unwrap()).await.0
}

/// Creates a pod on `node` that mounts a token of its account, and a secret and a claim with the
/// pod's name.
async fn create_pod(admin: &Client, name: &str, node: &str, account: &str) -> Value {
    create(
        admin,
        "/api/v1/namespaces/default/secrets",
        json!({"metadata": {"name": name}, "stringData": {"k": name}}),
    )
    .await;
    let token = json!({"projected": {"sources": [{"serviceAccountToken": {"path": "token"}}]}, "name": "t"});
    let pod = json!({
        "metadata": {"name": name},
        "spec": {
            "nodeName": node, "serviceAccountName": account,
            "containers": [{"name": "c", "image": "i"}],
            "volumes": [
                {"name": "s", "secret": {"secretName": name}}, token,
                {"name": "d", "persistentVolumeClaim": {"claimName": name}},
            ],
        },
    });
    create(admin, "/api/v1/namespaces/default/pods", pod).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_read_secrets_as_soon_as_the_pod_is_bound() {
    let world = World::start().await;
    let admin = world.admin(0).await;

    // The second server has not seen the pod yet.
    let agents = [world.agent(0, "a").await, world.agent(1, "a").await];
    for round in 0..20 {
        let name = format!("p{round}");
        create_pod(&admin, &name, "a", "default").await;
        let agent = &agents[round % 2];
        let (code, answer) = call(
            agent,
            "GET",
            &format!("/api/v1/namespaces/default/secrets/{name}"),
            Value::Null,
        )
        .await;
        assert_eq!(code, 200, "round {round}: {answer}");
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_read_only_the_secrets_of_ingresses_that_they_serve() {
    let world = World::start().await;
    let admin = world.admin(0).await;
    let classes = "/apis/networking.k8s.io/v1/ingressclasses";
    for (name, controller) in [
        ("kontiki", "kontiki/ingress"),
        ("nginx", "k8s.io/ingress-nginx"),
    ] {
        create(
            &admin,
            classes,
            json!({"metadata": {"name": name}, "spec": {"controller": controller}}),
        )
        .await;
    }
    let (secrets, ingresses) = (
        "/api/v1/namespaces/default/secrets",
        "/apis/networking.k8s.io/v1/namespaces/default/ingresses",
    );
    for name in ["kontiki", "nginx", "nobody", "kontiki-users", "nginx-users"] {
        create(&admin, secrets, json!({"metadata": {"name": name}})).await;
    }

    // The second server has seen neither the Ingresses nor their classes yet.
    let agents = [world.agent(0, "a").await, world.agent(1, "a").await];
    let with_users = |name: &str, secret: &str| {
        let [kind, users] =
            ["type", "secret"].map(|key| format!("nginx.ingress.kubernetes.io/auth-{key}"));
        json!({"name": name, "annotations": {kind: "basic", users: secret}})
    };
    for class in ["kontiki", "nginx"] {
        let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
        let spec = json!({"ingressClassName": class, "defaultBackend": backend, "tls": [{"secretName": class}]});
        let metadata = with_users(class, &format!("default/{class}-users"));
        create(
            &admin,
            ingresses,
            json!({"metadata": metadata, "spec": spec}),
        )
        .await;
    }
    create(
        &admin,
        "/api/v1/namespaces",
        json!({"metadata": {"name": "other"}}),
    )
    .await;
    let spec = json!({"ingressClassName": "kontiki", "rules": [{"host": "other.org"}]});
    let foreign = json!({"metadata": with_users("foreign", "default/nobody"), "spec": spec});
    create(&admin, &ingresses.replace("default", "other"), foreign).await;
    for agent in agents {
        let users = [("kontiki-users", 200), ("nginx-users", 403)];
        for (name, expected) in [("kontiki", 200), ("nginx", 403), ("nobody", 403)]
            .into_iter()
            .chain(users)
        {
            let (code, answer) =
                call(&agent, "GET", &format!("{secrets}/{name}"), Value::Null).await;
            assert_eq!(code, expected, "{name}: {answer}");
        }
        assert_eq!(call(&agent, "GET", secrets, Value::Null).await.0, 403);
        assert_eq!(
            call(&agent, "DELETE", &format!("{secrets}/kontiki"), Value::Null)
                .await
                .0,
            403
        );
        assert_eq!(call(&agent, "GET", ingresses, Value::Null).await.0, 200);
        assert_eq!(
            call(
                &agent,
                "DELETE",
                &format!("{ingresses}/kontiki"),
                Value::Null
            )
            .await
            .0,
            403
        );
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_tokens_are_valid_on_every_server() {
    let world = World::start().await;
    let (admin, late) = (world.admin(0).await, world.anonymous(1).await);
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    for round in 0..10 {
        let name = format!("robot{round}");
        create(&admin, accounts, json!({"metadata": {"name": name}})).await;
        let answer = create(&admin, &format!("{accounts}/{name}/token"), json!({})).await;
        let token = answer["status"]["token"].as_str().unwrap();
        assert_eq!(code_with_token(&late, token).await, 200, "round {round}");
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watches_send_no_events_after_their_token_is_revoked() {
    let world = World::start().await;
    let (admin, anonymous) = (world.admin(0).await, world.anonymous(0).await);
    // The only account with permission to watch while no roles are stored.
    let account = "/api/v1/namespaces/kube-system/serviceaccounts/generic-garbage-collector";
    let (accounts, name) = account.rsplit_once('/').unwrap();
    create(&admin, accounts, json!({"metadata": {"name": name}})).await;
    let answer = create(&admin, &format!("{account}/token"), json!({})).await;
    let bearer = format!("Bearer {}", answer["status"]["token"].as_str().unwrap());
    let maps = "/api/v1/namespaces/default/configmaps";
    let watch = Request::get(format!("{maps}?watch=true")).header(AUTHORIZATION, &bearer);
    let response = anonymous
        .send(watch.body(kube::client::Body::empty()).unwrap())
        .await
        .unwrap();
    assert_eq!(response.status(), 200);
    let mut events = response.into_body();

    create(&admin, maps, json!({"metadata": {"name": "before"}})).await;
    let seen = tokio::time::timeout(TIMEOUT, events.frame())
        .await
        .unwrap()
        .unwrap()
        .unwrap();
    assert!(String::from_utf8_lossy(seen.data_ref().unwrap()).contains("before"));
    call(&admin, "DELETE", account, Value::Null).await;
    eventually("the token ends", async || {
        let request = Request::get(maps).header(AUTHORIZATION, &bearer);
        send(&anonymous, request.body(Vec::new()).unwrap()).await.0 == 401
    })
    .await;
    create(&admin, maps, json!({"metadata": {"name": "after"}})).await;
    let rest = tokio::time::timeout(TIMEOUT, events.collect_bytes())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(rest, "", "events after the account was deleted");
    world.stop().await;
}

/// A node agent's TokenRequest for a pod.
fn token_request(pod: &Value) -> Value {
    let reference = json!({
        "apiVersion": "v1", "kind": "Pod", "name": pod["metadata"]["name"], "uid": pod["metadata"]["uid"],
    });
    json!({"spec": {"boundObjectRef": reference}})
}

const NONE: Value = Value::Null;

/// The nodes `a` and `b`, each with a pod that has its own account, secret and volume.
struct TwoNodes {
    world: World,
    /// The client of node `a`, its Node and its pod.
    agent: Client,
    own: Value,
    mine: Value,
    /// The pod of node `b`.
    theirs: Value,
}

impl TwoNodes {
    async fn start() -> Self {
        let world = World::single().await;
        let admin = world.admin(0).await;
        let agent = world.agent(0, "a").await;
        let own = create(&agent, "/api/v1/nodes", json!({"metadata": {"name": "a"}})).await;
        create(&admin, "/api/v1/nodes", json!({"metadata": {"name": "b"}})).await;
        for account in ["robot", "keeper"] {
            create(
                &admin,
                "/api/v1/namespaces/default/serviceaccounts",
                json!({"metadata": {"name": account}}),
            )
            .await;
        }
        let mine = create_pod(&admin, "mine", "a", "robot").await;
        let theirs = create_pod(&admin, "theirs", "b", "keeper").await;

        for name in ["mine", "theirs"] {
            let spec = json!({
                "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "hostPath": {"path": "/x"},
                "claimRef": {"namespace": "default", "name": name},
            });
            create(
                &admin,
                "/api/v1/persistentvolumes",
                json!({"metadata": {"name": name}, "spec": spec}),
            )
            .await;
        }

        Self {
            world,
            agent,
            own,
            mine,
            theirs,
        }
    }

    /// Sends requests as node `a`. A relative path is in the namespace `default`.
    async fn assert_codes(&self, requests: &[(u16, &str, &str, Value)]) {
        for (expected, method, path, body) in requests {
            let path = Path::new("/api/v1/namespaces/default").join(path);
            let path = path.to_str().unwrap();
            let (code, answer) = call(&self.agent, method, path, body.clone()).await;
            assert_eq!(code, *expected, "{method} {path}: {answer}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_reads_only_the_secrets_and_volumes_of_its_pods() {
    let nodes = TwoNodes::start().await;
    let owner = json!({"apiVersion": "v1", "kind": "Node", "name": "a", "uid": nodes.own["metadata"]["uid"], "controller": true});
    let mirror = |volumes: Value| {
        json!({
            "metadata": {"name": "m", "annotations": {"kubernetes.io/config.mirror": "x"}, "ownerReferences": [owner]},
            "spec": {"nodeName": "a", "containers": [{"name": "c", "image": "i"}], "volumes": volumes},
        })
    };
    let plain = json!({"metadata": {"name": "x"}, "spec": {"nodeName": "a", "containers": [{"name": "c", "image": "i"}]}});
    let stolen = json!([{"name": "s", "secret": {"secretName": "theirs"}}]);

    let requests = [
        // Secrets: all, those of other pods, and through a pod created for that purpose.
        (403, "GET", "/api/v1/secrets", NONE),
        (403, "GET", "secrets", NONE),
        (403, "GET", "secrets/theirs", NONE),
        (403, "GET", "secrets?watch=true", NONE),
        (
            403,
            "GET",
            "secrets?fieldSelector=metadata.name%3Dtheirs",
            NONE,
        ),
        (200, "GET", "secrets/mine", NONE),
        (
            200,
            "GET",
            "secrets?fieldSelector=metadata.name%3Dmine",
            NONE,
        ),
        (403, "POST", "pods", plain),
        (403, "POST", "pods", mirror(stolen)),
        (403, "GET", "secrets/theirs", NONE),
        (201, "POST", "pods", mirror(json!([]))),
        // Volumes of other pods.
        (403, "GET", "/api/v1/persistentvolumes", NONE),
        (403, "GET", "/api/v1/persistentvolumes/theirs", NONE),
        (403, "GET", "/api/v1/persistentvolumes/absent", NONE),
        (200, "GET", "/api/v1/persistentvolumes/mine", NONE),
        (403, "DELETE", "/api/v1/persistentvolumes/mine", NONE),
    ];
    nodes.assert_codes(&requests).await;

    let impersonating =
        Request::get("/api/v1/secrets").header("Impersonate-User", "kubernetes-admin");
    let impersonating = impersonating
        .header("Impersonate-Group", "system:masters")
        .body(Vec::new())
        .unwrap();
    assert_eq!(send(&nodes.agent, impersonating).await.0, 403);
    nodes.world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_reads_the_secrets_of_its_iscsi_and_flex_volumes() {
    let nodes = TwoNodes::start().await;
    let admin = nodes.world.admin(0).await;
    let iscsi = json!({"targetPortal": "127.0.0.1", "iqn": "iqn.2001-04.com.example:a", "lun": 0});

    for (field, source) in [("iscsi", iscsi), ("flexVolume", json!({"driver": "a/b"}))] {
        // No Secret exists, so a read that is allowed ends with 404.
        for (case, claim, namespace, in_default, in_system) in [
            ("implied", Some("mine"), "", 404, 403),
            ("explicit", Some("mine"), "kube-system", 403, 404),
            ("foreign", Some("theirs"), "", 403, 403),
            ("unbound", None, "default", 403, 403),
        ] {
            let name = format!("{}-{case}", field.to_lowercase());
            let mut spec =
                json!({"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}});
            spec[field] = source.clone();
            spec[field]["secretRef"] = json!({"namespace": namespace, "name": name});
            if let Some(claim) = claim {
                spec["claimRef"] = json!({"namespace": "default", "name": claim});
            }
            let volume = json!({"metadata": {"name": name}, "spec": spec});
            create(&admin, "/api/v1/persistentvolumes", volume).await;

            let default = format!("secrets/{name}");
            let system = format!("/api/v1/namespaces/kube-system/secrets/{name}");
            let requests = [
                (in_default, "GET", default.as_str(), NONE),
                (in_system, "GET", system.as_str(), NONE),
                (403, "DELETE", default.as_str(), NONE),
            ];
            nodes.assert_codes(&requests).await;
        }
    }
    nodes.world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_gets_tokens_only_for_its_pods() {
    let nodes = TwoNodes::start().await;
    let mine = || token_request(&nodes.mine);
    let theirs = || token_request(&nodes.theirs);

    let requests = [
        (403, "POST", "serviceaccounts/keeper/token", theirs()),
        (403, "POST", "serviceaccounts/keeper/token", mine()),
        (403, "POST", "serviceaccounts/robot/token", theirs()),
        (403, "POST", "serviceaccounts/robot/token", json!({})),
        (
            403,
            "POST",
            "/api/v1/namespaces/kube-system/serviceaccounts/generic-garbage-collector/token",
            json!({}),
        ),
        (201, "POST", "serviceaccounts/robot/token", mine()),
    ];
    nodes.assert_codes(&requests).await;
    nodes.world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_neither_sees_nor_changes_the_pods_of_another() {
    let nodes = TwoNodes::start().await;
    let running = json!({"status": {"phase": "Running"}});

    let requests = [
        (403, "GET", "/api/v1/pods", NONE),
        (403, "GET", "pods?fieldSelector=spec.nodeName%3Db", NONE),
        (200, "GET", "pods?fieldSelector=spec.nodeName%3Da", NONE),
        (403, "GET", "pods/theirs", NONE),
        (403, "GET", "pods/theirs/log", NONE),
        (200, "GET", "pods/mine", NONE),
        (403, "PATCH", "pods/theirs/status", running.clone()),
        (403, "PATCH", "pods/theirs/status", json!({})),
        (403, "PATCH", "pods/theirs/status?dryRun=All", json!({})),
        (
            403,
            "PATCH",
            "pods/mine/status",
            json!({"metadata": {"labels": {"app": "bank"}}}),
        ),
        (200, "PATCH", "pods/mine/status", running),
        (403, "DELETE", "pods/theirs", NONE),
        (403, "DELETE", "pods/theirs?dryRun=All", NONE),
        (
            403,
            "POST",
            "pods/theirs/eviction",
            json!({"metadata": {"name": "theirs"}}),
        ),
    ];
    nodes.assert_codes(&requests).await;

    // The selector authorizes a watch of a single pod, and must also be applied.
    let watch = "/api/v1/watch/namespaces/default/pods/theirs?fieldSelector=spec.nodeName%3Da&timeoutSeconds=1";
    let response = nodes
        .agent
        .send(
            Request::get(watch)
                .body(kube::client::Body::empty())
                .unwrap(),
        )
        .await
        .unwrap();
    assert_eq!(response.status(), 200);
    assert_eq!(
        response.into_body().collect_bytes().await.unwrap(),
        "",
        "events of a pod of another node"
    );
    nodes.world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_changes_only_its_own_node_and_lease() {
    let nodes = TwoNodes::start().await;
    let label = json!({"metadata": {"labels": {"node-restriction.kubernetes.io/secure": "true"}}});
    let taint = json!({"spec": {"taints": [{"key": "k", "effect": "NoSchedule"}]}});
    let lease = |name: &str| json!({"metadata": {"name": name}, "spec": {"holderIdentity": name}});
    let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";

    let requests = [
        // Other nodes, to which packets are routed, but no changes of them. No labels or taints
        // that attract workloads.
        (200, "GET", "/api/v1/nodes", NONE),
        (200, "GET", "/api/v1/nodes/b", NONE),
        (
            403,
            "PATCH",
            "/api/v1/nodes/b/status",
            json!({"status": {"conditions": []}}),
        ),
        (
            403,
            "POST",
            "/api/v1/nodes",
            json!({"metadata": {"name": "c"}}),
        ),
        (403, "PATCH", "/api/v1/nodes/a", label.clone()),
        (403, "PATCH", "/api/v1/nodes/a/status", label),
        (403, "PATCH", "/api/v1/nodes/a", taint),
        // Nor addresses that attract packets.
        (
            403,
            "POST",
            "/api/v1/nodes",
            json!({"metadata": {"name": "a"}, "spec": {"podCIDR": "10.1.2.0/24"}}),
        ),
        (
            200,
            "PATCH",
            "/api/v1/nodes/a",
            json!({"metadata": {"labels": {"kubernetes.io/os": "linux"}}}),
        ),
        (403, "POST", leases, lease("b")),
        (403, "PUT", &format!("{leases}/b"), lease("b")),
        (
            400,
            "PUT",
            &format!("{leases}/a"),
            json!({"metadata": {"generateName": "b"}}),
        ),
        (201, "PUT", &format!("{leases}/a"), lease("a")),
        // Other resources.
        (403, "GET", "/api/v1/namespaces", NONE),
    ];
    nodes.assert_codes(&requests).await;
    nodes.world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_list_pods_and_namespaces_only_while_a_network_policy_exists() {
    let world = World::start().await;
    let admin = world.admin(0).await;
    let policies = "/apis/networking.k8s.io/v1/namespaces/default/networkpolicies";
    let policy = json!({"metadata": {"name": "p"}, "spec": {"podSelector": {}}});
    for server in [0, 1] {
        let agent = world.agent(server, "a").await;
        let codes = async || {
            let mut codes = Vec::new();
            for path in [
                "/api/v1/pods",
                "/api/v1/namespaces",
                "/api/v1/namespaces/default/pods",
                "/api/v1/secrets",
            ] {
                codes.push(call(&agent, "GET", path, Value::Null).await.0);
            }
            codes
        };
        assert_eq!(codes().await, [403; 4]);
        create(&admin, policies, policy.clone()).await;
        assert_eq!(codes().await, [200, 200, 403, 403]);
        call(&admin, "DELETE", &format!("{policies}/p"), Value::Null).await;
        eventually("the server knows that the policy is gone", async || {
            codes().await == [403; 4]
        })
        .await;
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_are_revoked_with_their_account_or_pod() {
    let world = World::start().await;
    let admin = world.admin(0).await;
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    create(&admin, accounts, json!({"metadata": {"name": "robot"}})).await;
    let pod = create_pod(&admin, "p", "a", "robot").await;
    let mint = async |body: Value| {
        let answer = create(&admin, &format!("{accounts}/robot/token"), body).await;
        answer["status"]["token"].as_str().unwrap().to_owned()
    };
    let (free, bound) = (mint(json!({})).await, mint(token_request(&pod)).await);
    let servers = [world.anonymous(0).await, world.anonymous(1).await];
    for server in &servers {
        assert_eq!(
            [
                code_with_token(server, &free).await,
                code_with_token(server, &bound).await
            ],
            [200, 200]
        );
    }
    let review = async |token: &str| {
        let reviews = "/apis/authentication.k8s.io/v1/tokenreviews";
        create(&admin, reviews, json!({"spec": {"token": token}})).await["status"].clone()
    };
    let status = review(&bound).await;
    assert_eq!(
        status["user"]["username"], "system:serviceaccount:default:robot",
        "{status}"
    );
    assert_eq!(
        status["user"]["extra"]["authentication.kubernetes.io/pod-name"],
        json!(["p"])
    );

    call(
        &admin,
        "DELETE",
        "/api/v1/namespaces/default/pods/p?gracePeriodSeconds=0",
        Value::Null,
    )
    .await;
    for server in &servers {
        eventually("the pod's token ends", async || {
            code_with_token(server, &bound).await == 401
        })
        .await;
        assert_eq!(
            code_with_token(server, &free).await,
            200,
            "the account still exists"
        );
    }
    call(&admin, "DELETE", &format!("{accounts}/robot"), Value::Null).await;
    create(&admin, accounts, json!({"metadata": {"name": "robot"}})).await;
    for server in &servers {
        eventually("the account's token ends", async || {
            code_with_token(server, &free).await == 401
        })
        .await;
    }
    assert_eq!(review(&free).await["authenticated"], Value::Null);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn access_reviews_agree_with_the_authorizer() {
    let world = World::start().await;
    let (admin, agent) = (world.admin(0).await, world.agent(0, "a").await);
    create_pod(&admin, "mine", "a", "default").await;
    let ask = async |client: &Client, path: &str, spec: Value| {
        let answer = create(
            client,
            &format!("/apis/authorization.k8s.io/v1/{path}"),
            json!({"spec": spec}),
        )
        .await;
        answer["status"]["allowed"] == true
    };
    let secret = |name: &str| json!({"verb": "get", "resource": "secrets", "namespace": "default", "name": name});
    let of_agent = |name: &str| json!({"user": "system:node:a", "groups": ["system:nodes"], "resourceAttributes": secret(name)});
    for (name, is_allowed) in [("mine", true), ("other", false)] {
        let own = json!({"resourceAttributes": secret(name)});
        assert_eq!(
            ask(&agent, "selfsubjectaccessreviews", own.clone()).await,
            is_allowed,
            "{name}"
        );
        assert!(ask(&admin, "selfsubjectaccessreviews", own).await);
        assert_eq!(
            ask(&admin, "subjectaccessreviews", of_agent(name)).await,
            is_allowed,
            "{name}"
        );
        let local = "namespaces/default/localsubjectaccessreviews";
        assert_eq!(
            ask(&admin, local, of_agent(name)).await,
            is_allowed,
            "{name}"
        );
    }
    let elsewhere =
        "/apis/authorization.k8s.io/v1/namespaces/kube-system/localsubjectaccessreviews";
    assert_eq!(
        call(&admin, "POST", elsewhere, json!({"spec": of_agent("mine")}))
            .await
            .0,
        422
    );

    let rules = "/apis/authorization.k8s.io/v1/selfsubjectrulesreviews";
    let answer = create(&agent, rules, json!({"spec": {"namespace": "default"}})).await;
    assert_eq!(answer["status"]["incomplete"], true);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn control_plane_components_have_separate_identities() {
    let world = World::start().await;
    let clients = world.servers[0].clients();
    let secrets = "/api/v1/namespaces/default/secrets/any";
    for (name, user, code) in [
        (
            "job-controller",
            "system:serviceaccount:kube-system:job-controller",
            403,
        ),
        (
            "node-controller",
            "system:serviceaccount:kube-system:node-controller",
            403,
        ),
        ("system:kube-scheduler", "system:kube-scheduler", 403),
        // Needs to read all objects that may have an owner.
        (
            "generic-garbage-collector",
            "system:serviceaccount:kube-system:generic-garbage-collector",
            404,
        ),
    ] {
        let client = clients.client(name);
        let review = create(
            &client,
            "/apis/authentication.k8s.io/v1/selfsubjectreviews",
            json!({}),
        )
        .await;
        assert_eq!(review["status"]["userInfo"]["username"], user);
        assert_eq!(
            call(&client, "GET", secrets, Value::Null).await.0,
            code,
            "{name}"
        );
        assert_eq!(
            call(
                &client,
                "POST",
                "/api/v1/namespaces",
                json!({"metadata": {"name": "x"}})
            )
            .await
            .0,
            403,
            "{name}"
        );
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_nodes_refused_eviction_spends_no_budget() {
    let world = World::start().await;
    let admin = world.admin(0).await;
    create(&admin, "/api/v1/nodes", json!({"metadata": {"name": "b"}})).await;
    create_pod(&admin, "theirs", "b", "default").await;
    let pod = "/api/v1/namespaces/default/pods/theirs";
    let ready = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]});
    let patched = call(
        &admin,
        "PATCH",
        &format!("{pod}/status"),
        json!({"status": ready}),
    )
    .await;
    assert_eq!(patched.0, 200);

    // It allows no disruption, so whoever reaches it gets 429.
    let budget = json!({"metadata": {"name": "all"}, "spec": {"minAvailable": 1, "selector": {}}});
    create(
        &admin,
        "/apis/policy/v1/namespaces/default/poddisruptionbudgets",
        budget,
    )
    .await;

    let evict = async |node: &str| {
        let agent = world.agent(0, node).await;
        let eviction = json!({"metadata": {"name": "theirs"}});
        call(&agent, "POST", &format!("{pod}/eviction"), eviction).await
    };
    assert_eq!(evict("a").await.0, 403);

    // The client would retry a 429 for minutes.
    let budget = "/apis/policy/v1/namespaces/default/poddisruptionbudgets/all";
    assert_eq!(call(&admin, "DELETE", budget, json!({})).await.0, 200);
    assert_eq!(evict("b").await.0, 201);
    world.stop().await;
}
