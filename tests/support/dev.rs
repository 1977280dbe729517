//! `kontiki dev` as a child process, kubectl for it, and a busybox image.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use kube::config::{KubeConfigOptions, Kubeconfig};
use serde_json::Value;

use super::images::busybox_image;
use super::kubectls::{kubectls, minor_version};
use super::{KONTIKI, Process, client, poll, succeed, text, wait_for};

/// Deadline for everything that a user would wait for.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// A running development cluster with the image `busybox`.
pub struct Dev {
    child: Child,
    pub ready: Value,
    pub dir: tempfile::TempDir,
    /// Servers and agents that a test has started again, by name.
    restarted: RefCell<BTreeMap<String, Process>>,
    stopped: bool,
}

impl Dev {
    pub fn start(servers: usize, agents: usize) -> Self {
        Self::start_by(Command::new(KONTIKI), servers, agents, &[])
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
        let mut child = command
            .args([
                "dev",
                "--client-port",
                "0",
                "--api-port",
                "0",
                "--output",
                "json",
            ])
            .args([
                "--servers",
                &servers.to_string(),
                "--agents",
                &agents.to_string(),
            ])
            .arg("--data-dir")
            .arg(dir.path().join("data"))
            .arg("--image")
            .arg(format!("busybox={}", image.display()))
            .arg("--")
            .args(server_flags)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(log)
            .spawn()
            .unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.take().unwrap())
            .read_line(&mut line)
            .unwrap();
        if line.is_empty() {
            let _ = child.wait();
            panic!("kontiki dev did not start\n{}", logs(dir.path()));
        }
        Self {
            child,
            ready: serde_json::from_str(&line).unwrap(),
            dir,
            restarted: RefCell::default(),
            stopped: false,
        }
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
        let file = Kubeconfig::read_from(self.kubeconfig()).unwrap();
        let mut config = kube::Config::from_custom_kubeconfig(file, &KubeConfigOptions::default())
            .await
            .unwrap();
        if let Some(server) = server {
            config.cluster_url = self.process(server)["api_url"]
                .as_str()
                .unwrap()
                .parse()
                .unwrap();
        }
        config.try_into().unwrap()
    }

    /// The pinned `kubectl`.
    pub fn kubectl(&self) -> Kubectl<'_> {
        Kubectl {
            dev: self,
            program: client("kubectl"),
            home: self.dir.path().join("home"),
        }
    }

    /// Each of [`kubectls`].
    pub fn every_kubectl(&self) -> Vec<Kubectl<'_>> {
        let home = |program: &Path| {
            self.dir
                .path()
                .join(program.display().to_string().replace('/', "_"))
        };
        kubectls()
            .into_iter()
            .map(|program| Kubectl {
                dev: self,
                home: home(&program),
                program,
            })
            .collect()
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
        signal(pid, rustix::process::Signal::KILL);
        self.restarted.borrow_mut().remove(name);
        wait_for(&format!("{name} to exit"), TIMEOUT, || {
            (!Path::new(&format!("/proc/{pid}")).exists()).then_some(())
        });
    }

    /// Returns its name.
    pub fn kill_leader(&self) -> String {
        let leading = || {
            self.etcdctl("endpoint status")
                .lines()
                .position(|line| line.contains(", true, "))
        };
        let name = format!("server-{}", wait_for("a leader", TIMEOUT, leading) + 1);
        self.kill(&name);
        name
    }

    pub fn etcdctl(&self, line: &str) -> String {
        let script = format!(
            ". {}; etcdctl {line}",
            self.ready["etcdctl"]["environment"].as_str().unwrap()
        );
        let path = std::env::join_paths([client("etcdctl").parent().unwrap()]).unwrap();
        text(
            &succeed(
                Command::new("/bin/sh")
                    .env("PATH", path)
                    .args(["-c", &script]),
            )
            .stdout,
        )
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
            Process::spawn(name, Command::new(KONTIKI).args(arguments), &log),
        );
    }

    /// Stops the cluster as Ctrl-C does.
    pub fn stop(&mut self) {
        self.stopped = true;
        self.restarted.take();
        signal(
            i32::try_from(self.child.id()).unwrap(),
            rustix::process::Signal::INT,
        );
        let status = wait_for("kontiki dev to stop", TIMEOUT, || {
            self.child.try_wait().unwrap()
        });
        assert!(status.success(), "{status}\n{}", logs(self.dir.path()));
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", logs(self.dir.path()));
        }
        if !self.stopped {
            self.restarted.take();
            signal(
                i32::try_from(self.child.id()).unwrap(),
                rustix::process::Signal::TERM,
            );
            let _ = self.child.wait();
        }
    }
}

