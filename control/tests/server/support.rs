//! Test fixtures: etcd, a control plane, and an old and a new kubectl.

pub mod client;
pub mod https;
#[path = "../../../tests/support/kubectls.rs"]
mod kubectls;
pub mod world;

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use kontiki_control::server::{ControlConfig, ControlPlane, Running};
use kontiki_control::storage::Storage;
use kontiki_eventually::free_port;
use tokio::sync::watch;

pub use self::kubectls::{kubectls, minor_version as minor, pinned};

/// Timeout for every operation, generous enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);

const ETCD_LOG: &str = "etcd.log";

pub struct Etcd {
    process: Child,
    pub endpoint: String,
    data: tempfile::TempDir,
}

impl Etcd {
    pub fn start() -> Self {
        let data = tempfile::tempdir().expect("create a temporary directory");
        let (client, peer) = (free_port(), free_port());
        let endpoint = format!("http://127.0.0.1:{client}");
        let peer = format!("http://127.0.0.1:{peer}");
        let process = Command::new(pinned("etcd"))
            .arg("--data-dir")
            .arg(data.path().join("etcd"))
            .args([
                "--listen-client-urls",
                &endpoint,
                "--advertise-client-urls",
                &endpoint,
            ])
            .args([
                "--listen-peer-urls",
                &peer,
                "--initial-advertise-peer-urls",
                &peer,
            ])
            .args(["--initial-cluster", &format!("default={peer}")])
            .args(["--unsafe-no-fsync", "--log-level", "error"])
            .env("ETCD_UNSUPPORTED_ARCH", std::env::consts::ARCH)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(data.path().join(ETCD_LOG)).expect("create a log"))
            .spawn()
            .expect("etcd is installed");
        Self {
            process,
            endpoint,
            data,
        }
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.data.path().join(ETCD_LOG));
            eprintln!("--- errors of etcd\n{}", log.unwrap_or_default());
        }
    }
}

/// A control plane with its own etcd, running in a separate thread.
pub struct Cluster {
    pub home: tempfile::TempDir,
    pub kubeconfig: PathBuf,
    stop: Option<tokio::sync::oneshot::Sender<()>>,
    thread: Option<std::thread::JoinHandle<()>>,
    _etcd: Etcd,
}

impl Cluster {
    pub fn start(run_controllers: bool) -> Self {
        Self::configured(move |config| config.run_controllers = run_controllers)
    }

    pub fn configured(configure: impl FnOnce(&mut ControlConfig) + Send + 'static) -> Self {
        let etcd = Etcd::start();
        let home = tempfile::tempdir().expect("create a temporary directory");
        let kubeconfig = home.path().join("kubeconfig");
        let (stop, stopped) = tokio::sync::oneshot::channel();
        let (ready, started) = std::sync::mpsc::channel();
        let (endpoint, data_dir, file) = (
            etcd.endpoint.clone(),
            home.path().join("data"),
            kubeconfig.clone(),
        );
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .expect("create a runtime");
            runtime.block_on(async move {
                let (_leader, leadership) = watch::channel(true);
                let mut config = ControlConfig::new(([127, 0, 0, 1], 0).into(), data_dir);
                configure(&mut config);
                let storage = Storage::connect(&[endpoint]).expect("valid endpoint");
                let running: Running = ControlPlane::start(config, storage, leadership)
                    .await
                    .expect("start the control plane");
                let url = format!("https://{}", running.address());
                let text = running
                    .admin_kubeconfig(&[url])
                    .expect("issue a kubeconfig");
                std::fs::write(file, text).expect("write the kubeconfig");
                ready.send(()).expect("the test is waiting");
                let _ = stopped.await;
                running.shutdown().await;
            });
        });
        started
            .recv_timeout(TIMEOUT)
            .expect("control plane started in time");
        let cluster = Self {
            home,
            kubeconfig,
            stop: Some(stop),
            thread: Some(thread),
            _etcd: etcd,
        };
        let kubectl = kubectls().pop().expect("kubectl is installed");
        cluster.wait("the cluster's own objects", || {
            let found = cluster.run(&kubectl, &["get", "endpoints", "kubernetes"], "");
            found.status.success()
        });
        cluster
    }

    /// Runs kubectl. Each version has its own cache.
    pub fn run(&self, kubectl: &Path, arguments: &[&str], stdin: &str) -> Output {
        use std::io::Write;
        let cache = self
            .home
            .path()
            .join(kubectl.display().to_string().replace('/', "_"));
        let mut child = Command::new(kubectl)
            .args(arguments)
            .env("KUBECONFIG", &self.kubeconfig)
            .env("HOME", &cache)
            .env("EDITOR", "sed -i s/colour:.*/colour:\\ edited/")
            .env_remove("KUBE_EDITOR")
            .current_dir(self.home.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("start kubectl");
        let mut input = child.stdin.take().expect("piped");
        input.write_all(stdin.as_bytes()).expect("write to kubectl");
        drop(input);
        child.wait_with_output().expect("wait for kubectl")
    }

    /// Runs kubectl and returns its output. Panics if it fails or writes to stderr.
    pub fn ok(&self, kubectl: &Path, arguments: &[&str], stdin: &str) -> String {
        let output = self.run(kubectl, arguments, stdin);
        let (out, err) = (
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr),
        );
        assert!(
            output.status.success() && err.is_empty(),
            "{} {arguments:?}: {}\n{out}\n{err}",
            kubectl.display(),
            output.status
        );
        out.into_owned()
    }

    /// Runs kubectl and returns its error message. Panics if it succeeds.
    pub fn refused(&self, kubectl: &Path, arguments: &[&str], stdin: &str) -> String {
        let output = self.run(kubectl, arguments, stdin);
        assert!(
            !output.status.success(),
            "{} {arguments:?} succeeded",
            kubectl.display()
        );
        String::from_utf8_lossy(&output.stderr).into_owned()
    }

    /// Starts a kubectl that keeps running, such as `get -w`.
    pub fn background(&self, kubectl: &Path, arguments: &[&str]) -> Watching {
        let mut child = Command::new(kubectl)
            .args(arguments)
            .env("KUBECONFIG", &self.kubeconfig)
            .env("HOME", self.home.path().join("watching"))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("start kubectl");
        let mut output = child.stdout.take().expect("piped");
        let (lines, seen) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(size @ 1..) = output.read(&mut buffer) {
                if lines
                    .send(String::from_utf8_lossy(&buffer[..size]).into_owned())
                    .is_err()
                {
                    return;
                }
            }
        });
        Watching {
            child,
            seen,
            text: String::new(),
        }
    }

    pub fn wait(&self, what: &str, mut held: impl FnMut() -> bool) {
        let deadline = Instant::now() + TIMEOUT;
        while !held() {
            assert!(Instant::now() < deadline, "timed out waiting for {what}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if let Some(stop) = self.stop.take() {
            let _ = stop.send(());
        }
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

pub struct Watching {
    child: Child,
    seen: std::sync::mpsc::Receiver<String>,
    text: String,
}

impl Watching {
    /// Waits until the output contains `part`.
    pub fn until(&mut self, part: &str) {
        let deadline = Instant::now() + TIMEOUT;
        while !self.text.contains(part) {
            let left = deadline.saturating_duration_since(Instant::now());
            match self.seen.recv_timeout(left) {
                Ok(more) => self.text.push_str(&more),
                Err(_) => panic!("timed out waiting for {part:?} in:\n{}", self.text),
            }
        }
    }
}

impl Drop for Watching {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
