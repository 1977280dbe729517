//! Mirrors, resumed downloads and their progress.

use std::time::Duration;

use kontiki_node_agent::image::pull::PullingStore;
use kontiki_node_agent::image::{Credential, Images as _, Progress, PullError, pull_with_progress};
use tokio::net::{TcpListener, TcpStream};

use crate::artifacts::{Artifact, Layer, digest};
use crate::registry::{Access, Fault, Registry};

fn artifact() -> Artifact {
    Artifact::new(&[Layer::new(&[("file", &[7; 100_000])], <[u8]>::to_vec)])
}

async fn registry(access: Access, fault: Option<Fault>) -> Registry {
    let registry = Registry::start(access).await;
    registry.push("app:1", &artifact());
    fault
        .into_iter()
        .for_each(|fault| registry.inject(&digest(&artifact().layers[0].blob), fault));
    registry
}

#[tokio::test]
async fn a_layer_survives_an_interruption_or_a_passing_error() {
    let statuses = [408, 429, 500, 503, 504].map(Fault::StatusOnce);
    for fault in [Fault::Interrupted, Fault::TruncatedOnce]
        .into_iter()
        .chain(statuses)
    {
        let (registry, dir) = (
            registry(Access::Token, Some(fault.clone())).await,
            tempfile::tempdir().unwrap(),
        );
        let store = PullingStore::open(dir.path()).unwrap();

        let pulled = store.pull(&registry.name("app:1"), &[]).await;
        let image = pulled.unwrap_or_else(|error| panic!("{fault:?}: {error}"));
        assert_eq!(
            std::fs::read(image.layers[0].join("file")).unwrap(),
            [7; 100_000]
        );
    }
}

#[tokio::test]
async fn the_progress_shows_where_a_pull_stalls() {
    let (registry, dir) = (
        registry(Access::Open, Some(Fault::Stalled)).await,
        tempfile::tempdir().unwrap(),
    );
    let (store, name) = (
        PullingStore::open(dir.path()).unwrap(),
        registry.name("app:1"),
    );
    let total = artifact().layers[0].blob.len() as u64;
    let (reports, mut reported) = tokio::sync::watch::channel(Progress::default());
    let report = |progress| reports.send(progress).unwrap();
    tokio::select! {
        result = pull_with_progress(&store, &name, &[], Duration::from_millis(5), report) => panic!("{result:?}"),
        _ = reported.wait_for(|progress| *progress == Progress { done: total / 2, total }) => {}
    }
}

#[tokio::test]
async fn the_registry_is_asked_only_if_the_mirror_fails() {
    // The last mirror would accept the registry's credentials, but must not get them.
    for (access, fault, requests) in [
        (Access::Open, None, 0),
        (Access::Open, Some(Fault::Status(500)), 1),
        (Access::Basic, None, 1),
    ] {
        let (origin, mirror) = (
            registry(Access::Basic, None).await,
            registry(access, fault).await,
        );
        let mirrors = vec![
            format!("{}={}", origin.address(), mirror.address())
                .parse()
                .unwrap(),
        ];
        let dir = tempfile::tempdir().unwrap();
        let store = PullingStore::open(dir.path())
            .unwrap()
            .with_mirrors(mirrors);
        let credential = Credential {
            registry: origin.address().into(),
            username: "user".into(),
            password: "secret".into(),
        };
        let image = store
            .pull(&origin.name("app:1"), &[credential])
            .await
            .unwrap();
        assert_eq!(image.repo_tags, [origin.name("app:1")]);
        assert_eq!(origin.served("team/app:1"), requests, "{access:?}");
    }
}

#[tokio::test]
async fn a_registry_whose_first_response_takes_seconds_is_reachable() {
    let registry = registry(Access::Open, None).await;
    let relay = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let name = format!("{}/team/app:1", relay.local_addr().unwrap());
    let dir = tempfile::tempdir().unwrap();
    let store = PullingStore::open(dir.path()).unwrap();

    let relaying = async {
        tokio::time::sleep(Duration::from_secs(2)).await;
        let mut copies = tokio::task::JoinSet::new();
        loop {
            let (mut client, _) = relay.accept().await.unwrap();
            let mut server = TcpStream::connect(registry.address().to_string())
                .await
                .unwrap();
            copies.spawn(
                async move { tokio::io::copy_bidirectional(&mut client, &mut server).await },
            );
        }
    };
    let pulled = tokio::select! {
        pulled = store.pull_if_reachable(&name, &[]) => pulled,
        never = relaying => never,
    };

    assert_eq!(pulled.unwrap().id, artifact().id());
}

#[tokio::test]
async fn a_silent_registry_is_unreachable_although_its_mirror_answers_and_delays_only_one_pull() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = silent.local_addr().unwrap();
    let mirror = Registry::start(Access::Open).await;
    let mirrors = vec![format!("{address}={}", mirror.address()).parse().unwrap()];
    let dir = tempfile::tempdir().unwrap();
    let store = PullingStore::open(dir.path())
        .unwrap()
        .with_mirrors(mirrors);
    let name = format!("{address}/team/app:1");

    let hanging_up = async {
        let _connection = silent.accept().await.unwrap();
        tokio::time::sleep(Duration::from_secs(2)).await;
    };
    let (first, ()) = tokio::join!(store.pull_if_reachable(&name, &[]), hanging_up);
    let second = tokio::select! {
        pulled = store.pull_if_reachable(&name, &[]) => pulled,
        _ = silent.accept() => panic!("the registry is asked again"),
    };

    assert!(matches!(first, Err(PullError::Unreachable(_))), "{first:?}");
    assert_eq!(second, first);
}

#[tokio::test]
async fn a_registry_that_has_named_the_image_is_not_unreachable() {
    let registry = registry(Access::Token, Some(Fault::Status(503))).await;
    let dir = tempfile::tempdir().unwrap();
    let store = PullingStore::open(dir.path()).unwrap();

    let name = registry.name("app:1");
    let pulled = store.pull_if_reachable(&name, &[]).await;

    assert!(
        matches!(&pulled, Err(PullError::Failed(text)) if text.contains("503")),
        "{pulled:?}"
    );
}
