//! A client that creates ConfigMaps without pause, at whichever server answers.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::Duration;

use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, ObjectMeta, PostParams};
use kube::config::{KubeConfigOptions, Kubeconfig};

use crate::support::dev::TIMEOUT;
use crate::support::wait_for;

/// Leaves the cores to the cluster.
const PACE: Duration = Duration::from_millis(100);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

pub struct Writer {
    /// Names of the acknowledged objects.
    written: Arc<Mutex<Vec<String>>>,
    /// Held during a request.
    turn: Arc<Mutex<()>>,
    must_end: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Writer {
    /// The files are read again after each failure, since servers replace them.
    pub fn start(kubeconfigs: Vec<PathBuf>) -> Self {
        let mut writer = Self { written: Arc::default(), turn: Arc::default(), must_end: Arc::default(), thread: None };
        let (written, turn, must_end) = (writer.written.clone(), writer.turn.clone(), writer.must_end.clone());
        writer.thread = Some(std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            let (mut files, mut api) = (kubeconfigs.iter().cycle(), None);
            for name in (0..).map(|n| format!("write-{n}")).take_while(|_| !must_end.load(Ordering::Relaxed)) {
                std::thread::sleep(PACE);
                let _turn = turn.lock();
                api = api.or_else(|| runtime.block_on(connect(files.next().unwrap())));
                api = api.filter(|api| runtime.block_on(create(api, &name)));
                written.lock().unwrap().extend(api.is_some().then_some(name));
            }
        }));
        writer
    }

    pub fn written(&self) -> Vec<String> {
        self.written.lock().unwrap().clone()
    }

    /// Waits for a write that begins after this call.
    #[track_caller]
    pub fn await_write(&self) {
        let before = self.written().len();
        wait_for("a write to be acknowledged", TIMEOUT, || (self.written().len() > before + 1).then_some(()));
    }

    pub fn pause(&self) -> MutexGuard<'_, ()> {
        self.turn.lock().unwrap()
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.must_end.store(true, Ordering::Relaxed);
        let ended = self.thread.take().unwrap().join();
        assert!(ended.is_ok() || std::thread::panicking(), "the writer has panicked");
    }
}

async fn connect(file: &PathBuf) -> Option<Api<ConfigMap>> {
    let config =
        kontiki_kubeconfig::direct(Kubeconfig::read_from(file).ok()?, &KubeConfigOptions::default()).await.ok()?;
    Some(Api::default_namespaced(kube::Client::try_from(config).ok()?))
}

async fn create(api: &Api<ConfigMap>, name: &str) -> bool {
    let metadata = ObjectMeta { name: Some(name.to_owned()), ..ObjectMeta::default() };
    let (object, options) = (ConfigMap { metadata, ..ConfigMap::default() }, PostParams::default());
    matches!(tokio::time::timeout(REQUEST_TIMEOUT, api.create(&options, &object)).await, Ok(Ok(_)))
}
