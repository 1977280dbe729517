//! Who may read, restore and forget the past of an object.

use http::Request;
use http::header::CONTENT_TYPE;
use kube::Client;
use serde_json::{Value, json};

use super::{changes, ok};
use crate::support::world::{Reply, World, create, send};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/default";
const EDIT: [&str; 5] = ["get", "list", "create", "update", "delete"];
const NO_VERB: &str = "you need the verb `history`";

/// Impersonates a member of the group `team`.
struct Caller<'a> {
    admin: &'a Client,
    name: &'a str,
}

impl Caller<'_> {
    async fn call(&self, method: &str, path: &str, body: Value) -> Reply {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(CONTENT_TYPE, "application/json")
            .header("Impersonate-User", self.name)
            .header("Impersonate-Group", "team");
        let body = body.to_string().into_bytes();
        send(self.admin, request.body(body).unwrap()).await
    }

    /// The passwords in the histories of `site` and of its namespace.
    async fn reads(&self) -> Vec<&'static str> {
        let mut text = String::new();
        for filter in ["", "&resource=configmaps&name=site"] {
            let path = format!("/kontiki/v1/history?namespace=default{filter}");
            let (code, answer) = self.call("GET", &path, json!({})).await;
            assert_eq!(code, 200, "{answer}");
            text += &answer.to_string();
        }

        let passwords = ["marlin", "tuna", "carp"].into_iter();
        passwords.filter(|word| text.contains(word)).collect()
    }

    /// The password that an undo would restore, or why it is refused.
    async fn undoes(&self, point: Value) -> String {
        let subject = json!({"resource": "configmaps", "namespace": "default", "name": "site"});
        let request = json!({"subject": subject, "point": point});
        let (_, answer) = self.call("POST", "/kontiki/v1/undo", request).await;
        let password = answer["restored"]["data"]["password"].as_str();
        password.or(answer["message"].as_str()).unwrap().to_owned()
    }
}

fn site(password: &str) -> Value {
    json!({"metadata": {"name": "site"}, "data": {"password": password}})
}

async fn set(admin: &Client, password: &str) -> i64 {
    let updated = ok(admin, "PUT", &format!("{MAPS}/site"), site(password)).await;
    let version = updated["metadata"]["resourceVersion"].as_str();
    version.unwrap().parse().unwrap()
}

fn rules(verbs: &[&str]) -> Value {
    json!([{"verbs": verbs, "apiGroups": [""], "resources": ["configmaps"]}])
}

/// Creates a role and its binding, both named `name`.
async fn grant(admin: &Client, name: &str, verbs: &[&str], subjects: Value) {
    let role = json!({"metadata": {"name": name}, "rules": rules(verbs)});
    create(admin, &format!("{RBAC}/roles"), role).await;
    let binding = json!({"metadata": {"name": name}, "roleRef": {"kind": "Role", "name": name}, "subjects": subjects});
    create(admin, &format!("{RBAC}/rolebindings"), binding).await;
}

fn user(name: &str) -> Value {
    json!([{"kind": "User", "name": name}])
}

#[tokio::test]
async fn rights_reach_back_to_the_last_change_of_their_binding_and_role() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let caller = |name| Caller { admin, name };
    grant(admin, "veteran", &EDIT, user("veteran")).await;
    grant(admin, "joined", &EDIT, user("somebody")).await;
    grant(admin, "promoted", &["create"], user("promoted")).await;
    create(admin, MAPS, site("marlin")).await;
    let removal = set(admin, "tuna").await;

    grant(admin, "new", &EDIT, user("new")).await;
    for (path, patch) in [
        ("rolebindings/joined", json!({"subjects": user("joined")})),
        ("roles/promoted", json!({"rules": rules(&EDIT)})),
    ] {
        ok(admin, "PATCH", &format!("{RBAC}/{path}"), patch).await;
    }
    set(admin, "carp").await;

    let before_removal = json!({"before": removal});
    for name in ["new", "joined", "promoted"] {
        assert_eq!(caller(name).reads().await, ["tuna", "carp"], "{name}");
        assert_eq!(caller(name).undoes(json!("previous")).await, "tuna");
        let refusal = caller(name).undoes(before_removal.clone()).await;
        assert!(refusal.contains(NO_VERB), "{name}: {refusal}");
    }
    assert_eq!(caller("veteran").undoes(before_removal).await, "marlin");

    grant(admin, "auditor", &["history"], user("new")).await;
    assert_eq!(caller("new").reads().await, ["marlin", "tuna", "carp"]);
    world.stop().await;
}

#[tokio::test]
async fn a_member_of_a_group_reaches_only_their_own_changes_and_an_account_none() {
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let caller = |name| Caller { admin, name };
    let robot = "system:serviceaccount:default:robot";
    let team = json!([{"kind": "Group", "name": "team"}, {"kind": "User", "name": robot}]);
    grant(admin, "team", &EDIT, team).await;

    // As with a claim, somebody else finishes the deletion.
    let path = format!("{MAPS}/site");
    let finalizers = |names: Value| json!({"metadata": {"finalizers": names}});
    create(admin, MAPS, site("marlin")).await;
    set(admin, "tuna").await;
    ok(admin, "PATCH", &path, finalizers(json!(["a.example/b"]))).await;
    assert_eq!(caller("ann").call("DELETE", &path, json!({})).await.0, 200);
    ok(admin, "PATCH", &path, finalizers(json!(null))).await;

    assert_eq!(caller("ann").reads().await, ["tuna"]);
    assert_eq!(caller("ann").undoes(json!("previous")).await, "tuna");

    let by_ann =
        json!({"user": {"name": "ann", "since": "2000-01-01T00:00:00Z", "namespace": "default"}});
    for other in [caller("bob"), caller(robot)] {
        assert!(other.reads().await.is_empty(), "{}", other.name);
        let mistake = other.call("POST", "/kontiki/v1/undo/mistake", by_ann.clone());
        let (_, recovery) = mistake.await;
        let why = recovery["leftOut"][0]["why"].as_str().unwrap_or_default();
        assert!(why.contains(NO_VERB), "{recovery}");
    }
    world.stop().await;
}

#[tokio::test]
async fn forgetting_needs_its_own_verb_and_erases_one_object() {
    const FORGET: &str = "/kontiki/v1/history/forget?resource=cm&namespace=default&name=site";
    let world = World::single().await;
    let admin = &world.admin(0).await;
    let ann = Caller { admin, name: "ann" };
    grant(admin, "edit", &EDIT, user("ann")).await;
    create(admin, MAPS, site("marlin")).await;
    create(admin, MAPS, json!({"metadata": {"name": "other"}})).await;
    set(admin, "tuna").await;

    let (code, refusal) = ann.call("POST", FORGET, json!({})).await;
    assert_eq!(code, 403);
    assert!(refusal.to_string().contains("cannot forget"), "{refusal}");

    grant(admin, "forget", &["forget"], user("ann")).await;
    for path in [&format!("{FORGET}&dryRun=All"), FORGET] {
        assert_eq!(ann.call("POST", path, json!({})).await.1["count"], 2);
    }
    let left = changes(admin, "resource=configmaps&namespace=default").await;
    let names: Vec<_> = left.iter().map(|one| &one["subject"]["name"]).collect();
    assert_eq!(names, ["other"]);
    world.stop().await;
}
