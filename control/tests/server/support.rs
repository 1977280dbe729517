//! Test fixtures: control planes on the pinned etcd, and their clients.

pub mod client;
pub mod https;
pub mod world;

use std::path::PathBuf;
use std::thread::JoinHandle;
use std::time::Duration;

use kontiki_control::server::ControlConfig;
use kontiki_harness::store::StoreCluster;
use kontiki_harness::{Kubectl, wait_for};
use tokio::sync::oneshot;

use self::world::World;

/// Timeout for every operation, generous enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A [`World`] of one server in a thread of its own, for tests whose clients block.
pub struct Cluster {
    pub home: tempfile::TempDir,
    pub kubeconfig: PathBuf,
    running: Option<(oneshot::Sender<()>, JoinHandle<StoreCluster>)>,
}

impl Cluster {
    pub fn start(run_controllers: bool) -> Self {
        Self::configured(move |config| config.run_controllers = run_controllers)
    }

    pub fn configured(configure: impl FnMut(&mut ControlConfig) + Send + 'static) -> Self {
        let (stop, stopped) = oneshot::channel();
        let (ready, started) = std::sync::mpsc::channel();
        let thread = std::thread::spawn(move || {
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            runtime.enable_all().build().unwrap().block_on(async {
                let world = World::configured(1, configure).await;
                let server = &world.servers[0];
                ready
                    .send(server.admin_kubeconfig(&world.url(0)).unwrap())
                    .unwrap();

                let _ = stopped.await;
                server.shutdown().await;
                // The test's thread drops it, and so shows its log after a failure.
                world.etcd
            })
        });

        let home = tempfile::tempdir().unwrap();
        let kubeconfig = home.path().join("kubeconfig");
        std::fs::write(&kubeconfig, started.recv_timeout(TIMEOUT).unwrap()).unwrap();

        let cluster = Self {
            home,
            kubeconfig,
            running: Some((stop, thread)),
        };
        cluster.wait("the cluster's own objects", || {
            cluster.kubectl().succeeds(&["get", "endpoints/kubernetes"])
        });
        cluster
    }

    /// The newest version.
    pub fn kubectl(&self) -> Kubectl {
        let pinned = Kubectl::new(&self.kubeconfig, &self.home);
        pinned.versions().pop().unwrap()
    }

    #[track_caller]
    pub fn wait(&self, what: &str, mut holds: impl FnMut() -> bool) {
        wait_for(what, TIMEOUT, || holds().then_some(()));
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}
