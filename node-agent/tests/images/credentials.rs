//! The node's own credentials, and who gets to see credentials.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use kontiki_node_agent::image::credential_provider::CredentialProvider;
use kontiki_node_agent::image::pull::PullingStore;
use kontiki_node_agent::image::{Credential, Images as _, Proxies, PullError, Registries};
use serde_json::{Value, json};

use crate::artifacts::Artifact;
use crate::registry::{Access, Registry};

const API_VERSION: &str = "credentialprovider.kubelet.k8s.io/v1";

async fn registry(access: Access) -> Registry {
    let registry = Registry::start(access).await;
    for name in ["one:1", "two:1"] {
        registry.push(name, &Artifact::one_file("file", b"x"));
    }
    registry
}

fn login(registry: &str, password: &str) -> [Credential; 1] {
    [Credential {
        registry: registry.into(),
        username: "user".into(),
        password: password.into(),
    }]
}

#[tokio::test]
async fn a_redirect_leads_to_a_registry_with_its_own_token_but_without_the_password() {
    // The last two would accept the password.
    for (access, is_pulled) in [
        (Access::Token, true),
        (Access::PrivateToken, false),
        (Access::Basic, false),
    ] {
        let (first, second, dir) = (
            Registry::start(Access::Basic).await,
            registry(access).await,
            tempfile::tempdir(),
        );
        first.redirect_to(&second);
        let store = PullingStore::open(dir.as_ref().unwrap().path()).unwrap();
        match store
            .pull(&first.name("one:1"), &login(first.address(), "secret"))
            .await
        {
            Ok(_) => assert!(is_pulled, "{access:?}"),
            Err(error) => assert!(
                !is_pulled && error.to_string().contains(second.address()),
                "{access:?}: {error}"
            ),
        }
    }
}

#[tokio::test]
async fn the_registries_file_has_mirrors_and_passwords_for_all_pods() {
    let (empty, mirror) = (
        Registry::start(Access::Open).await,
        registry(Access::PrivateToken).await,
    );
    let dir = tempfile::tempdir().unwrap();
    let open = |password: &str| {
        let file = json!({"registries": {
            empty.address(): {"mirrors": [mirror.address()]},
            mirror.address(): {"username": "user", "password": password},
        }});
        std::fs::write(dir.path().join("file"), file.to_string()).unwrap();
        let registries = Registries::read(&dir.path().join("file")).unwrap();
        PullingStore::open(dir.path())
            .unwrap()
            .with_registries(registries, Proxies::default())
    };
    let error = open("guess")
        .pull(&empty.name("one:1"), &[])
        .await
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("not found; mirror") && error.contains("401"),
        "{error}"
    );

    let image = open("secret")
        .pull(&empty.name("one:1"), &login(mirror.address(), "guess"))
        .await
        .unwrap();
    assert!(image.access.is_open_to(&[]));
}

/// A provider that runs `script` with `dir` as `$1`. `changes` replace its settings.
fn providers(dir: &Path, script: &str, changes: &Value) -> Result<Vec<CredentialProvider>, String> {
    // A script that was just written could still be open in a child of another test, and so be
    // busy.
    let _ = std::os::unix::fs::symlink("/bin/sh", dir.join("sh"));
    let mut provider = json!({
        "name": "sh", "apiVersion": API_VERSION, "matchImages": ["other.example"], "defaultCacheDuration": "1h",
        "args": ["-c", script, "sh", dir],
    });
    provider
        .as_object_mut()
        .unwrap()
        .extend(changes.as_object().unwrap().clone());
    let file = json!({"apiVersion": "kubelet.config.k8s.io/v1", "kind": "CredentialProviderConfig", "providers": [provider]});
    std::fs::write(dir.join("providers.yaml"), file.to_string()).unwrap();
    CredentialProvider::read_all(dir, dir)
}

/// The address with a glob for its first label. A port cannot have one.
fn with_glob(registry: &Registry) -> String {
    registry.address().replacen("127", "*", 1)
}

