//! Compares the API server with upstream's kube-apiserver 1.37, whose answers are recorded in
//! `api_conformance/`.
//!
//! `generated/` holds sequences for every kind, `written/` those made by hand.
//! `known_differences.txt` pins Kontiki's answer in the cases that differ, with a reason for each.
//! Any other answer fails the test, and so does an entry that is not needed. `README.md` says how
//! to rewrite the list, and how to record upstream's answers. A case without one fails the test.

mod answer;
mod differences;
mod discovery;
mod known;
mod session;
mod transcript;

use std::path::{Path, PathBuf};

use futures::StreamExt;
use kontiki_control::server::{ControlConfig, ControlPlane};
use kontiki_control::storage::Storage;
use kube::config::{KubeConfigOptions, Kubeconfig};

use self::differences::Difference;
use self::known::Known;
use self::session::Session;
use self::transcript::Transcript;
use crate::support::store::StoreCluster;

const DIRECTORY: &str = "tests/kubernetes/api_conformance";
/// Files are independent of each other.
const CONCURRENT_FILES: usize = 8;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn answers_match_those_of_kubernetes() {
    let files = transcripts();
    if let Some(upstream) = std::env::var_os("KONTIKI_RECORD_FROM") {
        let client = client(&std::fs::read_to_string(upstream).unwrap()).await;
        for (path, transcript, answers) in answers(&client, files).await {
            std::fs::write(path, transcript.with_answers(&answers)).unwrap();
        }
        return;
    }
    files
        .iter()
        .for_each(|path| Transcript::read(path).assert_recorded());
    let store = StoreCluster::start(1).await;
    let dir = tempfile::tempdir().unwrap();
    let mut config = ControlConfig::new(([127, 0, 0, 1], 0).into(), dir.path());
    // Upstream's answers were recorded without controllers too: objects change only by requests.
    config.run_controllers = false;
    config.ranges.pods = None;
    let (_leader, leadership) = tokio::sync::watch::channel(true);
    let running = ControlPlane::start(
        config,
        Storage::connect(&[store.client_url(0)]).unwrap(),
        leadership,
    )
    .await
    .unwrap();
    let url = format!("https://{}", running.address());
    let client = client(&running.admin_kubeconfig(&[url]).unwrap()).await;

    let mut found = Vec::new();
    for (_, transcript, answers) in answers(&client, files).await {
        found.extend(differences::between(&transcript, &answers));
    }
    running.shutdown().await;
    check(&found);
}

fn check(found: &[Difference]) {
    let list = Path::new(DIRECTORY).join("known_differences.txt");
    let known = Known::parse(&std::fs::read_to_string(&list).unwrap());
    if let Some(report) = std::env::var_os("KONTIKI_DIFFERENCES") {
        std::fs::write(
            report,
            found.iter().map(ToString::to_string).collect::<String>(),
        )
        .unwrap();
    }
    if std::env::var_os("KONTIKI_UPDATE_DIFFERENCES").is_some() {
        assert!(filter().is_none(), "the list is rewritten from all files");
        return std::fs::write(list, known.updated(found)).unwrap();
    }
    if filter().is_some() {
        found.iter().for_each(|difference| println!("{difference}"));
    }
    known.check(found, filter().as_deref());
}

fn filter() -> Option<String> {
    std::env::var("KONTIKI_CASES").ok()
}

fn transcripts() -> Vec<PathBuf> {
    let folders = ["generated", "written"].map(|name| Path::new(DIRECTORY).join(name));
    let files = folders.iter().flat_map(|folder| {
        std::fs::read_dir(folder)
            .unwrap()
            .map(|entry| entry.unwrap().path())
    });
    let filter = filter().unwrap_or_default();
    let mut files: Vec<PathBuf> = files
        .filter(|path| path.to_str().unwrap().contains(&filter))
        .collect();
    files.sort();
    // It lists at the first revision, which is compacted after five minutes.
    files.sort_by_key(|path| !path.ends_with("requests.txt"));
    assert!(!files.is_empty(), "no file name contains {filter}");
    files
}

/// Sends all files to a server. The order of the results is that of the files.
async fn answers(
    client: &kube::Client,
    files: Vec<PathBuf>,
) -> Vec<(PathBuf, Transcript, Vec<String>)> {
    let sessions = files.into_iter().map(|path| async {
        let transcript = Transcript::read(&path);
        let answers = Session::new(client).run(&transcript).await;
        (path, transcript, answers)
    });
    futures::stream::iter(sessions)
        .buffered(CONCURRENT_FILES)
        .collect()
        .await
}

async fn client(kubeconfig: &str) -> kube::Client {
    let kubeconfig = Kubeconfig::from_yaml(kubeconfig).unwrap();
    let config = kube::Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default())
        .await
        .unwrap();
    kube::Client::try_from(config).unwrap()
}
