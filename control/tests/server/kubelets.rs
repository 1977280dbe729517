//! What a stock kubelet does to join: the test plays its part. `cargo xtask kubelet-test` runs the
//! real one.

use k8s_openapi::ByteString;
use kontiki_auth::pki;
use kontiki_auth::pki::Identity;
use kontiki_control::join::{JoinToken, Role};
use kontiki_eventually::eventually;
use kube::Client;
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value, json};

use crate::support::Cluster;
use crate::support::https::Server;
use crate::support::world::{call, client, create};

const REQUESTS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
const SECRETS: &str = "/api/v1/namespaces/kube-system/secrets";
const CLIENT: (&str, &str) = ("kubernetes.io/kube-apiserver-client-kubelet", "client auth");
const SERVING: (&str, &str) = ("kubernetes.io/kubelet-serving", "server auth");

struct Api {
    admin: Client,
    config: kube::Config,
    _cluster: Cluster,
}

impl Api {
    async fn start() -> Self {
        let cluster = Cluster::start(true);
        let file = kube::config::Kubeconfig::read_from(&cluster.kubeconfig).unwrap();
        let config = kube::Config::from_custom_kubeconfig(file, &Default::default())
            .await
            .unwrap();
        Self {
            admin: Client::try_from(config.clone()).unwrap(),
            config,
            _cluster: cluster,
        }
    }

    fn with_token(&self, token: String) -> Client {
        let auth_info = kube::config::AuthInfo {
            token: Some(token.into()),
            ..Default::default()
        };
        let mut config = self.config.clone();
        config.auth_info = auth_info;
        Client::try_from(config).unwrap()
    }

    async fn with_certificate(&self, identity: &Identity) -> Client {
        let path = "/api/v1/namespaces/default/configmaps/kube-root-ca.crt";
        eventually("the CA is published", async || {
            call(&self.admin, "GET", path, Value::Null).await.0 == 200
        })
        .await;
        let authority =
            call(&self.admin, "GET", path, Value::Null).await.1["data"]["ca.crt"].take();

        let url = [self.config.cluster_url.to_string()];
        client(&pki::kubeconfig(
            authority.as_str().unwrap(),
            "node",
            identity,
            &url,
        ))
        .await
    }

    /// Asks for a certificate of this node. Only serving certificates get an administrator's
    /// approval.
    async fn request(&self, asker: &Client, node: &str, purpose: (&str, &str)) -> Identity {
        let is_serving = purpose == SERVING;
        let (key, request) = signing_request(node, purpose);
        let created = create(asker, REQUESTS, request).await;
        let path = format!(
            "{REQUESTS}/{}",
            created["metadata"]["name"].as_str().unwrap()
        );
        if is_serving {
            let approval =
                json!({"status": {"conditions": [{"type": "Approved", "status": "True"}]}});
            assert_eq!(
                call(&self.admin, "PATCH", &format!("{path}/approval"), approval)
                    .await
                    .0,
                200
            );
        }

        let issued =
            async || call(asker, "GET", &path, Value::Null).await.1["status"]["certificate"].take();
        eventually("the certificate is issued", async || {
            issued().await.is_string()
        })
        .await;
        let ByteString(certificate) = serde_json::from_value(issued().await).unwrap();
        Identity {
            cert_pem: String::from_utf8(certificate).unwrap(),
            key_pem: key.serialize_pem(),
        }
    }
}

fn signing_request(node: &str, (signer, usage): (&str, &str)) -> (KeyPair, Value) {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let names = Vec::from_iter((signer == SERVING.0).then(|| "machine".to_owned()));
    let mut params = CertificateParams::new(names).unwrap();
    params.distinguished_name = DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::OrganizationName, "system:nodes");
    params
        .distinguished_name
        .push(DnType::CommonName, format!("system:node:{node}"));

    let pem = params.serialize_request(&key).unwrap().pem().unwrap();
    let request = ByteString(pem.into());
    let spec =
        json!({"signerName": signer, "usages": ["digital signature", usage], "request": request});
    (
        key,
        json!({"metadata": {"generateName": "csr-"}, "spec": spec}),
    )
}