fn store_with_provider(
    dir: &Path,
    registry: &Registry,
    script: &str,
    response: &Value,
) -> PullingStore {
    let changes = json!({
        "matchImages": [format!("{}/team", with_glob(registry))],
        "env": [{"name": "RESPONSE", "value": response.to_string()}],
    });
    let providers = providers(dir, script, &changes).unwrap();
    PullingStore::open(&dir.join("images"))
        .unwrap()
        .with_credential_providers(providers)
}

#[tokio::test]
async fn a_providers_response_is_reused_as_far_and_as_long_as_it_says() {
    let registry = registry(Access::PrivateToken).await;
    for (scope, duration, runs) in [
        ("Image", None, 2),
        ("Registry", None, 1),
        ("Global", Some("1m"), 1),
        ("Global", Some("0s"), 3),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let response = json!({
            "apiVersion": API_VERSION, "kind": "CredentialProviderResponse", "cacheKeyType": scope, "cacheDuration": duration,
            "auth": {with_glob(&registry): {"username": "user", "password": "secret"}},
        });
        let store = store_with_provider(
            dir.path(),
            &registry,
            r#"cat >> "$1/requests"; echo "$RESPONSE""#,
            &response,
        );
        store
            .pull(&format!("{}/unmatched/app", registry.address()), &[])
            .await
            .unwrap_err();
        for name in ["one:1", "one:1", "two:1"] {
            assert!(
                store
                    .pull(&registry.name(name), &[])
                    .await
                    .unwrap()
                    .access
                    .is_open_to(&[])
            );
        }
        let requests = std::fs::read_to_string(dir.path().join("requests")).unwrap();
        let requests: Vec<Value> = requests
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect();
        let first = json!({"apiVersion": API_VERSION, "kind": "CredentialProviderRequest", "image": registry.name("one")});
        assert_eq!(
            (&requests[0], requests.len()),
            (&first, runs),
            "{scope} {duration:?}"
        );
    }
}

#[tokio::test]
async fn a_failing_provider_is_named_and_does_not_block_public_images() {
    let (private, public) = (registry(Access::Basic).await, registry(Access::Open).await);
    let response = json!({"apiVersion": API_VERSION, "kind": "CredentialProviderResponse", "auth": {"a": "secret"}});
    for (script, cause) in [
        ("echo no role >&2; exit 3", "exit status: 3: no role"),
        (
            r#"echo "$RESPONSE""#,
            "its output is no CredentialProviderResponse",
        ),
        ("exec yes", "it printed more than"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let store = |registry| store_with_provider(dir.path(), registry, script, &response);
        let Err(PullError::Refused(text)) = store(&private).pull(&private.name("one:1"), &[]).await
        else {
            panic!("{script}")
        };
        assert!(
            text.contains(&format!("credential provider sh: {cause}")) && !text.contains("secret"),
            "{text}"
        );
        store(&public)
            .pull(&public.name("one:1"), &[])
            .await
            .unwrap();
    }
}

#[test]
fn a_mistake_in_a_providers_settings_names_the_file_and_the_field() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("data"), "").unwrap();
    std::fs::set_permissions(
        dir.path().join("data"),
        std::fs::Permissions::from_mode(0o644),
    )
    .unwrap();
    for (field, value) in [
        ("name", json!("absent")),
        ("name", json!("data")),
        ("name", json!("./sh")),
        ("apiVersion", json!("v1")),
        ("matchImages", json!([])),
        ("matchImages", json!(["https://r.example"])),
        ("defaultCacheDuration", json!("long")),
        (
            "tokenAttributes",
            json!({"serviceAccountTokenAudience": "a"}),
        ),
        ("arguments", json!([])),
    ] {
        let error = providers(dir.path(), "", &json!({field: value})).unwrap_err();
        assert!(
            error.contains(&format!("/providers.yaml: providers[0].{field}: ")),
            "{error}"
        );
    }
}
