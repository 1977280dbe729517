//! Certificates, verified by real TLS handshakes.

use std::collections::HashMap;
use std::convert::Infallible;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Mutex;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use http_body_util::BodyExt as _;
use kontiki_api::etcdserverpb::{
    RangeResponse, ResponseOp, TxnRequest, TxnResponse, request_op, response_op,
};
use kontiki_api::mvccpb::KeyValue;
use prost::Message as _;
use rustls::{ClientConnection, ServerConnection};
use tonic::body::Body;
use tonic::codegen::Bytes;

use super::*;
use crate::authentication::lineage::Lineage;
use crate::limits::CERTIFICATE_LIFETIME;
use crate::pki::ca::CaKeyPair;
use crate::pki::signer::{CertificateOrder, Usage};

/// A store that handles only the transactions of [`ClusterPki::open`]: read the keys, or create
/// them if absent.
#[derive(Clone, Default)]
struct Store(Arc<Mutex<HashMap<Bytes, Bytes>>>);

impl Store {
    fn txn(&self, txn: TxnRequest) -> TxnResponse {
        let mut keys = self.0.lock().unwrap();
        let succeeded = txn
            .compare
            .iter()
            .all(|absent| !keys.contains_key(&absent.key));
        let ops = if succeeded { txn.success } else { txn.failure };
        let mut responses = Vec::new();
        for op in ops {
            match op.request.unwrap() {
                request_op::Request::RequestPut(put) => drop(keys.insert(put.key, put.value)),
                request_op::Request::RequestRange(range) => {
                    let kv = keys.get(&range.key).map(|value| KeyValue {
                        value: value.clone(),
                        ..KeyValue::default()
                    });
                    let range = RangeResponse {
                        kvs: Vec::from_iter(kv),
                        ..RangeResponse::default()
                    };
                    responses.push(ResponseOp {
                        response: Some(response_op::Response::ResponseRange(range)),
                    });
                }
                other => panic!("unexpected {other:?}"),
            }
        }
        TxnResponse {
            succeeded,
            responses,
            ..TxnResponse::default()
        }
    }
}

impl tower::Service<http::Request<Body>> for Store {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let store = self.clone();
        Box::pin(async move {
            let body = request.into_body().collect().await.unwrap().to_bytes();
            let answer = store
                .txn(TxnRequest::decode(&body[5..]).unwrap())
                .encode_to_vec();
            let mut frame = vec![0];
            frame.extend(u32::try_from(answer.len()).unwrap().to_be_bytes());
            frame.extend(answer);
            let mut trailers = http::HeaderMap::new();
            trailers.insert("grpc-status", "0".parse().unwrap());
            let body = http_body_util::Full::new(Bytes::from(frame))
                .with_trailers(async { Some(Ok(trailers)) });
            let response = http::Response::builder().header("content-type", "application/grpc");
            Ok(response.body(Body::new(body)).unwrap())
        })
    }
}

async fn open(store: &Store, folder: &Path) -> ClusterPki {
    ClusterPki::open(
        KvClient::new(store.clone()),
        &folder.join("pki"),
        CERTIFICATE_LIFETIME,
    )
    .await
    .unwrap()
}

fn fixed(identity: &Identity) -> Arc<RenewingCertificate> {
    let identity = identity.clone();
    RenewingCertificate::new(move || Ok(identity.clone())).unwrap()
}

fn serving(pki: &ClusterPki, identity: &Identity) -> ServerConfig {
    pki.server_tls(fixed(identity)).unwrap()
}

fn asking(pki: &ClusterPki, identity: &Identity) -> ClientConfig {
    client(pki, fixed(identity))
}

fn client(pki: &ClusterPki, identity: Arc<RenewingCertificate>) -> ClientConfig {
    let mut tls = kontiki_tls::client(of_servers(pki.roots().unwrap()), None);
    tls.client_auth_cert_resolver = identity;
    tls
}

#[track_caller]
fn assert_refused<T>(result: Result<T, impl std::fmt::Debug>, why: &str) {
    let error = format!("{:?}", result.err());
    assert!(error.contains(why), "{error}");
}

