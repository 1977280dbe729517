//! A revocation reaches what was issued to a user or requested by it, without a list.

use k8s_openapi::ByteString;
use kontiki_auth::authentication::certificate::Certificate;
use kontiki_auth::authentication::revoked::Target;
use kontiki_auth::authentication::user::{ADMINISTRATOR, MASTERS};
use kontiki_auth::pki::{self, Identity};
use kontiki_control::apiserver::revocation::records;
use kontiki_control::server::outdated_servers;
use kontiki_eventually::eventually;
use kube::Client;
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};
use serde_json::{Value, json};

use super::refusal;
use crate::support::world::{TIMEOUT, World, call, client, create};

const ACCOUNTS: &str = "/api/v1/namespaces/default/serviceaccounts";
const REQUESTS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";

/// A cluster whose accounts `first` and `second` may do anything.
async fn start() -> (World, Client) {
    // With controllers, which sign the requests.
    let world = World::configured(1, |_| {}).await;
    let admin = world.admin(0).await;
    for name in ["first", "second"] {
        create(&admin, ACCOUNTS, json!({"metadata": {"name": name}})).await;
    }

    let binding = json!({
        "metadata": {"name": "accounts"},
        "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "Group", "name": "system:serviceaccounts:default"}],
    });
    let bindings = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings";
    create(&admin, bindings, binding).await;
    (world, admin)
}

/// As `kontiki kubeconfig` does it, but not listed.
async fn issue(world: &World, name: &str) -> Identity {
    let target = Target::User(name.to_owned());
    let epoch = records::epoch(&world.storage(), &target).await.unwrap();
    let keys = world.servers[0].pki();
    keys.issue_user(name, &[MASTERS], Some(epoch), None)
        .unwrap()
}

async fn with_certificate(world: &World, identity: &Identity) -> Client {
    let authority = world.servers[0].pki().ca_pem();
    client(&pki::kubeconfig(authority, "user", identity, &world.url(0))).await
}

async fn with_token(world: &World, requester: &Client, account: &str) -> Client {
    let path = format!("{ACCOUNTS}/{account}/token");
    let answer = create(requester, &path, json!({"spec": {}})).await;

    let kubeconfig = world.servers[0].admin_kubeconfig(&world.url(0)).unwrap();
    let mut kubeconfig: Value = json!(kube::config::Kubeconfig::from_yaml(&kubeconfig).unwrap());
    kubeconfig["users"][0]["user"] = json!({"token": answer["status"]["token"]});
    client(&kubeconfig.to_string()).await
}

/// A signing request that waits for its approval.
struct Request {
    path: String,
    key: KeyPair,
}

impl Request {
    async fn create(requester: &Client, user: &str) -> Self {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, user);
        let pem = params.serialize_request(&key).unwrap().pem().unwrap();

        let spec = json!({
            "signerName": "kubernetes.io/kube-apiserver-client",
            "usages": ["client auth"],
            "request": ByteString(pem.into()),
        });
        let request = json!({"metadata": {"generateName": "csr-"}, "spec": spec});
        let created = create(requester, REQUESTS, request).await;
        let path = format!(
            "{REQUESTS}/{}",
            created["metadata"]["name"].as_str().unwrap()
        );
        Self { path, key }
    }

    async fn approve(self, world: &World) -> Client {
        let admin = world.admin(0).await;
        let approval = json!({"status": {"conditions": [{"type": "Approved", "status": "True"}]}});
        let path = format!("{}/approval", self.path);
        assert_eq!(call(&admin, "PATCH", &path, approval).await.0, 200);

        let issued = async || {
            let (_, mut request) = call(&admin, "GET", &self.path, Value::Null).await;
            request["status"]["certificate"].take()
        };
        eventually("the certificate is issued", async || {
            issued().await.is_string()
        })
        .await;

        let ByteString(certificate) = serde_json::from_value(issued().await).unwrap();
        let identity = Identity {
            cert_pem: String::from_utf8(certificate).unwrap(),
            key_pem: self.key.serialize_pem(),
        };
        with_certificate(world, &identity).await
    }
}

async fn assert_accepted(clients: &[(&str, Client)]) {
    for (what, client) in clients {
        let (code, _) = call(client, "GET", "/api", Value::Null).await;
        assert_eq!(code, 200, "{what}");
    }
}

