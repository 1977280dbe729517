//! Rights and credentials that controllers give: rules of aggregated roles, client certificates and
//! tokens of Secrets, each used by kubectl. And tokens of an OpenID Connect provider.
//!
//! xtask: slow, guard

use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use kontiki_auth::authentication::{jwks, provider};
use serde_json::{Value, json};

use crate::support::Cluster;

#[test]
fn labelled_roles_extend_the_default_roles() {
    let cluster = Cluster::start(true);
    let kubectl = cluster.kubectl();
    let role = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole",
        "metadata": {"name": "templates", "labels": {"rbac.authorization.k8s.io/aggregate-to-edit": "true"}},
        "rules": [{"apiGroups": [""], "resources": ["podtemplates"], "verbs": ["create"]}],
    });
    kubectl.input(&role.to_string()).run(&["create", "-f", "-"]);
    kubectl.run(&[
        "create",
        "rolebinding",
        "ann",
        "--clusterrole=admin",
        "--user=ann",
    ]);
    cluster.wait("ann has the rights of both roles", || {
        let may = |verb: &str, resource: &str| {
            kubectl.succeeds(&["auth", "can-i", verb, resource, "--as=ann"])
        };
        may("create", "podtemplates") && may("get", "pods")
    });
}

#[test]
fn an_approved_request_gets_a_client_certificate() {
    let cluster = Cluster::start(true);
    let kubectl = cluster.kubectl();
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params
        .distinguished_name
        .push(rcgen::DnType::CommonName, "ann");
    let request = |name: &str| {
        let pem = params.serialize_request(&key).unwrap().pem().unwrap();
        json!({
            "apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest", "metadata": {"name": name},
            "spec": {
                "request": STANDARD.encode(pem), "signerName": "kubernetes.io/kube-apiserver-client",
                "usages": ["client auth"], "expirationSeconds": 3600,
            },
        })
        .to_string()
    };
    let state = |name: &str| {
        let row = kubectl.run(&["get", "csr", name, "--no-headers"]);
        row.split_whitespace().last().unwrap().to_owned()
    };
    for name in ["ann", "eve"] {
        kubectl.input(&request(name)).run(&["create", "-f", "-"]);
        assert_eq!(state(name), "Pending");
    }
    kubectl.run(&["certificate", "deny", "eve"]);
    kubectl.run(&["certificate", "approve", "ann"]);
    cluster.wait("ann has a certificate", || {
        state("ann") == "Approved,Issued"
    });
    assert_eq!(state("eve"), "Denied");

    let encoded = kubectl.run(&["get", "csr", "ann", "-o", "jsonpath={.status.certificate}"]);
    let (certificate, private) = (
        cluster.home.path().join("ann.crt"),
        cluster.home.path().join("ann.key"),
    );
    std::fs::write(&certificate, STANDARD.decode(encoded).unwrap()).unwrap();
    std::fs::write(&private, key.serialize_pem()).unwrap();
    let (certificate, private) = (
        certificate.display().to_string(),
        private.display().to_string(),
    );
    let set = [
        "config",
        "set-credentials",
        "ann",
        "--client-certificate",
        &certificate,
        "--client-key",
        &private,
    ];
    kubectl.run(&set);
    let user = kubectl.run(&[
        "auth",
        "whoami",
        "--user=ann",
        "-o",
        "jsonpath={.status.userInfo.username}",
    ]);
    assert_eq!(user, "ann");
}

