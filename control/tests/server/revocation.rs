//! Revoked certificates lose their access, also on a server that learns of it from the store.

mod joins;
mod users;

use std::time::Duration;

use kontiki_auth::authentication::certificate::Certificate;
use kontiki_auth::authentication::revoked::Target;
use kontiki_auth::pki;
use kontiki_control::apiserver::revocation::records;
use kontiki_eventually::eventually;
use kube::Client;
use serde_json::{Value, json};

use crate::support::world::{TIMEOUT, World, call, client, create, send};

const NODES: &str = "/api/v1/nodes";

/// The reason of a 401. A connection that is being closed is no answer yet.
async fn refusal(client: &Client) -> Option<String> {
    match client
        .request_text(http::Request::get("/version").body(Vec::new()).unwrap())
        .await
    {
        Err(kube::Error::Api(status)) if status.code == 401 => Some(status.reason),
        _ => None,
    }
}

async fn node_client(world: &World, server: usize) -> Client {
    let (keys, epoch) = (
        world.servers[0].pki(),
        records::epoch(&world.storage(), &Target::Node("n".into()))
            .await
            .unwrap(),
    );
    let identity = keys.issue_node("n", &[], epoch, None).unwrap();
    client(&pki::agent_kubeconfig(
        keys.ca_pem(),
        "n",
        &identity,
        &world.url(server),
    ))
    .await
}

#[tokio::test]
async fn each_deletion_of_a_node_ends_its_certificates_and_their_watches() {
    let world = World::start().await;
    let admin = world.admin(0).await;
    // Without an epoch, like those of older releases.
    let mut agents = vec![world.agent(1, "n").await];
    for finalizers in [json!([]), json!(["example.com/hold"])] {
        let agent = agents.last().unwrap().clone();
        create(
            &agent,
            NODES,
            json!({"metadata": {"name": "n", "finalizers": finalizers}}),
        )
        .await;
        let watch = http::Request::get("/api/v1/services?watch=true")
            .body(kube::client::Body::empty())
            .unwrap();
        let watch = agent.send(watch).await.unwrap();
        assert_eq!(watch.status(), 200);
        assert_eq!(
            call(&admin, "DELETE", "/api/v1/nodes/n?dryRun=All", Value::Null)
                .await
                .0,
            200
        );
        assert_eq!(
            call(&agent, "GET", "/api/v1/nodes/n", Value::Null).await.0,
            200
        );

        call(&admin, "DELETE", "/api/v1/nodes/n", Value::Null).await;
        call(
            &admin,
            "PATCH",
            "/api/v1/nodes/n",
            json!({"metadata": {"finalizers": null}}),
        )
        .await;
        // The second server has not heard of it yet.
        let renewal = json!({"request": pki::request().unwrap().1})
            .to_string()
            .into_bytes();
        let renewal = http::Request::post("/kontiki/v1/renew")
            .body(renewal)
            .unwrap();
        match agent.request_text(renewal).await.unwrap_err() {
            kube::Error::Api(status) => assert_eq!(status.reason, "NodeDeleted"),
            // The server may have closed the connection first.
            kube::Error::Service(_) | kube::Error::HyperError(_) => {}
            other => panic!("{other}"),
        }
        let _ = tokio::time::timeout(TIMEOUT, watch.into_body().collect_bytes())
            .await
            .expect("the watch ends");
        for old in &agents {
            eventually("the node is refused", async || {
                refusal(old).await.as_deref() == Some("NodeDeleted")
            })
            .await;
        }
        agents.push(node_client(&world, 1).await);
    }
    assert_eq!(
        call(&agents[2], "GET", "/version", Value::Null).await.0,
        200
    );
    world.stop().await;
}

#[tokio::test]
async fn a_revocation_covers_one_certificate_and_is_kept_until_that_expires() {
    let world = World::single().await;
    let (keys, storage) = (world.servers[0].pki(), world.storage());
    let issue = async |lifetime_s| {
        let identity = keys
            .issue_user(
                "ann",
                &["dev", "ops"],
                Some(0),
                Some(Duration::from_secs(lifetime_s)),
            )
            .unwrap();
        let certificate = Certificate::from_pem(identity.cert_pem.as_bytes()).unwrap();
        records::register(&storage, &certificate).await.unwrap();
        (
            certificate,
            client(&pki::kubeconfig(
                keys.ca_pem(),
                "ann",
                &identity,
                &world.url(0),
            ))
            .await,
        )
    };
    let ((lost, thief), (_, ann)) = (issue(3600).await, issue(30 * 86_400).await);
    records::revoke(&storage, &lost).await.unwrap();
    eventually("the certificate is refused", async || {
        refusal(&thief).await.as_deref() == Some("Revoked")
    })
    .await;
    let review = create(
        &ann,
        "/apis/authentication.k8s.io/v1/selfsubjectreviews",
        json!({}),
    )
    .await;
    assert_eq!(
        review["status"]["userInfo"]["groups"],
        json!(["dev", "ops", "system:authenticated"])
    );

    assert_eq!(
        records::collect(&storage, lost.expires_s + 1)
            .await
            .unwrap(),
        0,
        "clocks may differ"
    );
    assert_eq!(
        records::collect(&storage, lost.expires_s + 2 * 86_400)
            .await
            .unwrap(),
        1
    );
    assert_eq!(records::issued(&storage).await.unwrap().len(), 1);

    let refusal = async || {
        records::revoked(&storage)
            .await
            .unwrap()
            .0
            .check(&lost)
            .map_err(|error| error.code)
    };
    assert_eq!(refusal().await, Err(401), "the clock may have been ahead");
    records::collect(&storage, u64::MAX).await.unwrap();
    assert_eq!(refusal().await, Ok(()));
    world.stop().await;
}

#[tokio::test]
async fn an_impersonated_node_gets_no_certificate() {
    let world = World::single().await;
    let body = json!({"request": pki::request().unwrap().1});
    let path = "/kontiki/v1/renew";
    let impersonated = http::Request::post(path)
        .header("Impersonate-User", "system:node:n")
        .header("Impersonate-Group", "system:nodes")
        .body(body.to_string().into_bytes())
        .unwrap();
    assert_eq!(send(&world.admin(0).await, impersonated).await.0, 401);

    let agent = world.agent(0, "n").await;
    assert_eq!(call(&agent, "POST", path, body).await.0, 200);
    world.stop().await;
}