/// Runs a handshake in memory and returns the server's side.
fn handshake(
    server: ServerConfig,
    client: ClientConfig,
    name: &str,
) -> Result<ServerConnection, rustls::Error> {
    let name = rustls_pki_types::ServerName::try_from(name.to_owned()).unwrap();
    let mut client = ClientConnection::new(Arc::new(client), name)?;
    let mut server = ServerConnection::new(Arc::new(server))?;
    while client.is_handshaking() || server.is_handshaking() {
        let mut wire = Vec::new();
        client.write_tls(&mut wire).unwrap();
        server.read_tls(&mut wire.as_slice()).unwrap();
        server.process_new_packets()?;
        wire.clear();
        server.write_tls(&mut wire).unwrap();
        client.read_tls(&mut wire.as_slice()).unwrap();
        client.process_new_packets()?;
    }
    Ok(server)
}

#[tokio::test]
async fn servers_with_the_same_store_share_a_ca() {
    let store = Store::default();
    let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (first, second) = (
        open(&store, one.path()).await,
        open(&store, two.path()).await,
    );
    assert_eq!(first.ca_pem(), second.ca_pem());

    let admin = first.issue_admin().unwrap();
    let tls = second.api_tls(vec![], vec![]).unwrap();
    let connection = handshake(tls, asking(&first, &admin), "127.0.0.1").unwrap();
    let user = second
        .authenticator()
        .authenticate(
            &http::HeaderMap::new(),
            connection.peer_certificates().unwrap(),
            0,
        )
        .unwrap();
    assert_eq!(user.name, "kubernetes-admin");
    assert!(user.groups.iter().any(|group| group == MASTERS));
}

#[tokio::test]
async fn a_new_store_is_seeded_from_the_cache() {
    let folder = tempfile::tempdir().unwrap();
    let before = open(&Store::default(), folder.path()).await;
    let after = open(&Store::default(), folder.path()).await;
    assert_eq!(before.ca_pem(), after.ca_pem());
    for name in ["ca.crt", "ca.key", "sa.key"] {
        let mode = std::fs::metadata(folder.path().join("pki").join(name))
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600, "{name}");
    }
}

#[tokio::test]
async fn serving_certificates_contain_all_names_of_an_api_server() {
    let folder = tempfile::tempdir().unwrap();
    let pki = open(&Store::default(), folder.path()).await;
    let hosts = ["host.example".to_owned(), "bad name".to_owned()];
    let server = issue_server(&pki.ca, &hosts, &["192.0.2.7".parse().unwrap()]).unwrap();
    let admin = pki.issue_admin().unwrap();
    let names = [
        "127.0.0.1",
        "::1",
        "localhost",
        "kubernetes.default.svc.cluster.local",
        "10.96.0.1",
        "192.0.2.7",
        "host.example",
    ];
    for name in names {
        let done = handshake(serving(&pki, &server), asking(&pki, &admin), name);
        assert!(done.is_ok(), "{name}: {:?}", done.err());
    }
    let elsewhere = handshake(serving(&pki, &server), asking(&pki, &admin), "192.0.2.8");

    assert_refused(elsewhere, "NotValidForName");
}

#[tokio::test]
async fn client_certificates_are_optional_but_verified() {
    let folder = tempfile::tempdir().unwrap();
    let pki = open(&Store::default(), folder.path()).await;
    let tls = || pki.api_tls(vec![], vec![]).unwrap();
    let anonymous = kontiki_tls::client(of_servers(pki.roots().unwrap()), None);
    let connection = handshake(tls(), anonymous, "localhost").unwrap();
    assert!(connection.peer_certificates().is_none());

    let other = tempfile::tempdir().unwrap();
    let stranger = open(&Store::default(), other.path())
        .await
        .issue_admin()
        .unwrap();
    let forged = handshake(tls(), asking(&pki, &stranger), "localhost");
    assert_refused(forged, "BadSignature");
}