#[test]
fn a_token_secret_gets_a_token_and_goes_with_its_account() {
    let cluster = Cluster::start(true);
    let kubectl = cluster.kubectl();
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/service-account-token",
        "metadata": {"name": "robot", "annotations": {"kubernetes.io/service-account.name": "robot"}},
    });
    kubectl.run(&["create", "serviceaccount", "robot"]);
    kubectl
        .input(&secret.to_string())
        .run(&["create", "-f", "-"]);
    let token = || kubectl.run(&["get", "secret", "robot", "-o", "jsonpath={.data.token}"]);
    cluster.wait("the secret has a token", || !token().is_empty());
    let token = String::from_utf8(STANDARD.decode(token()).unwrap()).unwrap();
    kubectl.run(&["config", "set-credentials", "robot", "--token", &token]);
    let user = kubectl.run(&[
        "auth",
        "whoami",
        "--user=robot",
        "-o",
        "jsonpath={.status.userInfo.username}",
    ]);
    assert_eq!(user, "system:serviceaccount:default:robot");

    // What Vault and other relying parties do to verify a token.
    let get = |path: &str| -> Value {
        serde_json::from_str(&kubectl.run(&["get", "--user=robot", "--raw", path])).unwrap()
    };
    let discovery = get("/.well-known/openid-configuration");
    let keys = get(discovery["jwks_uri"]
        .as_str()
        .unwrap()
        .parse::<http::Uri>()
        .unwrap()
        .path());
    assert_eq!(
        jwks::Keys::new(&keys).verify(&token).unwrap()["iss"],
        discovery["issuer"]
    );

    kubectl.run(&["delete", "serviceaccount", "robot"]);
    cluster.wait("the secret is gone", || {
        !kubectl.succeeds(&["get", "secret", "robot"])
    });
}

#[test]
fn users_log_in_with_tokens_of_a_provider() {
    let server = crate::support::https::Server::start();
    let url = server.url.clone();
    let configuration = json!({
        "apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration",
        "jwt": [{
            "issuer": {"url": url, "certificateAuthority": server.certificate, "audiences": ["kubernetes"]},
            "claimMappings": {"username": {"claim": "sub", "prefix": "oidc:"}, "groups": {"claim": "groups", "prefix": ""}},
        }],
    });
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    // 0x04, followed by two 32-byte coordinates.
    let [x, y] =
        [1, 33].map(|start| URL_SAFE_NO_PAD.encode(&key.public_key_raw()[start..start + 32]));
    let issuer = url.clone();
    server.answer(move |path, _| match path {
        "/.well-known/openid-configuration" => {
            json!({"issuer": issuer, "jwks_uri": format!("{issuer}/keys")})
        }
        _ => json!({"keys": [{"kty": "EC", "crv": "P-256", "kid": "1", "x": x, "y": y}]}),
    });
    let random = aws_lc_rs::rand::SystemRandom::new();
    let pair =
        EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &key.serialize_der()).unwrap();
    let token = |claims: Value| {
        let signed = [json!({"alg": "ES256", "kid": "1"}), claims]
            .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
        let signed = signed.join(".");
        let signature = pair.sign(&random, signed.as_bytes()).unwrap();
        format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature))
    };

    let cluster = Cluster::configured(move |config| {
        config.providers = provider::read(&configuration.to_string()).unwrap()
    });
    let kubectl = cluster.kubectl();
    kubectl.run(&[
        "create",
        "clusterrolebinding",
        "ops",
        "--clusterrole=view",
        "--group=ops",
    ]);
    // Without the administrator's certificate.
    let config = kubectl.run(&["config", "view", "--raw", "-o", "json"]);
    let mut config: Value = serde_json::from_str(&config).unwrap();
    let mut run = |token: String, arguments: &[&str]| {
        config["users"][0]["user"] = json!({"token": token});
        let file = cluster.home.path().join("ann");
        std::fs::write(&file, config.to_string()).unwrap();
        kubectl.output(&[&["--kubeconfig", file.to_str().unwrap()], arguments].concat())
    };
    let claims = |audience: &str, expires: u64| json!({"iss": url, "sub": "ann", "groups": ["ops"], "aud": audience, "exp": expires});
    let output = run(
        token(claims("kubernetes", 1 << 40)),
        &["auth", "whoami", "-o", "jsonpath={.status.userInfo}"],
    );
    let user: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(
        user,
        json!({"username": "oidc:ann", "groups": ["ops", "system:authenticated"]})
    );
    assert!(
        run(token(claims("kubernetes", 1 << 40)), &["get", "configmaps"])
            .status
            .success()
    );
    for refused in [claims("other", 1 << 40), claims("kubernetes", 1)] {
        let output = run(token(refused), &["get", "configmaps"]);
        assert!(
            String::from_utf8_lossy(&output.stderr).contains("Unauthorized"),
            "{output:?}"
        );
    }
}
