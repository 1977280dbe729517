//! Authentication and authorization of a real API server over TLS: stolen node certificates, tokens
//! of deleted accounts, and access reviews. Two servers share a store, and one of them receives its
//! responses late, so that no decision may depend on an up-to-date cache.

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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_certificates_give_no_access_to_other_nodes_objects() {
    let world = World::start().await;
    let (admin, agent) = (world.admin(0).await, world.agent(0, "a").await);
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

    let default = |rest: &str| format!("/api/v1/namespaces/default/{rest}");
    let running = json!({"status": {"phase": "Running"}});
    let label = json!({"metadata": {"labels": {"node-restriction.kubernetes.io/secure": "true"}}});
    let taint = json!({"spec": {"taints": [{"key": "k", "effect": "NoSchedule"}]}});
    let owner = json!({"apiVersion": "v1", "kind": "Node", "name": "a", "uid": own["metadata"]["uid"], "controller": true});
    let mirror = |volumes: Value| {
        json!({
            "metadata": {"name": "m", "annotations": {"kubernetes.io/config.mirror": "x"}, "ownerReferences": [owner]},
            "spec": {"nodeName": "a", "containers": [{"name": "c", "image": "i"}], "volumes": volumes},
        })
    };
    let plain = json!({"metadata": {"name": "x"}, "spec": {"nodeName": "a", "containers": [{"name": "c", "image": "i"}]}});
    let stolen = json!([{"name": "s", "secret": {"secretName": "theirs"}}]);
    let none = || Value::Null;
    let (listed, own_listed) = (
        default("pods?fieldSelector=spec.nodeName%3Db"),
        default("pods?fieldSelector=spec.nodeName%3Da"),
    );
    let lease = |name: &str| json!({"metadata": {"name": name}, "spec": {"holderIdentity": name}});
    let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases".to_owned();
    for (code, method, path, body) in [
        // Secrets: all, those of other pods, and through a pod created for that purpose.
        (403, "GET", "/api/v1/secrets".to_owned(), none()),
        (403, "GET", default("secrets"), none()),
        (403, "GET", default("secrets/theirs"), none()),
        (403, "GET", default("secrets?watch=true"), none()),
        (
            403,
            "GET",
            default("secrets?fieldSelector=metadata.name%3Dtheirs"),
            none(),
        ),
        (200, "GET", default("secrets/mine"), none()),
        (
            200,
            "GET",
            default("secrets?fieldSelector=metadata.name%3Dmine"),
            none(),
        ),
        (403, "POST", default("pods"), plain),
        (403, "POST", default("pods"), mirror(stolen)),
        (403, "GET", default("secrets/theirs"), none()),
        (201, "POST", default("pods"), mirror(json!([]))),
        // Volumes of other pods.
        (403, "GET", "/api/v1/persistentvolumes".to_owned(), none()),
        (
            403,
            "GET",
            "/api/v1/persistentvolumes/theirs".to_owned(),
            none(),
        ),
        (
            403,
            "GET",
            "/api/v1/persistentvolumes/absent".to_owned(),
            none(),
        ),
        (
            200,
            "GET",
            "/api/v1/persistentvolumes/mine".to_owned(),
            none(),
        ),
        (
            403,
            "DELETE",
            "/api/v1/persistentvolumes/mine".to_owned(),
            none(),
        ),
        // Tokens of other accounts.
        (
            403,
            "POST",
            default("serviceaccounts/keeper/token"),
            token_request(&theirs),
        ),
        (
            403,
            "POST",
            default("serviceaccounts/keeper/token"),
            token_request(&mine),
        ),
        (
            403,
            "POST",
            default("serviceaccounts/robot/token"),
            token_request(&theirs),
        ),
        (
            403,
            "POST",
            default("serviceaccounts/robot/token"),
            json!({}),
        ),
        (
            403,
            "POST",
            "/api/v1/namespaces/kube-system/serviceaccounts/generic-garbage-collector/token"
                .to_owned(),
            json!({}),
        ),
        (
            201,
            "POST",
            default("serviceaccounts/robot/token"),
            token_request(&mine),
        ),
        // Pods of other nodes.
        (403, "GET", "/api/v1/pods".to_owned(), none()),
        (403, "GET", listed, none()),
        (200, "GET", own_listed, none()),
        (403, "GET", default("pods/theirs"), none()),
        (403, "GET", default("pods/theirs/log"), none()),
        (200, "GET", default("pods/mine"), none()),
        (403, "PATCH", default("pods/theirs/status"), running.clone()),
        (403, "PATCH", default("pods/theirs/status"), json!({})),
        (
            403,
            "PATCH",
            default("pods/theirs/status?dryRun=All"),
            json!({}),
        ),
        (
            403,
            "PATCH",
            default("pods/mine/status"),
            json!({"metadata": {"labels": {"app": "bank"}}}),
        ),
        (200, "PATCH", default("pods/mine/status"), running),
        (403, "DELETE", default("pods/theirs"), none()),
        (403, "DELETE", default("pods/theirs?dryRun=All"), none()),
        (
            403,
            "POST",
            default("pods/theirs/eviction"),
            json!({"metadata": {"name": "theirs"}}),
        ),
        // Other nodes, to which packets are routed, but no changes of them. No labels or taints
        // that attract workloads.
        (200, "GET", "/api/v1/nodes".to_owned(), none()),
        (200, "GET", "/api/v1/nodes/b".to_owned(), none()),
        (
            403,
            "PATCH",
            "/api/v1/nodes/b/status".to_owned(),
            json!({"status": {"conditions": []}}),
        ),
        (
            403,
            "POST",
            "/api/v1/nodes".to_owned(),
            json!({"metadata": {"name": "c"}}),
        ),
        (403, "PATCH", "/api/v1/nodes/a".to_owned(), label.clone()),
        (403, "PATCH", "/api/v1/nodes/a/status".to_owned(), label),
        (403, "PATCH", "/api/v1/nodes/a".to_owned(), taint),
        // Nor addresses that attract packets.
        (
            403,
            "POST",
            "/api/v1/nodes".to_owned(),
            json!({"metadata": {"name": "a"}, "spec": {"podCIDR": "10.1.2.0/24"}}),
        ),
        (
            200,
            "PATCH",
            "/api/v1/nodes/a".to_owned(),
            json!({"metadata": {"labels": {"kubernetes.io/os": "linux"}}}),
        ),
        (403, "POST", leases.clone(), lease("b")),
        (403, "PUT", format!("{leases}/b"), lease("b")),
        (
            400,
            "PUT",
            format!("{leases}/a"),
            json!({"metadata": {"generateName": "b"}}),
        ),
        (201, "PUT", format!("{leases}/a"), lease("a")),
        // Other resources.
        (403, "GET", "/api/v1/namespaces".to_owned(), none()),
    ] {
        let (got, answer) = call(&agent, method, &path, body).await;
        assert_eq!(got, code, "{method} {path}: {answer}");
    }
    let impersonating =
        Request::get("/api/v1/secrets").header("Impersonate-User", "kubernetes-admin");
    let impersonating = impersonating
        .header("Impersonate-Group", "system:masters")
        .body(Vec::new())
        .unwrap();
    assert_eq!(send(&agent, impersonating).await.0, 403);

    // The selector authorizes a watch of a single pod, and must also be applied.
    let watch = "/api/v1/watch/namespaces/default/pods/theirs?fieldSelector=spec.nodeName%3Da&timeoutSeconds=1";
    let response = agent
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
    world.stop().await;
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