async fn await_refusal(clients: &[(&str, Client)]) {
    for (what, client) in clients {
        eventually(what, async || refusal(client).await.is_some()).await;
    }
}

/// Ann's certificate, and all that can come from it or bear her name.
async fn credentials_of_ann(world: &World, admin: &Client) -> Vec<(&'static str, Client)> {
    let ann = with_certificate(world, &issue(world, "ann").await).await;
    let token = with_token(world, &ann, "first").await;
    let chained = with_token(world, &token, "second").await;
    let renamed = Request::create(&chained, "bob").await.approve(world).await;
    let signed = Request::create(admin, "ann").await.approve(world).await;

    vec![
        ("her kubeconfig", ann),
        ("her token", token),
        ("the token from her token", chained),
        ("the certificate from that token", renamed),
        ("the certificate that was signed for her", signed),
    ]
}

#[tokio::test]
async fn a_revoked_user_loses_all_that_she_has_got_or_requested_until_then() {
    let (world, admin) = start().await;
    let others = [
        (
            "another token of the account",
            with_token(&world, &admin, "first").await,
        ),
        (
            "bob",
            with_certificate(&world, &issue(&world, "bob").await).await,
        ),
    ];

    // The second round begins right after a revocation.
    for _ in 0..2 {
        let hers = credentials_of_ann(&world, &admin).await;
        assert_accepted(&hers).await;
        let pending = Request::create(&hers[0].1, "eve").await;

        records::revoke_user(&world.storage(), "ann").await.unwrap();

        await_refusal(&hers).await;
        await_refusal(&[("what is approved later", pending.approve(&world).await)]).await;
        assert_accepted(&others).await;
    }
    world.stop().await;
}

#[tokio::test]
async fn a_revoked_certificate_ends_its_tokens_and_their_watches() {
    let (world, admin) = start().await;
    let lost = issue(&world, "ann").await;
    let thief = with_certificate(&world, &lost).await;
    let token = with_token(&world, &thief, "first").await;

    let watch = http::Request::get(format!("{ACCOUNTS}?watch=true"));
    let watch = watch.body(kube::client::Body::empty()).unwrap();
    let watch = token.send(watch).await.unwrap();
    assert_eq!(watch.status(), 200);

    let certificate = Certificate::from_pem(lost.cert_pem.as_bytes()).unwrap();
    records::revoke(&world.storage(), &certificate)
        .await
        .unwrap();
    await_refusal(&[("the token", token)]).await;

    create(&admin, ACCOUNTS, json!({"metadata": {"name": "later"}})).await;
    let events = tokio::time::timeout(TIMEOUT, watch.into_body().collect_bytes());
    let events = events.await.expect("the watch ends").unwrap();
    assert!(!String::from_utf8_lossy(&events).contains("later"));
    world.stop().await;
}

#[tokio::test]
async fn a_server_learns_that_its_own_certificate_is_revoked() {
    let world = World::single().await;
    let (server, storage) = (&world.servers[0], world.storage());
    let earlier = with_certificate(&world, &server.issue_own_admin().unwrap()).await;
    let latest = with_certificate(&world, &server.issue_own_admin().unwrap()).await;

    records::revoke_user(&storage, ADMINISTRATOR).await.unwrap();
    let revoked = tokio::time::timeout(TIMEOUT, server.own_admin_revoked());
    revoked.await.unwrap();

    let next = with_certificate(&world, &server.issue_own_admin().unwrap()).await;
    await_refusal(&[("the earlier", earlier), ("the latest", latest)]).await;
    assert_accepted(&[("the next", next)]).await;
    world.stop().await;
}

#[tokio::test]
async fn a_server_that_registers_as_older_releases_do_is_outdated() {
    const ADDRESS: &str = "127.0.0.1:1";
    let world = World::single().await;
    let storage = world.storage();
    let servers = "/kontiki/servers/";
    eventually("the server has registered", async || {
        !storage
            .range(servers, servers, 0, 0)
            .await
            .unwrap()
            .items
            .is_empty()
    })
    .await;
    assert!(outdated_servers(&storage).await.unwrap().is_empty());

    let key = format!("{servers}{ADDRESS}");
    storage.create(key, ADDRESS, &[], 600).await.unwrap();
    assert_eq!(outdated_servers(&storage).await.unwrap(), [ADDRESS]);
    world.stop().await;
}
