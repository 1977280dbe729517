//! Tests access control and responses of the agent's server over TLS.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Arc;

use base64::Engine as _;
use k8s_openapi::api::core::v1::Pod;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    SanType,
};
use serde_json::json;
use tokio::sync::watch;

use super::KubeletApi;
use super::session::{Process, Sessions};
use crate::client::access::ClusterAccess;
use crate::io::files::Files;
use crate::kubelet_api::streaming::options::StreamOptions;
use crate::node::usage::driver::{Accounting, UsageMonitor};
use crate::pod::driver::pod_table::PodTable;
use crate::runtime::{RuntimeError, Usage};

struct NoSessions;

impl Accounting for NoSessions {
    fn node(&self) -> Usage {
        Usage::default()
    }

    fn pod(&self, _: &str, _: Option<&str>) -> Option<Usage> {
        None
    }

    fn memory_limits(&self) -> Vec<(u64, u64)> {
        Vec::new()
    }
}

#[async_trait::async_trait]
impl Sessions for NoSessions {
    async fn exec(
        &self,
        pod_uid: &str,
        _: &str,
        _: Vec<String>,
        _: StreamOptions,
    ) -> Result<Process, RuntimeError> {
        Err(RuntimeError::NoSandbox(pod_uid.to_owned()))
    }

    async fn attach(
        &self,
        pod_uid: &str,
        _: &str,
        _: StreamOptions,
    ) -> Result<Process, RuntimeError> {
        Err(RuntimeError::NoSandbox(pod_uid.to_owned()))
    }

    async fn connect(&self, _: &str, _: u16) -> io::Result<tokio::net::TcpStream> {
        Err(io::Error::other("no port"))
    }
}

struct Authority {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    fn new() -> Self {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let pem = params.self_signed(&key).unwrap().pem();
        Self {
            pem,
            issuer: Issuer::new(params, key),
        }
    }

    /// Writes a kubeconfig with a new client certificate.
    fn kubeconfig(&self, path: &Path, name: &str, organization: &str, servers: &[String]) {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params
            .distinguished_name
            .push(DnType::OrganizationName, organization);
        params.subject_alt_names = vec![SanType::IpAddress(IpAddr::V4(Ipv4Addr::LOCALHOST))];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ClientAuth,
            ExtendedKeyUsagePurpose::ServerAuth,
        ];
        let certificate = params.signed_by(&key, &self.issuer).unwrap().pem();
        let embed = |text: &str| base64::engine::general_purpose::STANDARD.encode(text);
        let cluster = |(at, server): (usize, &String)| json!({"name": format!("c{at}"), "cluster": {"server": server, "certificate-authority-data": embed(&self.pem)}});
        let clusters: Vec<_> = servers.iter().enumerate().map(cluster).collect();
        let user = json!({"client-certificate-data": embed(&certificate), "client-key-data": embed(&key.serialize_pem())});
        let file = json!({"apiVersion": "v1", "kind": "Config", "clusters": clusters, "users": [{"name": "u", "user": user}],
                          "contexts": [{"name": "x", "context": {"cluster": "c1", "user": "u"}}], "current-context": "x"});
        std::fs::write(path, file.to_string()).unwrap();
    }
}

/// Sends a request with a new client certificate. Returns status code and body.
async fn get(
    authority: &Authority,
    dir: &Path,
    name: &str,
    organization: &str,
    port: u16,
    path: &str,
) -> (u16, String) {
    let file = dir.join(name);
    authority.kubeconfig(
        &file,
        name,
        organization,
        &[
            "https://unused.invalid".to_owned(),
            format!("https://127.0.0.1:{port}"),
        ],
    );
    let access = ClusterAccess::from_kubeconfig(&file).await.unwrap();
    let mut config = access.servers[0].clone();
    config.default_retry = false;
    let client = kube::Client::try_from(config).unwrap();
    let request = http::Request::get(path)
        .body(kube::client::Body::empty())
        .unwrap();
    let response = client.send(request).await.unwrap();
    let status = response.status().as_u16();
    let body = response.into_body().collect_bytes().await.unwrap();
    (status, String::from_utf8_lossy(&body).into_owned())
}