async fn code(client: &Client, path: &str) -> Option<u16> {
    let request = http::Request::get(path)
        .body(kube::client::Body::empty())
        .unwrap();
    Some(client.send(request).await.ok()?.status().as_u16())
}

#[tokio::test]
async fn a_kubelet_joins_with_a_token_renews_and_needs_a_new_token_after_its_deletion() {
    let api = Api::start().await;
    let token = JoinToken::create([0; 32], &mut rand::rng());
    create(&api.admin, SECRETS, token.object(Role::Agent, None, "")).await;
    let joiner = api.with_token(token.bootstrap());
    eventually("the token may ask", async || {
        code(&joiner, REQUESTS).await == Some(200)
    })
    .await;
    assert_eq!(code(&joiner, "/api/v1/nodes").await, Some(403));

    for _ in 0..2 {
        let newer = JoinToken::create([0; 32], &mut rand::rng());
        create(&api.admin, SECRETS, newer.object(Role::Agent, None, "")).await;
        let kubelet = api.with_token(newer.bootstrap());
        let first = api
            .with_certificate(&api.request(&kubelet, "n", CLIENT).await)
            .await;
        create(&first, "/api/v1/nodes", json!({"metadata": {"name": "n"}})).await;
        let renewed = api
            .with_certificate(&api.request(&first, "n", CLIENT).await)
            .await;
        assert_eq!(code(&renewed, "/api/v1/nodes/n").await, Some(200));

        call(&api.admin, "DELETE", "/api/v1/nodes/n", Value::Null).await;
        for node in [first, renewed] {
            eventually("the node is refused", async || {
                code(&node, "/version").await == Some(401)
            })
            .await;
        }

        let (code, status) = call(&kubelet, "POST", REQUESTS, signing_request("n", CLIENT).1).await;
        assert_eq!(code, 403);
        assert!(
            status.to_string().contains("the Node n was deleted after"),
            "{status}"
        );
    }

    assert_eq!(
        code(
            &api.with_token(format!("{}.{}", token.id, "0".repeat(16))),
            REQUESTS
        )
        .await,
        Some(401)
    );
    let escalation = json!({"stringData": {"auth-extra-groups": "system:masters"}});
    assert_eq!(
        call(
            &api.admin,
            "PATCH",
            &format!("{SECRETS}/bootstrap-token-{}", token.id),
            escalation
        )
        .await
        .0,
        200
    );
    assert_eq!(code(&joiner, "/version").await, Some(401));
}

#[tokio::test]
async fn a_serving_certificate_is_accepted_only_for_its_node() {
    let api = Api::start().await;
    let Identity { cert_pem, key_pem } = api.request(&api.admin, "own", SERVING).await;
    let chain = vec![CertificateDer::from_pem_slice(cert_pem.as_bytes()).unwrap()];
    let key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes()).unwrap();
    let signed = Server::start().with_tls(
        rustls::ServerConfig::builder_with_provider(kontiki_tls::provider())
            .with_safe_default_protocol_versions()
            .expect("the provider has these versions")
            .with_no_client_auth()
            .with_single_cert(chain, key)
            .unwrap(),
    );
    let self_signed = Server::start();

    let nodes = [
        ("own", signed.port, true),
        ("other", signed.port, false),
        ("unsigned", self_signed.port, false),
    ];
    [signed, self_signed]
        .into_iter()
        .for_each(|kubelet| kubelet.answer(|_, _| json!("ok")));
    for (name, port, is_accepted) in nodes {
        let status = json!({
            "addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
            "daemonEndpoints": {"kubeletEndpoint": {"Port": port}},
        });
        create(
            &api.admin,
            "/api/v1/nodes",
            json!({"metadata": {"name": name}, "status": status}),
        )
        .await;

        let (_, answer) = call(
            &api.admin,
            "GET",
            &format!("/api/v1/nodes/{name}/proxy/healthz"),
            Value::Null,
        )
        .await;
        let is_refused = answer["message"]
            .as_str()
            .is_some_and(|why| why.contains("invalid peer certificate"));
        assert_eq!(
            (answer == "ok", is_refused),
            (is_accepted, !is_accepted),
            "{name}: {answer}"
        );
    }
}
