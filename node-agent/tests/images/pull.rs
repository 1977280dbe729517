//! Pulls from a registry.

use std::path::{Path, PathBuf};

use kontiki_node_agent::image::pull::PullingStore;
use kontiki_node_agent::image::{Credential, Image, Images, Origin, PullError};

use crate::artifacts::{Artifact, Layer, arch, digest, gzip, index, zstd};
use crate::registry::{Access, Fault, Registry};

struct Fixture {
    registry: Registry,
    store: PullingStore,
    dir: tempfile::TempDir,
}

async fn fixture(access: Access) -> Fixture {
    let dir = tempfile::tempdir().unwrap();
    Fixture {
        registry: Registry::start(access).await,
        store: PullingStore::open(dir.path()).unwrap(),
        dir,
    }
}

impl Fixture {
    async fn pull(&self, name: &str) -> Result<Image, PullError> {
        self.store.pull(&self.registry.name(name), &[]).await
    }

    /// The store has no images, no staged data and `layers` layers.
    async fn assert_nothing_kept(&self, layers: usize) {
        assert!(self.store.list().await.is_empty(), "there are images");
        assert_eq!(
            entries(&self.dir.path().join("staging")),
            0,
            "entries in staging"
        );
        assert_eq!(
            entries(&self.dir.path().join("layers")),
            layers,
            "number of layers"
        );
    }
}

fn entries(path: &Path) -> usize {
    std::fs::read_dir(path).unwrap().count()
}

fn read(layers: &[PathBuf], at: usize, name: &str) -> Vec<u8> {
    std::fs::read(layers[at].join(name)).unwrap()
}

#[tokio::test]
async fn a_tag_is_pulled_with_its_configuration_and_layers_in_order() {
    let fixture = fixture(Access::Open).await;
    let lower = Layer::new(&[("bin/app", b"one")], gzip);
    let upper = Layer::new(&[("etc/motd", b"two")], zstd);
    let artifact = Artifact::new(&[lower, upper]);
    fixture.registry.push("app:1", &artifact);
    let image = fixture.pull("app:1").await.unwrap();

    assert_eq!(image.id, artifact.id());
    assert_eq!(image.repo_tags, [fixture.registry.name("app:1")]);
    assert_eq!(
        image.repo_digests,
        [format!(
            "{}@{}",
            fixture.registry.name("app"),
            artifact.digest()
        )]
    );
    assert_eq!(read(&image.layers, 0, "bin/app"), b"one");
    assert_eq!(read(&image.layers, 1, "etc/motd"), b"two");
    assert_eq!(image.origin, Origin::Pulled);
    assert_eq!(image.config.env, ["PATH=/bin", "MODE=test"]);
    assert_eq!(
        (image.config.entrypoint, image.config.cmd),
        (vec!["/bin/app".to_owned()], vec![])
    );
    assert_eq!(
        (
            image.config.working_dir.as_str(),
            image.config.user.as_str()
        ),
        ("/work", "7:8")
    );
    assert_eq!(
        (image.config.stop_signal.as_deref(), image.config.volumes),
        (Some("SIGINT"), vec!["/data".to_owned()])
    );
    assert_eq!(
        image.size_bytes,
        artifact
            .layers
            .iter()
            .map(|layer| layer.blob.len() as u64)
            .sum::<u64>()
    );
    assert_eq!(
        fixture
            .store
            .resolve(&fixture.registry.name("app:1"))
            .await
            .unwrap()
            .id,
        image.id
    );
    assert_eq!(
        fixture.store.resolve(&fixture.registry.name("app:2")).await,
        None
    );
}

#[tokio::test]
async fn a_digest_is_pulled_and_found_again() {
    let fixture = fixture(Access::Open).await;
    let artifact = Artifact::one_file("file", b"x");
    fixture.registry.push("app:1", &artifact);
    let by_digest = format!("app@{}", artifact.digest());
    let image = fixture.pull(&by_digest).await.unwrap();
    assert!(image.repo_tags.is_empty());
    assert_eq!(
        fixture
            .store
            .resolve(&fixture.registry.name(&by_digest))
            .await
            .unwrap()
            .id,
        image.id
    );

    // A tag beside a digest is ignored, since the registry did not resolve it.
    fixture
        .pull(&format!("app:old@{}", artifact.digest()))
        .await
        .unwrap();
    assert_eq!(
        fixture
            .store
            .resolve(&fixture.registry.name("app:old"))
            .await,
        None
    );
}