#[tokio::test]
async fn agent_certificates_work_for_servers_and_clients() {
    let folder = tempfile::tempdir().unwrap();
    let pki = open(&Store::default(), folder.path()).await;
    let agent = pki.issue_agent("node-a").unwrap();
    let server = pki.agent_client_tls().unwrap();
    handshake(serving(&pki, &agent), server, &agent_server_name("node-a")).unwrap();
    let asked = handshake(
        pki.api_tls(vec![], vec![]).unwrap(),
        asking(&pki, &agent),
        "localhost",
    )
    .unwrap();
    let certificates = asked.peer_certificates().unwrap();
    let user = pki
        .authenticator()
        .authenticate(&http::HeaderMap::new(), certificates, 0)
        .unwrap();

    assert_eq!(
        (user.name.as_str(), user.groups[0].as_str()),
        ("system:node:node-a", NODES)
    );
}

#[tokio::test]
async fn no_name_passes_for_that_of_another_node() {
    let folder = tempfile::tempdir().unwrap();
    let pki = open(&Store::default(), folder.path()).await;

    for node in ["*", "VICTIM"] {
        assert!(matches!(pki.issue_agent(node), Err(PkiError::NodeName(_))));

        // An older release has issued these.
        let subject = Subject {
            name: &user::of_node(node),
            dns_names: &[agent_server_name(node)],
            ..Subject::default()
        };
        let impostor = serving(&pki, &pki.ca.issue(&subject).unwrap());
        let client = pki.agent_client_tls().unwrap();
        let done = handshake(impostor, client, &agent_server_name("victim"));
        assert_refused(done, "NotValidForName");
    }
}

#[tokio::test]
async fn a_certificate_that_hides_a_group_from_older_releases_logs_nobody_in() {
    use rcgen::DnType::{CommonName, CustomDnType, OrganizationName};

    let keys = ClusterKeys::create().unwrap();
    let CaKeyPair { cert, key } = keys.authority();
    let ca_key = rcgen::KeyPair::from_pem(&key).unwrap();
    let issuer = rcgen::Issuer::from_ca_cert_pem(&cert, ca_key).unwrap();
    let pki = ClusterPki::from_keys(keys, CERTIFICATE_LIFETIME).unwrap();

    let user_of = |name: &str, hidden_group: &str| {
        let mut params = rcgen::CertificateParams::default();
        let hidden = rcgen::DnValue::TeletexString(hidden_group.try_into().unwrap());
        params.distinguished_name.push(CommonName, name);
        params.distinguished_name.push(OrganizationName, NODES);
        params
            .distinguished_name
            .push(CustomDnType(vec![2, 5, 4, 10]), hidden);

        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let chain = [params.signed_by(&key, &issuer).unwrap().into()];
        let user = pki
            .authenticator()
            .authenticate(&http::HeaderMap::new(), &chain, 0);
        user.map(|user| user.groups).map_err(|error| error.code)
    };

    assert_eq!(user_of("system:node:a", MASTERS), Err(401));
    assert_eq!(user_of("ann", "dev_ops").unwrap()[..2], [NODES, "dev_ops"]);
}

#[tokio::test]
async fn kubeconfigs_are_valid_and_private() {
    let folder = tempfile::tempdir().unwrap();
    let pki = open(&Store::default(), folder.path()).await;
    let servers = [
        "https://127.0.0.1:6443".to_owned(),
        "https://127.0.0.1:6444".to_owned(),
    ];
    let text = pki.admin_kubeconfig(&servers).unwrap();
    let path = folder.path().join("admin.conf");
    write_private(&path, "older").unwrap();
    write_private(&path, &text).unwrap();
    let config = kube::config::Kubeconfig::read_from(&path).unwrap();
    assert_eq!(config.current_context.as_deref(), Some("kontiki"));
    assert_eq!(config.contexts.len(), 2);
    assert_eq!(
        config.clusters[1]
            .cluster
            .as_ref()
            .unwrap()
            .server
            .as_deref(),
        Some("https://127.0.0.1:6444")
    );

    let options = kube::config::KubeConfigOptions::default();
    let loaded = kube::Config::from_custom_kubeconfig(config, &options)
        .await
        .unwrap();
    assert_eq!(loaded.cluster_url.to_string(), "https://127.0.0.1:6443/");
    assert_eq!(
        std::fs::metadata(&path).unwrap().permissions().mode() & 0o777,
        0o600
    );
}