pub fn signal(pid: i32, signal: rustix::process::Signal) {
    rustix::process::kill_process(rustix::process::Pid::from_raw(pid).unwrap(), signal).unwrap();
}

/// The last lines of all logs, for a failed test.
fn logs(dir: &Path) -> String {
    let mut all = String::new();
    let folders = [dir.to_owned(), dir.join("data/logs")];
    for path in folders
        .iter()
        .flat_map(|folder| fs::read_dir(folder).into_iter().flatten())
        .filter_map(Result::ok)
    {
        if path
            .path()
            .extension()
            .is_some_and(|extension| extension == "log")
        {
            let log = fs::read_to_string(path.path()).unwrap_or_default();
            let tail: Vec<&str> = log.lines().rev().take(25).collect();
            let tail: Vec<&str> = tail.into_iter().rev().collect();
            all.push_str(&format!(
                "--- {}\n{}\n",
                path.path().display(),
                tail.join("\n")
            ));
        }
    }
    all
}

pub struct Kubectl<'a> {
    dev: &'a Dev,
    pub program: PathBuf,
    /// Separate for each version, because of the discovery cache.
    home: PathBuf,
}

impl Kubectl<'_> {
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command
            .env("HOME", &self.home)
            .arg("--kubeconfig")
            .arg(self.dev.kubeconfig())
            .args(arguments);
        command
    }

    /// The minor version, such as 33 for 1.33.
    #[track_caller]
    pub fn minor(&self) -> u32 {
        minor_version(&self.program)
    }

    /// Standard output of a command that succeeds without warnings.
    #[track_caller]
    pub fn run(&self, arguments: &[&str]) -> String {
        let output = succeed(&mut self.command(arguments));
        let errors = text(&output.stderr);
        // kubectl up to 1.32 starts to read before it knows its streams, and may complain about the
        // empty first message.
        let is_quiet = errors
            .lines()
            .all(|line| line.ends_with("Unknown stream id 1, discarding message"));
        assert!(
            is_quiet,
            "{}: kubectl {}: {errors}",
            self.program.display(),
            arguments.join(" ")
        );
        text(&output.stdout)
    }

    /// Standard error of a command that fails.
    #[track_caller]
    pub fn refused(&self, arguments: &[&str]) -> String {
        let output = self
            .command(arguments)
            .stdin(Stdio::null())
            .output()
            .unwrap();
        assert!(
            !output.status.success(),
            "kubectl {} succeeded: {}",
            arguments.join(" "),
            text(&output.stdout)
        );
        text(&output.stderr)
    }

    /// `kubectl <verb> -f` of a manifest.
    #[track_caller]
    pub fn file(&self, verb: &str, manifest: &str) -> String {
        let file = self.manifest(manifest);
        self.run(&[verb, "-f", file.path().to_str().unwrap()])
    }

    pub fn manifest(&self, manifest: &str) -> tempfile::NamedTempFile {
        let file = tempfile::Builder::new()
            .suffix(".yaml")
            .tempfile_in(self.dev.dir.path())
            .unwrap();
        fs::write(file.path(), manifest).unwrap();
        file
    }

    /// `kubectl get -o jsonpath`.
    #[track_caller]
    pub fn field(&self, object: &str, path: &str) -> String {
        self.run(&["get", object, "-o", &format!("jsonpath={{{path}}}")])
    }

    /// Waits until a field has a value.
    #[track_caller]
    pub fn await_field(&self, object: &str, path: &str, expected: &str) {
        let mut last = String::new();
        let reached = poll(TIMEOUT, || {
            last = self.field(object, path);
            (last == expected).then_some(())
        });
        assert!(
            reached.is_some(),
            "{object} {path} is {last:?}, not {expected:?}\n{}",
            self.run(&["describe", object])
        );
    }
}