#[tokio::test]
async fn the_image_for_this_platform_is_chosen_from_an_index() {
    let fixture = fixture(Access::Open).await;
    let ours = Artifact::one_file("file", b"ours");
    let foreign = Artifact::one_file("file", b"foreign");
    fixture.registry.push_blobs(&ours);
    fixture.registry.push_blobs(&foreign);
    let both = index(&[("s390x", &foreign), ("386", &foreign), (arch(), &ours)]);
    fixture.registry.tag("app:1", &both);
    fixture
        .registry
        .tag("app:foreign", &index(&[("s390x", &foreign)]));
    let image = fixture.pull("app:1").await.unwrap();
    assert_eq!(read(&image.layers, 0, "file"), b"ours");
    assert_eq!(
        image.repo_digests,
        [format!(
            "{}@{}",
            fixture.registry.name("app"),
            digest(&both)
        )]
    );

    let error = fixture.pull("app:foreign").await.unwrap_err();
    assert!(
        matches!(&error, PullError::Refused(text) if text.contains("no match for platform")),
        "{error:?}"
    );
}

#[tokio::test]
async fn a_layer_shared_by_two_images_is_downloaded_once() {
    let fixture = fixture(Access::Open).await;
    let base = Layer::new(&[("base", b"x")], gzip);
    let base_blob = digest(&base.blob);
    let image = |name: &str| Artifact::new(&[base.clone(), Layer::new(&[(name, b"y")], gzip)]);
    fixture.registry.push("one:1", &image("one"));
    fixture.registry.push("two:1", &image("two"));
    let (one, two) = tokio::join!(fixture.pull("one:1"), fixture.pull("two:1"));
    let (one, two) = (one.unwrap(), two.unwrap());
    assert_eq!(one.layers[0], two.layers[0]);
    assert_ne!(one.layers[1], two.layers[1]);
    assert_eq!(fixture.registry.served(&base_blob), 1);
    assert_eq!(entries(&fixture.dir.path().join("layers")), 3);
}

#[tokio::test]
async fn a_repeated_layer_is_stacked_once() {
    let fixture = fixture(Access::Open).await;
    let (empty, file) = (Layer::new(&[], gzip), Layer::new(&[("file", b"x")], gzip));
    fixture.registry.push(
        "app:1",
        &Artifact::new(&[empty.clone(), file, empty.clone()]),
    );
    let image = fixture.pull("app:1").await.unwrap();

    assert_eq!(
        image.layers.len(),
        2,
        "overlayfs rejects duplicate directories"
    );
    assert_eq!(read(&image.layers, 0, "file"), b"x");
    assert_eq!(fixture.registry.served(&digest(&empty.blob)), 1);
}

#[tokio::test]
async fn concurrent_pulls_of_one_reference_are_coalesced() {
    let fixture = fixture(Access::Open).await;
    let artifact = Artifact::one_file("file", b"x");
    fixture.registry.push("app:1", &artifact);
    let pulled = futures::future::join_all((0..8).map(|_| fixture.pull("app:1"))).await;
    assert!(
        pulled
            .iter()
            .all(|image| image.as_ref().unwrap().id == artifact.id())
    );

    for key in [
        "team/app:1".to_owned(),
        artifact.id(),
        digest(&artifact.layers[0].blob),
    ] {
        assert_eq!(fixture.registry.served(&key), 1, "{key}");
    }

    // The next pull resolves the tag again, but downloads no layer.
    fixture.pull("app:1").await.unwrap();
    assert_eq!(fixture.registry.served("HEAD team/app:1"), 1);
    assert_eq!(
        fixture.registry.served(&digest(&artifact.layers[0].blob)),
        1
    );
}