/// Agents choose their node names, and could otherwise impersonate an API server.
#[tokio::test]
async fn agent_certificates_are_valid_for_their_node_only() {
    let folder = tempfile::tempdir().unwrap();
    let pki = open(&Store::default(), folder.path()).await;
    let (key_pem, request) = request().unwrap();
    let cert_pem = pki.grant_agent("api.example", &request).unwrap();
    let (agent, admin) = (Identity { cert_pem, key_pem }, pki.issue_admin().unwrap());
    assert!(
        handshake(
            serving(&pki, &agent),
            asking(&pki, &admin),
            &agent_server_name("api.example")
        )
        .is_ok()
    );

    for name in ["api.example", "localhost", "127.0.0.1", API_SERVER_NAME] {
        let done = handshake(serving(&pki, &agent), asking(&pki, &admin), name);
        assert_refused(done, "NotValidForName");
    }
}

#[tokio::test]
async fn the_next_handshake_renews_a_due_certificate() {
    let folder = tempfile::tempdir().unwrap();
    let pki = open(&Store::default(), folder.path()).await;
    let short = CertificateAuthority::new(&ca::CaKeyPair::create("x").unwrap(), "", Duration::ZERO)
        .unwrap();
    let due = short
        .issue(&Subject {
            name: "a",
            ..Subject::default()
        })
        .unwrap();
    let issued = Arc::new(Mutex::new(0));
    let (count, lasting) = (issued.clone(), pki.issue_admin().unwrap());
    let renewing = RenewingCertificate::new(move || {
        let mut count = count.lock().unwrap();
        *count += 1;
        Ok(if *count == 1 {
            due.clone()
        } else {
            lasting.clone()
        })
    });
    let renewing = renewing.unwrap();
    for _ in 0..3 {
        handshake(
            pki.api_tls(vec![], vec![]).unwrap(),
            client(&pki, renewing.clone()),
            "localhost",
        )
        .unwrap();
    }

    assert_eq!(
        *issued.lock().unwrap(),
        2,
        "one initial certificate and one renewal"
    );
}

#[test]
fn server_keys_are_readable_by_their_owner_only() {
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path().join("a/pki");
    let keys = ServerKeys::open(&folder).unwrap();
    let store = store::StorePki::new(&keys, &folder, CERTIFICATE_LIFETIME).unwrap();
    store.write_member(&["a".to_owned()], &[]).unwrap();
    store.write_client().unwrap();
    let key = || {
        std::fs::read_to_string(store.files().client)
            .unwrap()
            .split_once("BEGIN PRIVATE")
            .unwrap()
            .1
            .to_owned()
    };
    let before = key();
    store.write_client().unwrap();
    assert_eq!(key(), before, "renewal keeps the key");
    assert_eq!(
        ServerKeys::open(&folder).unwrap().store.cert,
        keys.store.cert
    );

    let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!((mode(&dir.path().join("a")), mode(&folder)), (0o700, 0o700));
    let files: Vec<PathBuf> = std::fs::read_dir(&folder)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    assert_eq!(files.len(), 7, "{files:?}");

    for file in files {
        assert_eq!(mode(&file), 0o600, "{}", file.display());
    }
}

