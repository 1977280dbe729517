//! Users, roles and permissions on three members, managed with unmodified etcdctl.
//!
//! xtask: slow, guard

use crate::support::store::StoreCluster;
use crate::support::{Etcdctl, text};
use kontiki_api::authpb::permission::Type;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::auth_client::AuthClient;
use kontiki_api::etcdserverpb::kv_client::KvClient;
use tonic::{Code, Request, Status};

fn as_user(cluster: &StoreCluster, member: usize, user: &str) -> Etcdctl {
    cluster.etcdctl(&[member]).with(format!("--user={user}"))
}

const ROOT: &str = "root:root's";
const ALICE: &str = "alice:alice's";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn permissions_apply_on_every_member() {
    let cluster = StoreCluster::start(3).await;
    set_up(&cluster);
    assert_permissions(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn permissions_apply_with_signed_tokens() {
    let dir = tempfile::tempdir().unwrap();
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let (private, public) = (dir.path().join("key.pem"), dir.path().join("pub.pem"));
    std::fs::write(&private, key.serialize_pem()).unwrap();
    std::fs::write(&public, key.public_key_pem()).unwrap();
    let (private, public) = (private.display(), public.display());
    let option = format!("jwt,pub-key={public},priv-key={private},sign-method=ES256,ttl=10m");
    let cluster = StoreCluster::start_with(3, &["--auth-token", &option]).await;
    set_up(&cluster);
    a_signed_token_expires_when_auth_changes(&cluster).await;
    assert_permissions(&cluster).await;
}

/// Checks the permissions that `set_up` granted, on each member. Disables authentication at the
/// end.
async fn assert_permissions(cluster: &StoreCluster) {
    for member in 0..cluster.len() {
        as_root(cluster, member).await;
        as_alice(&as_user(cluster, member, ALICE), member);
        as_others(cluster, member);
    }
    tokens_work_everywhere(cluster).await;
    changes_apply_at_once(cluster);
    as_user(cluster, 2, ROOT).run(&["auth", "disable"]);
    for member in 0..cluster.len() {
        let anonymous = cluster.etcdctl(&[member]);
        anonymous.run(&["put", "anything", "v"]);
        assert_eq!(anonymous.run(&["user", "list"]), "alice\nroot\n");
    }
}

fn set_up(cluster: &StoreCluster) {
    let etcdctl = cluster.etcdctl(&[0]);
    etcdctl.refused(&["auth", "enable"], "root user does not exist");
    etcdctl.run(&["user", "add", ROOT]);
    etcdctl.run(&["user", "add", ALICE]);
    etcdctl.refused(
        &["user", "add", ALICE],
        "etcdserver: user name already exists",
    );
    let etcdctl = cluster.etcdctl(&[1]);
    etcdctl.run(&["role", "add", "r"]);
    etcdctl.run(&[
        "role",
        "grant-permission",
        "r",
        "readwrite",
        "app/",
        "--prefix",
    ]);
    etcdctl.run(&["role", "grant-permission", "r", "read", "shared"]);
    etcdctl.run(&["user", "grant-role", "alice", "r"]);
    etcdctl.run(&["put", "shared", "before"]);
    // etcdctl grants root its role.
    etcdctl.run(&["auth", "enable"]);
}

async fn as_root(cluster: &StoreCluster, member: usize) {
    let etcdctl = as_user(cluster, member, ROOT);
    etcdctl.run(&["put", "secret", &format!("{member}")]);
    assert_eq!(
        etcdctl.run(&["get", "secret"]),
        format!("secret\n{member}\n")
    );
    assert_eq!(etcdctl.run(&["user", "list"]), "alice\nroot\n");
    assert_eq!(etcdctl.run(&["role", "list"]), "r\nroot\n");
    let token = log_in(cluster, member, "root", "root's").await;
    let app = (Type::Readwrite, "app/".to_owned(), "app0".to_owned());
    let shared = (Type::Read, "shared".to_owned(), String::new());
    assert_eq!(
        permissions(cluster, member, &token, "r").await,
        [app, shared]
    );
    let everything = (Type::Readwrite, String::new(), "\0".to_owned());
    assert_eq!(
        permissions(cluster, member, &token, "root").await,
        [everything]
    );
    etcdctl.refused(
        &["user", "delete", "root"],
        "etcdserver: invalid auth management",
    );
}

/// A role's permissions: type, key and range end. Not from etcdctl, whose versions describe them
/// differently.
async fn permissions(
    cluster: &StoreCluster,
    member: usize,
    token: &str,
    role: &str,
) -> Vec<(Type, String, String)> {
    let get = with_token(
        pb::AuthRoleGetRequest {
            role: role.to_owned(),
        },
        token,
    );
    let role = AuthClient::new(cluster.channel(member))
        .role_get(get)
        .await
        .unwrap()
        .into_inner();
    role.perm
        .iter()
        .map(|perm| (perm.perm_type(), text(&perm.key), text(&perm.range_end)))
        .collect()
}

fn with_token<T>(message: T, token: &str) -> Request<T> {
    let mut request = Request::new(message);
    request
        .metadata_mut()
        .insert("token", token.parse().unwrap());
    request
}

fn as_alice(etcdctl: &Etcdctl, member: usize) {
    let key = format!("app/{member}");
    etcdctl.run(&["put", &key, "v"]);
    assert_eq!(etcdctl.run(&["get", &key]), format!("{key}\nv\n"));
    assert_eq!(etcdctl.run(&["get", "shared"]), "shared\nbefore\n");
    etcdctl.run(&["user", "get", "alice"]);
    let denied = "etcdserver: permission denied";
    etcdctl.refused(&["put", "shared", "mine"], denied);
    etcdctl.refused(&["get", "secret"], denied);
    etcdctl.refused(&["get", "app/", "app1"], denied);
    etcdctl.refused(&["del", "", "--prefix"], denied);
    etcdctl.refused(&["watch", "secret"], denied);
    etcdctl.refused(&["user", "list"], denied);
    etcdctl.refused(&["user", "get", "root"], denied);
    etcdctl.refused(&["role", "add", "x"], denied);
    etcdctl.refused(&["compaction", "1"], denied);
    etcdctl.refused(&["auth", "disable"], denied);
}

fn as_others(cluster: &StoreCluster, member: usize) {
    let anonymous = cluster.etcdctl(&[member]);
    anonymous.refused(&["get", "shared"], "etcdserver: user name is empty");
    anonymous.refused(&["put", "shared", "x"], "etcdserver: user name is empty");
    let wrong = as_user(cluster, member, "alice:wrong");
    wrong.refused(
        &["get", "shared"],
        "etcdserver: authentication failed, invalid user ID or password",
    );
    let unknown = as_user(cluster, member, "bob:bob's");
    unknown.refused(
        &["get", "shared"],
        "etcdserver: authentication failed, invalid user ID or password",
    );
}

async fn tokens_work_everywhere(cluster: &StoreCluster) {
    for issuer in 0..cluster.len() {
        let token = log_in(cluster, issuer, "alice", "alice's").await;
        for member in 0..cluster.len() {
            put_with(cluster, member, &token).await.unwrap();
        }
    }
    let status = put_with(cluster, 0, "lettersletters.1").await.unwrap_err();
    assert_eq!(
        (status.code(), status.message()),
        (Code::Unauthenticated, "etcdserver: invalid auth token")
    );
}

async fn log_in(cluster: &StoreCluster, member: usize, name: &str, password: &str) -> String {
    let login = pb::AuthenticateRequest {
        name: name.to_owned(),
        password: password.to_owned(),
    };
    AuthClient::new(cluster.channel(member))
        .authenticate(login)
        .await
        .unwrap()
        .into_inner()
        .token
}

async fn put_with(cluster: &StoreCluster, member: usize, token: &str) -> Result<(), Status> {
    let put = with_token(
        pb::PutRequest {
            key: "app/token".into(),
            ..Default::default()
        },
        token,
    );
    KvClient::new(cluster.channel(member))
        .put(put)
        .await
        .map(drop)
}

/// A signed token contains the auth revision. After a change, clients need a new token.
async fn a_signed_token_expires_when_auth_changes(cluster: &StoreCluster) {
    let token = log_in(cluster, 0, "alice", "alice's").await;
    assert_eq!(token.split('.').count(), 3, "{token} is not a JWT");
    for member in 0..cluster.len() {
        put_with(cluster, member, &token).await.unwrap();
    }
    let forged = token.split_at(token.len() - 8).0.to_owned() + "AAAAAAAA";
    let status = put_with(cluster, 0, &forged).await.unwrap_err();
    assert_eq!(
        (status.code(), status.message()),
        (Code::Unauthenticated, "etcdserver: invalid auth token")
    );
    as_user(cluster, 1, ROOT).run(&["role", "add", "new"]);
    as_user(cluster, 2, ROOT).run(&["role", "delete", "new"]);
    let status = put_with(cluster, 2, &token).await.unwrap_err();
    let old = "etcdserver: revision of auth store is old";
    assert_eq!(
        (status.code(), status.message()),
        (Code::InvalidArgument, old)
    );
    let renewed = log_in(cluster, 1, "alice", "alice's").await;
    put_with(cluster, 2, &renewed).await.unwrap();
}

fn changes_apply_at_once(cluster: &StoreCluster) {
    let (root, alice) = (as_user(cluster, 0, ROOT), as_user(cluster, 1, ALICE));
    root.run(&["role", "grant-permission", "r", "write", "shared"]);
    alice.refused(&["get", "shared"], "etcdserver: permission denied");
    alice.run(&["put", "shared", "after"]);
    root.run(&["role", "revoke-permission", "r", "shared"]);
    alice.refused(&["put", "shared", "again"], "etcdserver: permission denied");
    root.run(&["user", "revoke-role", "alice", "r"]);
    alice.refused(&["put", "app/x", "again"], "etcdserver: permission denied");
    root.run(&["user", "grant-role", "alice", "r"]);
    alice.run(&["put", "app/x", "again"]);
}