#[tokio::test]
async fn content_with_a_wrong_digest_is_rejected_and_not_kept() {
    let artifact = Artifact::one_file("file", b"x");
    let other = Artifact::one_file("file", b"other");
    let layer = digest(&artifact.layers[0].blob);
    let by_digest = format!("app@{}", artifact.digest());
    let cases = [
        (
            by_digest.as_str(),
            artifact.digest(),
            other.manifest.clone(),
        ),
        ("app:1", artifact.id(), other.config.clone()),
        // A different layer, and the right files with another compression, whose diffID alone would
        // match.
        ("app:1", layer.clone(), other.layers[0].blob.clone()),
        (
            "app:1",
            layer,
            zstd(&crate::artifacts::tar(&[("file", b"x")])),
        ),
    ];
    for (name, broken, replacement) in cases {
        let fixture = fixture(Access::Open).await;
        fixture.registry.push("app:1", &artifact);
        fixture
            .registry
            .inject(&broken, Fault::Replaced(replacement));
        let error = fixture.pull(name).await.unwrap_err();
        let PullError::Failed(text) = &error else {
            panic!("{error:?}")
        };
        // A blob longer than its descriptor says is not read to the end.
        let is_mismatch = text.contains("digest") || text.contains("more than");
        assert!(is_mismatch && text.contains("/team/app"), "{text}");
        fixture.assert_nothing_kept(0).await;
        fixture.registry.clear_faults();
        fixture.pull(name).await.unwrap();
    }
}

#[tokio::test]
async fn a_wrong_diff_id_in_the_configuration_is_rejected() {
    let fixture = fixture(Access::Open).await;
    let mut lying = Layer::new(&[("file", b"x")], gzip);
    lying.diff_id = digest(b"something else");
    fixture.registry.push("app:1", &Artifact::new(&[lying]));
    let error = fixture.pull("app:1").await.unwrap_err();
    assert!(
        matches!(&error, PullError::Failed(text) if text.contains("layer digest mismatch")),
        "{error:?}"
    );
    fixture.assert_nothing_kept(0).await;
}

#[tokio::test]
async fn a_truncated_response_is_an_error_and_leaves_nothing_behind() {
    let artifact = Artifact::new(&[Layer::new(&[("file", &[7; 100_000])], <[u8]>::to_vec)]);
    let layer = digest(&artifact.layers[0].blob);
    for (broken, is_unreachable) in [
        ("team/app:1".to_owned(), true),
        (artifact.id(), true),
        (layer, false),
    ] {
        let fixture = fixture(Access::Open).await;
        fixture.registry.push("app:1", &artifact);
        fixture.registry.inject(&broken, Fault::Truncated);
        let error = fixture.pull("app:1").await.unwrap_err();
        assert_eq!(
            matches!(error, PullError::Unreachable(_)),
            is_unreachable,
            "{error:?}"
        );
        assert!(error.to_string().contains("/team/app:1"), "{error}");
        fixture.assert_nothing_kept(0).await;
        fixture.registry.clear_faults();
        fixture.pull("app:1").await.unwrap();
    }
}

#[tokio::test]
async fn a_failed_pull_resumes_with_the_layers_it_has() {
    let fixture = fixture(Access::Open).await;
    let (good, bad) = (
        Layer::new(&[("good", b"x")], gzip),
        Layer::new(&[("bad", b"x")], gzip),
    );
    fixture
        .registry
        .push("good:1", &Artifact::new(std::slice::from_ref(&good)));
    let (good_blob, bad_blob) = (digest(&good.blob), digest(&bad.blob));
    fixture.registry.push("app:1", &Artifact::new(&[good, bad]));
    fixture.pull("good:1").await.unwrap();
    fixture.registry.inject(&bad_blob, Fault::Status(500));
    fixture.pull("app:1").await.unwrap_err();
    fixture.registry.clear_faults();
    fixture.pull("app:1").await.unwrap();

    assert_eq!(fixture.registry.served(&good_blob), 1);
}

