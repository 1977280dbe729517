//! What a client is told when it acts as another user, has no rights, or asks about the server.

use http::Request;
use http::header::AUTHORIZATION;
use serde_json::{Value, json};

use crate::support::world::{World, call, create, send};

const DEFAULT: &str = "/api/v1/namespaces/default";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";

async fn bind(admin: &kube::Client, role: &str, user: &str) {
    let binding = json!({
        "metadata": {"name": user},
        "roleRef": {"kind": "ClusterRole", "name": role}, "subjects": [{"kind": "User", "name": user}],
    });
    create(admin, &format!("{RBAC}/clusterrolebindings"), binding).await;
}

#[tokio::test]
async fn a_constrained_impersonator_gets_only_its_identity_and_its_requests() {
    let world = World::single().await;
    let admin = world.admin(0).await;
    let rules = json!([
        {"verbs": ["impersonate:user-info"], "apiGroups": ["*"], "resources": ["users"], "resourceNames": ["ann"]},
        {"verbs": ["impersonate-on:user-info:list"], "apiGroups": [""], "resources": ["pods"]},
        {"verbs": ["impersonate-on:user-info:get"], "nonResourceURLs": ["*"]},
    ]);
    let role = json!({"metadata": {"name": "deputy"}, "rules": rules});
    create(&admin, &format!("{RBAC}/clusterroles"), role).await;
    bind(&admin, "deputy", "system:serviceaccount:default:deputy").await;
    bind(&admin, "cluster-admin", "ann").await;
    bind(&admin, "cluster-admin", "bob").await;

    let accounts = format!("{DEFAULT}/serviceaccounts");
    create(&admin, &accounts, json!({"metadata": {"name": "deputy"}})).await;
    let answer = create(&admin, &format!("{accounts}/deputy/token"), json!({})).await;
    let bearer = format!("Bearer {}", answer["status"]["token"].as_str().unwrap());

    let client = world.anonymous(0).await;
    for (user, path, expected) in [
        ("ann", "/api/v1/pods", 200),
        ("ann", "/apis", 200),
        ("bob", "/api/v1/pods", 403),
        ("ann", "/api/v1/secrets", 403),
        ("ann", "/kontiki/v1/history", 403),
    ] {
        let request = Request::get(path)
            .header(AUTHORIZATION, &bearer)
            .header("Impersonate-User", user);
        let (code, answer) = send(&client, request.body(Vec::new()).unwrap()).await;
        assert_eq!(code, expected, "{user} {path}: {answer}");
    }
    world.stop().await;
}

/// The client speaks HTTP/1, as `exec` does.
#[tokio::test]
async fn an_impersonated_user_may_have_thousands_of_groups() {
    let world = World::single().await;
    let mut request = Request::get(DEFAULT)
        .header("Impersonate-User", "ann")
        .header("Impersonate-Group", "system:masters");
    for group in 0..16_000 {
        request = request.header("Impersonate-Group", format!("g{group}"));
    }

    let (code, answer) = send(&world.admin(0).await, request.body(Vec::new()).unwrap()).await;
    assert_eq!(code, 200, "{answer}");
    world.stop().await;
}

#[tokio::test]
async fn authorization_comes_before_the_check_of_the_method() {
    let world = World::single().await;
    let code = async |client| call(&client, "TRACE", "/api/v1/pods", Value::Null).await.0;

    assert_eq!(code(world.anonymous(0).await).await, 403);
    assert_eq!(code(world.admin(0).await).await, 405);
    world.stop().await;
}

#[tokio::test]
async fn an_agent_cannot_change_another_node() {
    let world = World::single().await;
    create(
        &world.admin(0).await,
        "/api/v1/nodes",
        json!({"metadata": {"name": "b"}}),
    )
    .await;

    let agent = world.agent(0, "a").await;
    for (path, expected) in [("b", 403), ("b/status", 403), ("absent/status", 404)] {
        let (code, answer) =
            call(&agent, "PATCH", &format!("/api/v1/nodes/{path}"), json!({})).await;
        assert_eq!(code, expected, "{path}: {answer}");
    }
    world.stop().await;
}

#[tokio::test]
async fn an_agent_reads_only_the_certificate_requests_of_its_node() {
    let world = World::single().await;
    let requests = "/apis/certificates.k8s.io/v1/namespaces/default/podcertificaterequests";
    let spec = json!({
        "signerName": "a.io/pods", "nodeName": "a", "nodeUID": "1", "podName": "web", "podUID": "2",
        "serviceAccountName": "robot", "serviceAccountUID": "3",
    });
    create(
        &world.admin(0).await,
        requests,
        json!({"metadata": {"name": "web"}, "spec": spec}),
    )
    .await;

    for (node, expected) in [("a", 200), ("b", 403)] {
        let agent = world.agent(0, node).await;
        let (code, answer) = call(&agent, "GET", &format!("{requests}/web"), Value::Null).await;
        assert_eq!(code, expected, "{node}: {answer}");
    }
    world.stop().await;
}

#[tokio::test]
async fn health_checks_are_metrics_and_the_status_has_the_version() {
    let world = World::single().await;
    let admin = world.admin(0).await;

    for (path, expected) in [
        (
            "/metrics/slis",
            r#"kubernetes_healthcheck{name="ping",type="livez"} 1"#,
        ),
        ("/statusz", "Binary version: v1."),
    ] {
        let request = Request::get(path).body(Vec::new()).unwrap();
        let text = admin.request_text(request).await.unwrap();
        assert!(text.contains(expected), "{text}");
    }
    world.stop().await;
}
