//! Who pays for a full history, and what an undo says about the records that are gone.

use kontiki_eventually::eventually;
use kube::Client;
use serde_json::{Value, json};

use super::{changes, ok};
use crate::support::world::{World, call, create};

const NAMESPACES: &str = "/api/v1/namespaces";
const MISTAKE: &str = "/kontiki/v1/undo/mistake";
/// Ten Secrets of [`large`] exceed their third of it.
const HISTORY_SIZE: usize = 3 << 20;

fn large(name: &str, letter: char) -> Value {
    let value = letter.to_string().repeat(110_000);
    json!({"metadata": {"name": name}, "data": {"a": value}})
}

async fn delete_namespace_with(admin: &Client, namespace: &str, secrets: Vec<Value>) {
    let path = format!("{NAMESPACES}/{namespace}");
    create(admin, NAMESPACES, json!({"metadata": {"name": namespace}})).await;
    for secret in secrets {
        create(admin, &format!("{path}/secrets"), secret).await;
    }

    ok(admin, "DELETE", &path, Value::Null).await;
    eventually("the namespace is gone", async || {
        call(admin, "GET", &path, Value::Null).await.0 == 404
    })
    .await;
}

async fn recovery_of(admin: &Client, namespace: &str) -> Value {
    let subject = json!({"resource": "namespaces", "namespace": "", "name": namespace});
    ok(admin, "POST", MISTAKE, json!({"deletion": subject})).await
}

fn restored(recovery: &Value) -> Vec<&str> {
    let steps = recovery["steps"].as_array().unwrap().iter();
    steps
        .map(|step| step[0]["subject"]["name"].as_str().unwrap())
        .collect()
}

#[tokio::test]
async fn a_namespace_that_overflows_the_history_pays_for_it_and_its_undo_names_the_gap() {
    let world = World::configured(1, |config| config.history_size_max = HISTORY_SIZE).await;
    let admin = world.admin(0).await;
    let key = json!({"metadata": {"name": "key"}});
    delete_namespace_with(&admin, "payroll", vec![key]).await;

    let secrets = ('a'..='l').map(|letter| large(&letter.to_string(), letter));
    delete_namespace_with(&admin, "flood", secrets.collect()).await;
    // A trim misses the writes that are under way, so keep causing trims.
    let others = format!("{NAMESPACES}/default/secrets");
    eventually("deletions are trimmed", async || {
        create(&admin, &others, large("other", 'a')).await;
        ok(&admin, "DELETE", &format!("{others}/other"), Value::Null).await;
        let kept = changes(&admin, "resource=secrets&namespace=flood").await;
        kept.len() < 12
    })
    .await;

    let payroll = recovery_of(&admin, "payroll").await;
    assert_eq!(restored(&payroll), ["payroll", "key"]);
    assert_eq!(payroll["gaps"], json!([]));

    let flood = recovery_of(&admin, "flood").await;
    let gap = &flood["gaps"][0];
    assert_eq!([&gap["resource"], &gap["namespace"]], ["secrets", "flood"]);
    assert!(restored(&flood).len() > 1, "{flood}");
    world.stop().await;
}

#[tokio::test]
async fn a_deletion_in_a_full_store_is_a_gap_that_ends_with_the_alarm() {
    let world = World::single().await;
    let admin = world.admin(0).await;
    let maps = format!("{NAMESPACES}/default/configmaps");
    let stored = async |key: &str| {
        let key = format!("/kontiki/history/1/gaps/{key}");
        world.storage().get(key).await.unwrap().0.is_some()
    };
    let gaps = async || {
        let user = json!({"name": "ann", "since": "2000-01-01T00:00:00Z", "namespace": "default"});
        ok(&admin, "POST", MISTAKE, json!({"user": user})).await["gaps"].take()
    };
    create(&admin, &maps, json!({"metadata": {"name": "site"}})).await;
    eventually("the gaps are stored", async || stored("complete").await).await;
    assert_eq!(gaps().await, json!([]));

    world.set_full(true).await;
    ok(&admin, "DELETE", &format!("{maps}/site"), Value::Null).await;
    assert_eq!(gaps().await[0]["resource"], "");

    world.set_full(false).await;
    eventually("the gap is listed", async || stored("complete").await).await;
    let end = gaps().await[0]["version"].as_i64().unwrap();
    create(&admin, &maps, json!({"metadata": {"name": "later"}})).await;
    assert_eq!(gaps().await[0]["version"], end);
    world.stop().await;
}

#[tokio::test]
async fn a_server_without_a_history_serves_no_record_of_another() {
    let mut sizes = [0, HISTORY_SIZE].into_iter();
    let world = World::configured(2, |config| {
        config.run_controllers = false;
        config.history_size_max = sizes.next().unwrap();
    })
    .await;

    let site = json!({"metadata": {"name": "site"}});
    let maps = format!("{NAMESPACES}/default/configmaps");
    create(&world.admin(1).await, &maps, site).await;
    assert!(changes(&world.admin(0).await, "").await.is_empty());
    world.stop().await;
}