#[tokio::test]
async fn errors_are_classified_and_name_the_image() {
    let fixture = fixture(Access::Open).await;
    let artifact = Artifact::one_file("file", b"x");
    fixture.registry.push("app:1", &artifact);
    let name = fixture.registry.name("app:1");
    type Is = fn(&PullError) -> bool;
    let refused: Is = |error| matches!(error, PullError::Refused(_));
    let unreachable: Is = |error| matches!(error, PullError::Unreachable(_));
    for (status, is) in [
        (404, refused),
        (403, refused),
        (400, refused),
        (500, unreachable),
        (503, unreachable),
        (429, unreachable),
    ] {
        for broken in [
            "team/app:1".to_owned(),
            artifact.id(),
            digest(&artifact.layers[0].blob),
        ] {
            fixture.registry.inject(&broken, Fault::Status(status));
            let error = fixture.store.pull(&name, &[]).await.unwrap_err();
            assert!(
                is(&error) && error.to_string().contains(&name),
                "{status} at {broken}: {error:?}"
            );
            fixture.registry.clear_faults();
        }
    }
    let error = fixture.pull("absent:1").await.unwrap_err();
    assert!(
        refused(&error) && error.to_string().contains("not found"),
        "{error:?}"
    );
    fixture.registry.tag("text:1", b"no manifest");
    assert!(matches!(
        fixture.pull("text:1").await,
        Err(PullError::Failed(_))
    ));
    fixture.assert_nothing_kept(0).await;

    let error = fixture.store.pull("Not A Name", &[]).await.unwrap_err();
    assert!(
        matches!(&error, PullError::InvalidName { reference, .. } if reference == "Not A Name"),
        "{error:?}"
    );
    assert_eq!(fixture.store.check("Not A Name"), Err(error));
    assert_eq!(fixture.store.check(&name), Ok(()));
}

#[tokio::test]
async fn a_refused_connection_is_unreachable() {
    let fixture = fixture(Access::Open).await;
    // A port that was just free, so nothing listens on it.
    let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let name = format!("{}/team/app:1", socket.local_addr().unwrap());
    drop(socket);
    let error = fixture.store.pull(&name, &[]).await.unwrap_err();
    assert!(
        matches!(&error, PullError::Unreachable(text) if text.contains(&name) && text.contains("refused")),
        "{error:?}"
    );
}

#[tokio::test]
async fn private_images_need_credentials() {
    let credential = |registry: &str, password: &str| Credential {
        registry: registry.to_owned(),
        username: "user".to_owned(),
        password: password.to_owned(),
    };
    for access in [Access::Token, Access::PrivateToken, Access::Basic] {
        let fixture = fixture(access).await;
        fixture
            .registry
            .push("app:1", &Artifact::one_file("file", b"x"));
        let name = fixture.registry.name("app:1");
        let anonymous = fixture.store.pull(&name, &[]).await;
        if access == Access::Token {
            anonymous.unwrap();
            continue;
        }
        assert!(
            matches!(&anonymous, Err(PullError::Refused(text)) if text.contains(&name)),
            "{anonymous:?}"
        );
        let wrong = fixture
            .store
            .pull(&name, &[credential(fixture.registry.address(), "guess")])
            .await;
        assert!(matches!(wrong, Err(PullError::Refused(_))), "{wrong:?}");
        let elsewhere = fixture
            .store
            .pull(&name, &[credential("registry.example", "secret")])
            .await;
        assert!(
            matches!(elsewhere, Err(PullError::Refused(_))),
            "{elsewhere:?}"
        );
        // The most specific credential is wrong, so the next one is tried.
        let both = [
            credential(&format!("{}/team", fixture.registry.address()), "guess"),
            credential(fixture.registry.address(), "secret"),
        ];
        let image = fixture.store.pull(&name, &both).await.unwrap();
        // The image is not open to pods with the wrong credential or none.
        assert!(
            image.access.is_open_to(&both)
                && !image.access.is_open_to(&both[..1])
                && !image.access.is_open_to(&[])
        );
        assert_eq!(
            fixture.store.resolve(&name).await.unwrap().access,
            image.access
        );
    }
}