#[tokio::test]
async fn requested_certificates_keep_all_groups_of_the_subject() {
    let folder = tempfile::tempdir().unwrap();
    let pki = open(&Store::default(), folder.path()).await;
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let mut params =
        rcgen::CertificateParams::new(["ann.example".to_owned(), "10.0.0.1".to_owned()]).unwrap();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params
        .distinguished_name
        .push(rcgen::DnType::OrganizationName, "dev");
    // Another type to rcgen, so that it does not replace the first.
    params
        .distinguished_name
        .push(rcgen::DnType::CustomDnType(vec![2, 5, 4, 10]), "ops");
    params
        .distinguished_name
        .push(rcgen::DnType::CommonName, "ann");
    let order = CertificateOrder {
        request_pem: params
            .serialize_request(&key)
            .unwrap()
            .pem()
            .unwrap()
            .into_bytes(),
        usages: vec![Usage::DigitalSignature, Usage::ClientAuth],
        lifetime: Duration::from_secs(3600),
        epoch: None,
    };
    let identity = Identity {
        cert_pem: pki.signer().sign(&order, Lineage::NONE).unwrap(),
        key_pem: key.serialize_pem(),
    };
    let connection = handshake(
        pki.api_tls(vec![], vec![]).unwrap(),
        asking(&pki, &identity),
        "127.0.0.1",
    )
    .unwrap();
    let certificates = connection.peer_certificates().unwrap();
    let user = pki
        .authenticator()
        .authenticate(&http::HeaderMap::new(), certificates, 0)
        .unwrap();
    assert_eq!(
        (user.name.as_str(), &user.groups[..2]),
        ("ann", &["dev".to_owned(), "ops".to_owned()][..])
    );
    let certificate = kontiki_tls::x509::Certificate::parse(&certificates[0]).unwrap();
    assert_eq!(certificate.names.dns_names, ["ann.example"]);
    assert_eq!(certificate.names.addresses, [IpAddr::from([10, 0, 0, 1])]);
    let backdating_s = 300;
    assert_eq!(
        certificate.not_after_s - certificate.not_before_s,
        backdating_s + 3600
    );

    let mut forged = order;
    let end = forged.request_pem.len() - 60;
    forged.request_pem[end] ^= 1;
    assert_refused(pki.signer().sign(&forged, Lineage::NONE), "X.509");
}

/// The keys after each step of a rotation, and before the first.
fn steps(changes: [fn(&mut ClusterKeys); 3]) -> Vec<ClusterPki> {
    let mut all = vec![ClusterKeys::create().unwrap()];
    for change in changes {
        all.push(all[all.len() - 1].clone());
        change(all.last_mut().unwrap());
    }
    all.into_iter()
        .map(|keys| ClusterPki::from_keys(keys, CERTIFICATE_LIFETIME).unwrap())
        .collect()
}

#[test]
fn a_retired_ca_admits_no_client_but_still_verifies_servers() {
    let add = |keys: &mut ClusterKeys| keys.add_authority().unwrap();
    let all = steps([
        add,
        ClusterKeys::switch_authority,
        ClusterKeys::retire_authority,
    ]);
    let connects = |server: &ClusterPki, truster: &ClusterPki, issuer: &ClusterPki| {
        let client = asking(truster, &issuer.issue_admin().unwrap());
        handshake(server.api_tls(vec![], vec![]).unwrap(), client, "localhost").is_ok()
    };
    for pair in all.windows(2) {
        assert!(connects(&pair[0], &pair[1], &pair[1]) && connects(&pair[1], &pair[0], &pair[0]));
    }

    assert!(connects(&all[3], &all[0], &all[3]));
    assert!(!connects(&all[3], &all[0], &all[0]));
}

#[test]
fn a_token_is_valid_from_one_step_of_a_rotation_to_the_next() {
    let add = |keys: &mut ClusterKeys| keys.add_token_key().unwrap();
    let all = steps([
        add,
        ClusterKeys::switch_token_key,
        ClusterKeys::retire_token_key,
    ]);
    let keys = Vec::from_iter(all.iter().map(ClusterPki::signing_key));
    let request = crate::authentication::token::TokenRequest {
        namespace: "team".to_owned(),
        service_account: "robot".to_owned(),
        expiration_s: 600,
        ..Default::default()
    };
    let [old, new] = [1, 2].map(|step| keys[step].mint(&request, 0, "id").unwrap().0);
    let accepted =
        |token: &str| Vec::from_iter(keys.iter().map(|key| key.verify(token, 1).is_ok()));

    assert_eq!(
        [accepted(&old), accepted(&new)],
        [[true, true, true, false], [false, true, true, true]]
    );
    assert_eq!(
        keys[3].verify(&keys[2].reissue(&old).unwrap(), 1),
        keys[0].verify(&old, 1)
    );
    assert_eq!(keys[2].reissue(&new), None);
    assert_eq!(keys[2].key_set()["keys"].as_array().unwrap().len(), 2);
}
