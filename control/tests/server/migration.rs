//! StorageVersionMigrations, judged by the bytes in the store.

use kontiki_control::limits::REWRITE_PAGE;
use kontiki_eventually::eventually;
use kontiki_kinds::catalog::custom::conditions;
use kube::Client;
use serde_json::{Value, json};

use crate::support::world::{World, call, create};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const MIGRATIONS: &str = "/apis/storagemigration.k8s.io/v1/storageversionmigrations";
const WIDGETS: &str = "/registry/test.io/widgets/";

fn versions(stored: &str) -> Value {
    let schema = json!({"openAPIV3Schema": {"type": "object"}});
    let version =
        |name| json!({"name": name, "served": true, "storage": name == stored, "schema": schema});
    json!(["v1", "v2", "v3"].map(version))
}

async fn store_as(admin: &Client, version: &str) {
    let path = format!("{DEFINITIONS}/widgets.test.io");
    let patch = json!({"spec": {"versions": versions(version)}});
    assert_eq!(call(admin, "PATCH", &path, patch).await.0, 200);
}

/// The definition or the migration of widgets, once the condition has this reason.
async fn once(admin: &Client, collection: &str, condition: &str, reason: &str) -> Value {
    let path = format!("{collection}/widgets.test.io");
    let mut object = Value::Null;
    eventually(reason, async || {
        object = call(admin, "GET", &path, Value::Null).await.1;
        conditions::find(&object, condition).is_some_and(|found| found["reason"] == reason)
    })
    .await;
    object
}

/// Stores widgets as v1, and `last` behind them. Then starts their migration to v2.
async fn migrating(count: i64, last: &'static str) -> (World, Client) {
    let world = World::configured(1, |_| {}).await;
    let admin = world.admin(0).await;
    let metadata = json!({"name": "widgets.test.io"});
    let definition = json!({"metadata": metadata, "spec": {
        "group": "test.io", "scope": "Cluster", "names": {"plural": "widgets", "kind": "Widget"},
        "versions": versions("v1"),
    }});
    create(&admin, DEFINITIONS, definition).await;
    once(&admin, DEFINITIONS, "Established", "InitialNamesAccepted").await;

    for number in 0..count {
        let name = format!("w{number}");
        let widget =
            json!({"apiVersion": "test.io/v1", "kind": "Widget", "metadata": {"name": name}});
        create(&admin, "/apis/test.io/v1/widgets", widget).await;
    }
    world
        .storage()
        .create(format!("{WIDGETS}z"), last, &[], 0)
        .await
        .unwrap();

    store_as(&admin, "v2").await;
    let spec = json!({"resource": {"group": "test.io", "resource": "widgets"}});
    create(
        &admin,
        MIGRATIONS,
        json!({"metadata": metadata, "spec": spec}),
    )
    .await;
    (world, admin)
}

async fn count_stored_as(world: &World, version: &str) -> i64 {
    let page = world.storage().range(WIDGETS, WIDGETS, 0, 0).await.unwrap();
    let wanted = format!("test.io/{version}");
    let objects = page
        .items
        .iter()
        .flat_map(|stored| serde_json::from_slice::<Value>(&stored.value));
    objects
        .map(|object| i64::from(object["apiVersion"] == wanted))
        .sum()
}

#[tokio::test]
async fn the_next_leader_finishes_a_migration_in_the_latest_storage_version() {
    // An object that cannot be decrypted stops it on the second page.
    let count = REWRITE_PAGE + 5;
    let (world, admin) = migrating(count, "k8s:enc:aesgcm:v1:lost:x").await;
    eventually("a page is migrated", async || {
        count_stored_as(&world, "v2").await >= REWRITE_PAGE
    })
    .await;
    let definition = once(&admin, DEFINITIONS, "StorageMigrating", "MigrationRunning").await;
    assert_eq!(definition["status"]["storedVersions"], json!(["v1", "v2"]));

    world.leadership.send_replace(false);
    store_as(&admin, "v3").await;
    let storage = world.storage();
    let lost = storage.get(format!("{WIDGETS}z")).await.unwrap().0.unwrap();
    let found = r#"{"apiVersion": "test.io/v1", "kind": "Widget", "metadata": {"name": "z"}}"#;
    storage
        .update(lost.key, found, lost.mod_revision, &[], 0)
        .await
        .unwrap();
    world.leadership.send_replace(true);

    once(
        &admin,
        MIGRATIONS,
        "Succeeded",
        "StorageVersionMigrationSucceeded",
    )
    .await;
    assert_eq!(count_stored_as(&world, "v3").await, count + 1);
    let definition = once(
        &admin,
        DEFINITIONS,
        "StorageMigrating",
        "MigrationSucceeded",
    )
    .await;
    assert_eq!(definition["status"]["storedVersions"], json!(["v3"]));
    world.stop().await;
}

#[tokio::test]
async fn a_failed_migration_keeps_the_stored_versions() {
    let (world, admin) = migrating(1, "garbage").await;

    let migration = once(
        &admin,
        MIGRATIONS,
        "Failed",
        "StorageVersionMigrationFailed",
    )
    .await;
    assert!(
        migration
            .to_string()
            .contains("widgets/z is not a JSON object"),
        "{migration}"
    );
    assert!(!conditions::is_true(&migration, "Running"));
    let definition = once(&admin, DEFINITIONS, "StorageMigrating", "MigrationFailed").await;
    assert_eq!(definition["status"]["storedVersions"], json!(["v1", "v2"]));
    world.stop().await;
}