#[tokio::test]
async fn a_wrong_password_does_not_fail_a_concurrent_pull_with_the_right_one() {
    let fixture = fixture(Access::PrivateToken).await;
    fixture
        .registry
        .push("app:1", &Artifact::one_file("file", b"x"));
    let name = fixture.registry.name("app:1");
    let credential = |password: &str| {
        [Credential {
            registry: fixture.registry.address().to_owned(),
            username: "user".to_owned(),
            password: password.to_owned(),
        }]
    };
    let (wrong, right) = (credential("guess"), credential("secret"));
    let (wrong, right) = tokio::join!(
        fixture.store.pull(&name, &wrong),
        fixture.store.pull(&name, &right)
    );
    assert!(matches!(wrong, Err(PullError::Refused(_))));

    right.unwrap();
    assert!(
        !format!("{:?}", credential("hidden")).contains("hidden"),
        "the password would be logged"
    );
}

/// CVE-2020-15157.
#[tokio::test]
async fn the_target_of_a_redirect_gets_no_credentials() {
    let fixture = fixture(Access::Basic).await;
    let artifact = Artifact::one_file("file", b"x");
    fixture.registry.push("app:1", &artifact);
    fixture
        .registry
        .inject(&digest(&artifact.layers[0].blob), Fault::Challenge);
    let registry = fixture.registry.address().to_owned();
    let credential = Credential {
        registry,
        username: "user".to_owned(),
        password: "secret".to_owned(),
    };
    let error = fixture
        .store
        .pull(&fixture.registry.name("app:1"), &[credential])
        .await
        .unwrap_err();

    assert!(matches!(error, PullError::Refused(_)), "{error:?}");
    assert_eq!(
        ["stolen", "anonymous"].map(|key| fixture.registry.served(key)),
        [0, 1],
        "requests for a token"
    );
}

#[tokio::test]
async fn an_endless_response_is_aborted() {
    let artifact = Artifact::one_file("file", b"x");
    for endless in [
        "team/app:1".to_owned(),
        artifact.id(),
        digest(&artifact.layers[0].blob),
    ] {
        let fixture = fixture(Access::Open).await;
        fixture.registry.push("app:1", &artifact);
        fixture.registry.inject(&endless, Fault::Endless);
        let error = fixture.pull("app:1").await.unwrap_err();
        assert!(
            matches!(&error, PullError::Failed(text) if text.contains("more than")),
            "{error:?}"
        );
        fixture.assert_nothing_kept(0).await;
    }
}

/// CVE-2021-41190.
#[tokio::test]
async fn a_document_that_is_both_index_and_manifest_is_refused() {
    let fixture = fixture(Access::Open).await;
    let artifact = Artifact::one_file("file", b"x");
    fixture.registry.push_blobs(&artifact);
    let mut both: serde_json::Value = serde_json::from_slice(&artifact.manifest).unwrap();
    both["manifests"] = serde_json::from_slice::<serde_json::Value>(&index(&[(arch(), &artifact)]))
        .unwrap()["manifests"]
        .take();
    fixture
        .registry
        .tag("app:1", &serde_json::to_vec(&both).unwrap());
    let error = fixture.pull("app:1").await.unwrap_err();

    assert!(
        matches!(&error, PullError::Failed(text) if text.contains("both an index and a manifest")),
        "{error:?}"
    );
}

#[tokio::test]
async fn a_wrong_layer_size_is_rejected() {
    let fixture = fixture(Access::Open).await;
    let mut artifact = Artifact::new(&[
        Layer::new(&[("one", b"x")], gzip),
        Layer::new(&[("two", b"x")], gzip),
    ]);
    let mut manifest: serde_json::Value = serde_json::from_slice(&artifact.manifest).unwrap();

    // Their sum overflows an i64.
    manifest["layers"]
        .as_array_mut()
        .unwrap()
        .iter_mut()
        .for_each(|layer| layer["size"] = i64::MAX.into());
    artifact.manifest = serde_json::to_vec(&manifest).unwrap();
    fixture.registry.push("app:1", &artifact);
    let error = fixture.pull("app:1").await.unwrap_err();
    assert!(
        matches!(&error, PullError::Failed(text) if text.contains("in the manifest")),
        "{error:?}"
    );

    // No check for leftovers, since the other layer may still be unpacking.
    assert!(fixture.store.list().await.is_empty());
}