#[tokio::test]
async fn without_a_review_only_api_servers_have_access() {
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new();
    authority.kubeconfig(
        &dir.path().join("agent"),
        "system:node:n",
        "system:nodes",
        &["https://a.invalid".into(), "https://b.invalid".into()],
    );
    let access = ClusterAccess::from_kubeconfig(&dir.path().join("agent"))
        .await
        .unwrap();
    let urls: Vec<String> = access
        .servers
        .iter()
        .map(|server| server.cluster_url.to_string())
        .collect();
    assert_eq!(
        urls,
        ["https://b.invalid/", "https://a.invalid/"],
        "the current context's server comes first"
    );

    let pod: Pod = serde_json::from_value(json!({
        "metadata": {"name": "p", "namespace": "ns", "uid": "u"}, "spec": {"containers": [{"name": "c"}]},
        "status": {"containerStatuses": [
            {"name": "c", "image": "i", "imageID": "", "ready": false, "restartCount": 0, "state": {"terminated": {"exitCode": 0}}},
            {"name": "d", "image": "i", "imageID": "", "ready": false, "restartCount": 0, "state": {"waiting": {"reason": "ContainerCreating"}}}]}
    }))
    .unwrap();
    let files = Files::new(dir.path().join("data"), dir.path().join("run"));
    let log = files.log(&pod, "c", 0);
    std::fs::create_dir_all(log.parent().unwrap()).unwrap();
    std::fs::write(
        &log,
        "2026-01-01T00:00:00Z stdout F p\n2026-01-01T00:00:00Z stdout F tcp://10.96.0.1:443\n",
    )
    .unwrap();
    let pod_table = Arc::new(PodTable::default());
    let _shown = pod_table.insert(Arc::new(pod));
    let mut anonymous = access.servers[0].clone();
    anonymous.auth_info = kube::config::AuthInfo::default();
    let usage = Arc::new(UsageMonitor::new(
        "n",
        Arc::new(NoSessions),
        pod_table.clone(),
    ));
    let (listen, access) = (([127, 0, 0, 1], 0).into(), watch::channel(access).1);
    let server = KubeletApi::bind(
        listen,
        access,
        pod_table,
        files,
        Arc::new(NoSessions),
        usage,
    )
    .await
    .unwrap();
    let port = server.port();
    let down = tower::service_fn(|_| async {
        Err::<http::Response<kube::client::Body>, _>("no API server")
    });
    let serving =
        tokio::spawn(server.serve(super::Reviewer::new(kube::Client::new(down, "ns"), "n")));

    let as_server = async |path: &str| {
        get(
            &authority,
            dir.path(),
            "kube-apiserver-kubelet-client",
            "x",
            port,
            path,
        )
        .await
    };
    assert_eq!(as_server("/healthz").await, (200, "ok".to_owned()));
    assert!(as_server("/pods").await.1.contains(r#""uid":"u""#));
    assert!(
        as_server("/runningpods/")
            .await
            .1
            .ends_with(r#""items":[]}"#),
        "no container of the pod runs"
    );
    assert_eq!(
        as_server("/containerLogs/ns/p/c").await,
        (200, "p\ntcp://10.96.0.1:443\n".to_owned())
    );
    assert_eq!(
        as_server("/containerLogs/ns/p/c?tailLines=1&follow=true")
            .await
            .1,
        "tcp://10.96.0.1:443\n"
    );
    let waiting = "container \"d\" in pod \"p\" is waiting to start: ContainerCreating".to_owned();
    assert_eq!(as_server("/containerLogs/ns/p/d").await, (400, waiting));
    assert_eq!(as_server("/containerLogs/ns/none/c").await.0, 404);
    for (path, answer) in [
        (
            "/exec/ns/p/c?output=1",
            (
                400,
                "you must specify at least one command for the container",
            ),
        ),
        (
            "/exec/ns/p/c?command=true",
            (400, "you must specify at least 1 of stdin, stdout, stderr"),
        ),
        (
            "/exec/ns/p/c?command=true&output=1",
            (500, "container is in CONTAINER_EXITED state"),
        ),
        ("/attach/ns/none/c?output=1", (404, "pod does not exist")),
        (
            "/portForward/ns/p?port=80",
            (400, "Upgrade request required"),
        ),
        (
            "/connect/ns/p/80",
            (503, "the pod has no running container"),
        ),
    ] {
        assert_eq!(
            as_server(path).await,
            (answer.0, answer.1.to_owned()),
            "{path}"
        );
    }
    for path in [
        "/healthz",
        "/pods",
        "/containerLogs/ns/p/c",
        "/exec/ns/p/c",
        "/connect/ns/p/80",
        "/anything",
    ] {
        for (name, organization) in [
            ("system:node:m", "system:nodes"),
            ("admin", "system:masters"),
            ("kube-apiserver", "x"),
            ("system:masters", "x"),
            (
                "system:serviceaccount:default:robot",
                "system:serviceaccounts",
            ),
        ] {
            let (status, text) = get(&authority, dir.path(), name, organization, port, path).await;
            assert_eq!(
                (status, text.as_str()),
                (503, "no API server has reviewed the request"),
                "{name} requests {path}"
            );
        }
        anonymous.cluster_url = format!("https://127.0.0.1:{port}").parse().unwrap();
        let request = http::Request::get(path)
            .body(kube::client::Body::empty())
            .unwrap();
        let answer = kube::Client::try_from(anonymous.clone())
            .unwrap()
            .send(request)
            .await;
        assert_eq!(answer.unwrap().status(), 401, "{path}");
    }
    serving.abort();
}
