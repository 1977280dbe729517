//! Registries that count and limit requests.

use std::time::{Duration, Instant};

use kontiki_node_agent::image::pull::PullingStore;
use kontiki_node_agent::image::{Credential, Images as _, PullError};

use crate::artifacts::{Artifact, arch, index};
use crate::registry::{Access, Fault, Registry};

async fn fixture(access: Access) -> (Registry, PullingStore, tempfile::TempDir) {
    let (registry, dir) = (Registry::start(access).await, tempfile::tempdir().unwrap());
    registry.push("app:latest", &Artifact::one_file("file", b"x"));
    (registry, PullingStore::open(dir.path()).unwrap(), dir)
}

#[tokio::test]
async fn a_manifest_is_fetched_again_only_if_the_tag_has_moved() {
    let (registry, store, _dir) = fixture(Access::Token).await;
    for (text, gets) in [("old", 1), ("new", 2), ("old", 2)] {
        let artifact = Artifact::one_file("file", text.as_bytes());
        registry.push_blobs(&artifact);
        registry.tag("app:latest", &index(&[(arch(), &artifact)]));
        for _ in 0..2 {
            assert_eq!(
                store.pull(&registry.name("app"), &[]).await.unwrap().id,
                artifact.id()
            );
        }
        assert_eq!(
            store.resolve(&registry.name("app")).await.unwrap().id,
            artifact.id()
        );
        assert_eq!(
            ["team/app:latest", &artifact.digest()].map(|key| registry.served(key)),
            [gets, 1],
            "{text}"
        );
    }
}

#[tokio::test]
async fn a_registry_without_a_usable_head_is_asked_with_get() {
    let (registry, store, _dir) = fixture(Access::Open).await;
    store.pull(&registry.name("app"), &[]).await.unwrap();
    for fault in [
        Fault::Status(405),
        Fault::Status(501),
        Fault::Replaced(Vec::new()),
    ] {
        registry.inject("HEAD team/app:latest", fault);
        store.pull(&registry.name("app"), &[]).await.unwrap();
    }
    assert_eq!(registry.served("team/app:latest"), 4);
}

#[tokio::test]
async fn a_stored_private_image_still_needs_credentials() {
    let (registry, store, _dir) = fixture(Access::Basic).await;
    let right = Credential {
        registry: registry.address().into(),
        username: "user".into(),
        password: "secret".into(),
    };
    store
        .pull(&registry.name("app"), std::slice::from_ref(&right))
        .await
        .unwrap();

    assert!(matches!(
        store.pull(&registry.name("app"), &[]).await,
        Err(PullError::Refused(_))
    ));
    assert!(
        !store
            .pull(&registry.name("app"), &[right])
            .await
            .unwrap()
            .access
            .is_open_to(&[])
    );
}

#[tokio::test]
async fn a_short_retry_after_delays_the_pull() {
    let (registry, store, _dir) = fixture(Access::Open).await;
    registry.inject(
        "team/app:latest",
        Fault::Throttled {
            seconds: 1,
            times: 1,
        },
    );
    let start = Instant::now();
    store.pull(&registry.name("app"), &[]).await.unwrap();
    assert!(start.elapsed() >= Duration::from_secs(1));
}

#[tokio::test]
async fn a_long_or_endless_retry_after_fails_pulls_with_the_registrys_message() {
    for (seconds, requests) in [(600, 1), (0, 8)] {
        let (registry, store, _dir) = fixture(Access::Open).await;
        registry.inject(
            "team/app:latest",
            Fault::Throttled {
                seconds,
                times: usize::MAX,
            },
        );
        for _ in 0..2 {
            let error = store.pull(&registry.name("app"), &[]).await.unwrap_err();
            assert!(
                matches!(&error, PullError::Unreachable(text) if text.contains("your quota is spent")),
                "{error}"
            );
        }
        assert_eq!(registry.served("team/app:latest"), requests);
    }
}