#[test]
fn a_stalled_registry_does_not_block_pulls_from_another() {
    let elsewhere = executor();
    let agent = executor();
    let artifact = Artifact::new(&[Layer::new(&[("file", &[7; 100_000])], <[u8]>::to_vec)]);
    let start = || elsewhere.block_on(Registry::start(Access::Open));
    let (hostile, honest) = (start(), start());
    for registry in [&hostile, &honest] {
        registry.push("app:1", &artifact);
    }
    hostile.inject(&digest(&artifact.layers[0].blob), Fault::Stalled);
    let dir = tempfile::tempdir().unwrap();
    let store = std::sync::Arc::new(PullingStore::open(dir.path()).unwrap());
    let (stalled, name) = (store.clone(), hostile.name("app:1"));
    agent.spawn(async move { stalled.pull(&name, &[]).await });
    wait_until(|| entries(&dir.path().join("staging")) > 0);
    let pulling = async {
        tokio::time::timeout(
            std::time::Duration::from_secs(30),
            store.pull(&honest.name("app:1"), &[]),
        )
        .await
    };
    agent
        .block_on(pulling)
        .expect("blocked by the other registry")
        .unwrap();
}

#[tokio::test]
async fn a_cancelled_pull_does_not_block_the_next() {
    let fixture = fixture(Access::Open).await;
    fixture
        .registry
        .push("app:1", &Artifact::one_file("file", b"x"));
    for _ in 0..3 {
        let cancelled =
            tokio::time::timeout(std::time::Duration::from_millis(5), fixture.pull("app:1")).await;
        assert!(
            cancelled.is_err(),
            "the registry's latency is longer than this timeout"
        );
    }
    fixture.pull("app:1").await.unwrap();
}

#[test]
fn shutdown_does_not_wait_for_a_stalled_registry() {
    let elsewhere = executor();
    let agent = executor();
    let artifact = Artifact::new(&[Layer::new(&[("file", &[7; 100_000])], <[u8]>::to_vec)]);
    let layer = digest(&artifact.layers[0].blob);
    let registry = elsewhere.block_on(Registry::start(Access::Open));
    registry.push("app:1", &artifact);
    registry.inject(&layer, Fault::Stalled);
    let dir = tempfile::tempdir().unwrap();
    let store = PullingStore::open(dir.path()).unwrap();
    let name = registry.name("app:1");
    agent.spawn(async move { store.pull(&name, &[]).await });
    let staged = || {
        let layers = std::fs::read_dir(dir.path().join("staging"))
            .unwrap()
            .filter_map(Result::ok);
        layers
            .filter(|layer| layer.path().join("fs/file").exists())
            .count()
    };
    wait_until(|| staged() == 1);
    let (done, waiting) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        drop(agent);
        done.send(()).unwrap();
    });
    waiting
        .recv_timeout(std::time::Duration::from_secs(10))
        .unwrap();

    assert_eq!(entries(&dir.path().join("staging")), 0);
}

fn wait_until(condition: impl Fn() -> bool) {
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(10);
    while !condition() {
        assert!(std::time::Instant::now() < deadline, "timed out after 10 s");
        std::thread::yield_now();
    }
}

#[tokio::test]
async fn a_private_layer_is_only_for_those_who_can_download_it() {
    let fixture = fixture(Access::Basic).await;
    let artifact = Artifact::one_file("file", b"private");
    let blob = digest(&artifact.layers[0].blob);
    let login = [Credential {
        registry: fixture.registry.address().to_owned(),
        username: "user".to_owned(),
        password: "secret".to_owned(),
    }];
    for name in ["one:1", "two:1"] {
        fixture.registry.push(name, &artifact);
        let name = fixture.registry.name(name);
        let restarted = PullingStore::open(fixture.dir.path()).unwrap();
        restarted.pull(&name, &login).await.unwrap();
    }
    assert_eq!(fixture.registry.served(&blob), 1);

    let public = Registry::start(Access::Open).await;
    let copy = public.name("copy:1");
    public.push("copy:1", &artifact);
    public.inject(&blob, Fault::Status(404));
    let error = fixture.store.pull(&copy, &[]).await.unwrap_err();
    assert!(error.to_string().contains(&blob), "{error}");

    public.clear_faults();
    fixture.store.pull(&copy, &[]).await.unwrap();
}

fn executor() -> tokio::runtime::Runtime {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(1).enable_all().build().unwrap()
}
