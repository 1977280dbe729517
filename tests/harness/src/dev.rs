//! `kontiki dev` as a child process, and its clients.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use kube::config::{KubeConfigOptions, Kubeconfig};
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use crate::images::busybox_image;
use crate::programs::kontiki;
use crate::{Etcdctl, Kubectl, Process, print_logs, signal, wait_for};

/// Deadline for everything that a user would wait for.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// A running development cluster.
pub struct Dev {
    child: Child,
    /// What `kontiki dev --output json` has printed.
    pub ready: Value,
    pub dir: TempDir,
    /// Servers and agents that a test has started again, by name.
    restarted: RefCell<BTreeMap<String, Process>>,
    stopped: bool,
}

impl Dev {
    /// Starts a cluster whose nodes have the image `busybox`.
    pub fn start(servers: usize, agents: usize) -> Self {
        Self::start_by(kontiki(), servers, agents, &[])
    }

    /// Starts the cluster with a command that runs `kontiki` with further arguments.
    pub fn start_by(
        mut command: Command,
        servers: usize,
        agents: usize,
        server_flags: &[&str],
    ) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let image = busybox_image(dir.path());
        let log = fs::File::create(dir.path().join("dev.log")).unwrap();
        command.stderr(log);

        let mut flags = vec![
            format!("--servers={servers}"),
            format!("--agents={agents}"),
            format!("--data-dir={}/data", dir.path().display()),
            format!("--image=busybox={}", image.display()),
            "--".to_owned(),
        ];
        flags.extend(server_flags.iter().map(ToString::to_string));
        Self::launch(command, dir, &flags).expect("kontiki dev starts")
    }

    /// Runs `kontiki dev` on free ports, until it is ready or has exited.
    pub fn launch(
        mut command: Command,
        dir: TempDir,
        flags: &[String],
    ) -> Result<Self, ExitStatus> {
        let mut child = command
            .args(["dev", "--client-port=0", "--api-port=0", "--output=json"])
            .args(flags)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();

        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let Some(line) = lines.next() else {
            print_all_logs(dir.path());
            return Err(child.wait().unwrap());
        };

        Ok(Self {
            child,
            ready: serde_json::from_str(&line.unwrap()).unwrap(),
            dir,
            restarted: RefCell::default(),
            stopped: false,
        })
    }

    /// The process ID of `kontiki dev`.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    pub fn kubeconfig(&self) -> &Path {
        Path::new(self.ready["kubeconfig"].as_str().unwrap())
    }

    /// A kubeconfig that acts as a user without rights.
    pub fn kubeconfig_of(&self, user: &str) -> PathBuf {
        let mut file = Kubeconfig::read_from(self.kubeconfig()).unwrap();
        file.auth_infos[0].auth_info.as_mut().unwrap().impersonate = Some(user.to_owned());
        let path = self.dir.path().join(format!("{user}.kubeconfig"));
        fs::write(&path, serde_json::to_vec(&file).unwrap()).unwrap();
        path
    }

    /// A client of one server, or of the kubeconfig's current context.
    pub async fn client(&self, server: Option<&str>) -> kube::Client {
        self.client_config(server).await.try_into().unwrap()
    }

    /// The settings of [`Self::client`].
    pub async fn client_config(&self, server: Option<&str>) -> kube::Config {
        let file = Kubeconfig::read_from(self.kubeconfig()).unwrap();
        let mut config = kontiki_kubeconfig::direct(file, &KubeConfigOptions::default())
            .await
            .unwrap();
        if let Some(server) = server {
            config.cluster_url = self.process(server)["api_url"]
                .as_str()
                .unwrap()
                .parse()
                .unwrap();
        }
        config
    }

    pub fn kubectl(&self) -> Kubectl {
        Kubectl::new(self.kubeconfig(), &self.dir)
    }

    /// What `kontiki dev` has printed about a server or an agent.
    pub fn process(&self, name: &str) -> &Value {
        let mut all = ["servers", "agents"]
            .iter()
            .flat_map(|kind| self.ready[*kind].as_array().unwrap());
        all.find(|entry| entry["name"] == name).unwrap()
    }

    /// The process id of a server or an agent.
    pub fn pid(&self, name: &str) -> i32 {
        let restarted = self
            .restarted
            .borrow()
            .get(name)
            .map(|process| process.pid().into());
        i32::try_from(restarted.or(self.process(name)["pid"].as_i64()).unwrap()).unwrap()
    }

    /// Kills a server or an agent, and waits until it is gone.
    pub fn kill(&self, name: &str) {
        let pid = self.pid(name);
        signal(pid, Signal::KILL);
        self.restarted.borrow_mut().remove(name);
        wait_for(&format!("{name} to exit"), TIMEOUT, || {
            (!Path::new(&format!("/proc/{pid}")).exists()).then_some(())
        });
    }

    /// Returns its name.
    pub fn kill_leader(&self) -> String {
        let leading = || {
            self.etcdctl()
                .run(&["endpoint", "status"])
                .lines()
                .position(|line| line.contains(", true, "))
        };
        let name = format!("server-{}", wait_for("a leader", TIMEOUT, leading) + 1);
        self.kill(&name);
        name
    }

    /// Makes a client for all servers, in their order.
    pub fn etcdctl(&self) -> Etcdctl {
        let urls = self.ready["endpoints"].as_array().unwrap();
        let urls: Vec<_> = urls.iter().filter_map(Value::as_str).collect();
        let file =
            |name: &str| format!("--{name}={}", self.ready["etcdctl"][name].as_str().unwrap());

        Etcdctl::new(&urls.join(","))
            .with(file("cacert"))
            .with(file("cert"))
            .with(file("key"))
    }

    /// Starts a killed server or agent again.
    pub fn restart(&self, name: &str) {
        let arguments = self.process(name)["arguments"]
            .as_array()
            .unwrap()
            .iter()
            .map(|word| word.as_str().unwrap());
        let log = self.dir.path().join(format!("data/logs/{name}.log"));
        self.restarted.borrow_mut().insert(
            name.to_owned(),
            Process::spawn(name, kontiki().args(arguments), &log),
        );
    }

    /// Stops the cluster as Ctrl-C does.
    pub fn stop(&mut self) {
        self.stopped = true;
        self.restarted.take();
        signal(self.id().cast_signed(), Signal::INT);
        let status = wait_for("kontiki dev to stop", TIMEOUT, || {
            self.child.try_wait().unwrap()
        });
        assert!(status.success(), "kontiki dev: {status}");
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        if std::thread::panicking() {
            print_all_logs(self.dir.path());
        }
        if !self.stopped {
            self.restarted.take();
            signal(self.id().cast_signed(), Signal::TERM);
            let _ = self.child.wait();
        }
    }
}

fn print_all_logs(dir: &Path) {
    print_logs(dir);
    print_logs(&dir.join("data/logs"));
}
