//! A deleted node does not come back with a join token that it had.

use k8s_openapi::jiff::Timestamp;
use kontiki_auth::pki;
use kontiki_control::join::client::{JoinError, join_agent};
use kontiki_control::join::{JoinToken, Role};
use serde_json::{Value, json};

use super::NODES;
use crate::support::world::{World, call, create};

const SECRETS: &str = "/api/v1/namespaces/kube-system/secrets";

async fn create_token(world: &World, expires: Option<Timestamp>) -> JoinToken {
    let authority = pki::pem::fingerprint_of_pem(world.servers[0].pki().ca_pem()).unwrap();
    let token = JoinToken::create(authority, &mut rand::rng());
    let secret = token.object(Role::Agent, expires, "");
    create(&world.admin(0).await, SECRETS, secret).await;
    token
}

/// The reason, if the token is refused.
async fn join(world: &World, token: &JoinToken, name: &str) -> Result<(), String> {
    match join_agent(&world.url(0)[0], token, name).await {
        Ok(_) => Ok(()),
        Err(JoinError::Refused { code: 403, message }) => Err(message),
        Err(other) => panic!("{other}"),
    }
}

async fn join_and_delete(world: &World, token: &JoinToken, name: &str) {
    join(world, token, name).await.unwrap();

    let admin = world.admin(0).await;
    create(&admin, NODES, json!({"metadata": {"name": name}})).await;
    let path = format!("{NODES}/{name}");
    assert_eq!(call(&admin, "DELETE", &path, Value::Null).await.0, 200);
}

#[tokio::test]
async fn a_token_from_before_a_deletion_does_not_admit_that_name() {
    let world = World::single().await;
    let fleet = create_token(&world, None).await;
    join_and_delete(&world, &fleet, "n").await;

    // A later write, as by a rotation of the encryption key, does not make the token younger.
    let path = format!("{SECRETS}/bootstrap-token-{}", fleet.id);
    let label = json!({"metadata": {"labels": {"a": "b"}}});
    assert_eq!(
        call(&world.admin(0).await, "PATCH", &path, label).await.0,
        200
    );

    let why = join(&world, &fleet, "n").await.unwrap_err();
    assert!(why.contains("the Node n was deleted after"), "{why}");
    assert_eq!(join(&world, &fleet, "other").await, Ok(()));

    let newer = create_token(&world, None).await;
    assert_eq!(join(&world, &newer, "n").await, Ok(()));
    world.stop().await;
}

#[tokio::test]
async fn an_expiring_token_ends_with_a_node_that_has_joined_with_it() {
    let world = World::single().await;
    let expires = Some("2200-01-01T00:00:00Z".parse().unwrap());
    let used = create_token(&world, expires).await;
    let unrelated = create_token(&world, expires).await;
    join(&world, &unrelated, "n2").await.unwrap();

    join_and_delete(&world, &used, "n").await;

    let why = join(&world, &used, "other").await.unwrap_err();
    assert!(why.contains("invalid token"), "{why}");
    assert_eq!(join(&world, &unrelated, "other").await, Ok(()));
    world.stop().await;
}
