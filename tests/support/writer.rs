//! A client that creates ConfigMaps without pause, at whichever server answers.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::Duration;

use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, ObjectMeta, PostParams};
use kube::config::{KubeConfigOptions, Kubeconfig};

use super::dev::TIMEOUT;
use super::machines::Machine;
use super::wait_for;

/// Leaves the cores to the cluster.
const PACE: Duration = Duration::from_millis(100);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

pub struct Writer {
    /// Names of the acknowledged objects.
    written: Arc<Mutex<Vec<String>>>,
    /// Held during a request.
    turn: Arc<Mutex<()>>,
    must_reconnect: Arc<AtomicBool>,
    must_end: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Writer {
    /// The files are read again after each failure, since servers replace them.
    pub fn start(prefix: &'static str, kubeconfigs: Vec<PathBuf>) -> Self {
        Self::start_at(PACE, prefix, kubeconfigs)
    }

    pub fn start_at(pace: Duration, prefix: &'static str, kubeconfigs: Vec<PathBuf>) -> Self {
        let mut writer = Self {
            written: Arc::default(),
            turn: Arc::default(),
            must_reconnect: Arc::default(),
            must_end: Arc::default(),
            thread: None,
        };
        let (written, turn, must_end) = (
            writer.written.clone(),
            writer.turn.clone(),
            writer.must_end.clone(),
        );
        let must_reconnect = writer.must_reconnect.clone();
        writer.thread = Some(std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .unwrap();
            let (mut files, mut api) = (kubeconfigs.iter().cycle(), None);
            for name in (0..)
                .map(|n| format!("{prefix}-{n}"))
                .take_while(|_| !must_end.load(Ordering::Relaxed))
            {
                std::thread::sleep(pace);
                let _turn = turn.lock();
                if must_reconnect.swap(false, Ordering::Relaxed) || api.is_none() {
                    let client = runtime.block_on(connect(files.next().unwrap()));
                    api = client.map(Api::<ConfigMap>::default_namespaced);
                }
                api = api.filter(|api| runtime.block_on(create(api, &name)));
                written
                    .lock()
                    .unwrap()
                    .extend(api.is_some().then_some(name));
            }
        }));
        writer
    }

    pub fn count(&self) -> usize {
        self.written.lock().unwrap().len()
    }

    pub fn acknowledged(&self) -> Vec<String> {
        self.written.lock().unwrap().clone()
    }

    /// Keeps only the first `count` acknowledged writes, as a restore does.
    pub fn give_up_after(&self, count: usize) {
        let _turn = self.pause();
        self.written.lock().unwrap().truncate(count);
    }

    /// Stops writing, and checks that each of these servers has all acknowledged writes.
    #[track_caller]
    pub fn assert_nothing_lost(self, servers: &[Machine]) {
        let written = self.written.clone();
        drop(self);
        assert_stored(&written.lock().unwrap(), servers);
    }

    /// Waits for a write that begins after this call.
    #[track_caller]
    pub fn await_write(&self) {
        let before = self.count();
        wait_for("a write to be acknowledged", TIMEOUT, || {
            (self.count() > before + 1).then_some(())
        });
    }

    /// For when another server answers at the address that it has read.
    pub fn reconnect(&self) {
        self.must_reconnect.store(true, Ordering::Relaxed);
    }

    pub fn pause(&self) -> MutexGuard<'_, ()> {
        self.turn.lock().unwrap()
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.must_end.store(true, Ordering::Relaxed);
        let ended = self.thread.take().unwrap().join();
        assert!(
            ended.is_ok() || std::thread::panicking(),
            "the writer has panicked"
        );
    }
}

#[track_caller]
pub fn assert_stored(written: &[String], servers: &[Machine]) {
    for server in servers {
        let stored = server.kubectl("get configmaps -o name");
        let stored = BTreeSet::from_iter(
            stored
                .lines()
                .filter_map(|line| line.strip_prefix("configmap/")),
        );
        let lost = Vec::from_iter(
            written
                .iter()
                .filter(|name| !stored.contains(name.as_str())),
        );
        assert!(
            lost.is_empty(),
            "of {} acknowledged writes, {} lacks {lost:?}",
            written.len(),
            server.address
        );
    }
}

pub async fn connect(file: &Path) -> Option<kube::Client> {
    let config = kontiki_kubeconfig::direct(
        Kubeconfig::read_from(file).ok()?,
        &KubeConfigOptions::default(),
    )
    .await
    .ok()?;
    kube::Client::try_from(config).ok()
}

async fn create(api: &Api<ConfigMap>, name: &str) -> bool {
    let metadata = ObjectMeta {
        name: Some(name.to_owned()),
        ..ObjectMeta::default()
    };
    let (object, options) = (
        ConfigMap {
            metadata,
            ..ConfigMap::default()
        },
        PostParams::default(),
    );
    matches!(
        tokio::time::timeout(REQUEST_TIMEOUT, api.create(&options, &object)).await,
        Ok(Ok(_))
    )
}
