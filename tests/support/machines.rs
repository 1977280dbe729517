//! Simulated machines on a common network. Each has its own network, host name, `/var/lib`,
//! `/var/log`, `/run` and processes, which are removed on drop.

use std::fs::File;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use serde_json::Value;

use super::dev::TIMEOUT;
use super::{KONTIKI, Process, poll, print_logs, succeed, text, wait_for};

use kontiki_bench::netns::Link;
pub use kontiki_bench::netns::Network;

/// The administrator's kubeconfig on a server.
pub const KUBECONFIG: &str = "/var/lib/kontiki/server/admin.kubeconfig";

const NO_DISK_THRESHOLDS: &str =
    "--eviction-hard 'memory.available<100Mi' --image-gc-high-threshold 100";

/// `$0` is the host name, `$1` the machine's directory. The shell keeps running to reap orphaned
/// processes, until the test closes the FIFO `cord`. So a machine also ends if its test is killed.
///
/// The machine drops its copies of the mounts of other tests' clusters. They would appear in its
/// `/proc/mounts`, and vanish from it when such a cluster ends.
const BOOT: &str = "cut -d' ' -f2 /proc/mounts | grep ^/run/kontiki | xargs -r umount -l; \
                    hostname \"$0\" && mount --bind \"$1/lib\" /var/lib && mount --bind \"$1/run\" /run \
                    && mount --bind \"$1/log\" /var/log \
                    && busybox ip route add default via 10.0.0.1 && exec 3<\"$1/cord\" && touch \"$1/up\" \
                    && until cat <&3; do :; done 2>/dev/null";

pub struct Machine {
    pub address: String,
    pub link: Link,
    /// Parent cgroup of its pods. All machines share the cgroups of this one.
    pub cgroup: String,
    /// A shared library that its commands load first.
    pub preload: Option<PathBuf>,
    dir: PathBuf,
    /// Process ID of its init in this namespace; all other processes die with it.
    init: u32,
    _power: Process,
    _cord: File,
}

impl Machine {
    pub fn boot(network: &mut Network, dir: &Path, name: &str) -> Self {
        // Shell lines would only fail without them.
        super::programs::busybox();
        super::programs::pinned("kubectl");

        let dir = dir.join(name);
        for folder in ["lib", "log", "run", "bin", "home"] {
            std::fs::create_dir_all(dir.join(folder)).unwrap();
        }
        std::os::unix::fs::symlink(KONTIKI, dir.join("bin/kontiki")).unwrap();

        let cord = dir.join("cord");
        succeed(Command::new("mkfifo").arg(&cord));
        let cord = File::options().read(true).write(true).open(cord).unwrap();

        let link = network.link().unwrap();
        let mut command = Command::new("unshare");
        command.args([
            "--mount",
            "--uts",
            "--pid",
            "--fork",
            "--kill-child",
            "--mount-proc",
            "--propagation",
            "private",
        ]);
        command.args(["sh", "-c", BOOT, name]).arg(&dir);
        let power = link
            .inside(|| Ok(Process::spawn(name, &mut command, &dir.join("boot.log"))))
            .unwrap();
        wait_for(&format!("{name} to boot"), Duration::from_secs(20), || {
            dir.join("up").exists().then_some(())
        });
        let children =
            std::fs::read_to_string(format!("/proc/{0}/task/{0}/children", power.pid())).unwrap();
        let init = children.trim().parse().unwrap();
        Self {
            address: link.address.to_string(),
            link,
            cgroup: format!("kontiki-test-{init}"),
            preload: None,
            dir,
            init,
            _power: power,
            _cord: cord,
        }
    }

    /// Replaces `kontiki`, as a package does. Running processes keep the old program.
    pub fn install(&self, program: &Path) {
        let link = self.dir.join("bin/kontiki");
        std::fs::remove_file(&link).unwrap();
        std::os::unix::fs::symlink(program, link).unwrap();
    }

    pub fn program(&self) -> PathBuf {
        self.dir.join("bin/kontiki").read_link().unwrap()
    }

    /// The working directory of its commands.
    pub fn home(&self) -> PathBuf {
        self.dir.join("home")
    }

    /// A shell command on this machine, with `kontiki` on its PATH.
    pub fn command(&self, line: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.args([
            "--target",
            &self.init.to_string(),
            "--net",
            "--mount",
            "--uts",
            "--pid",
            "--",
            "sh",
            "-c",
            // Entering a mount namespace changes to its root.
            &format!("cd || exit; {line}"),
        ]);
        let path = std::env::var_os("PATH").unwrap_or_default();
        let first = [self.dir.join("bin")]
            .into_iter()
            .chain(super::programs::tool_folders());
        let path = std::env::join_paths(first.chain(std::env::split_paths(&path))).unwrap();
        command.env("PATH", path).env("HOME", self.home());
        command.envs(self.preload.iter().map(|library| ("LD_PRELOAD", library)));
        command.stdin(Stdio::null());
        command
    }

    pub fn run(&self, line: &str) -> Output {
        self.command(line).output().unwrap()
    }

    /// Standard output of a command that succeeds.
    #[track_caller]
    pub fn succeed(&self, line: &str) -> String {
        let output = self.run(line);
        assert!(
            output.status.success(),
            "{line}: {}\n{}",
            output.status,
            text(&output.stderr)
        );
        text(&output.stdout)
    }

    /// Runs a command in the background, with its output in `NAME.out` and `NAME.err`.
    pub fn spawn(&self, name: &str, line: &str) {
        let (out, err) = (
            self.dir.join(format!("{name}.out")),
            self.dir.join(format!("{name}.err")),
        );
        // A first start prints its tokens only into a private file.
        let mut private = File::options();
        private.create(true).append(true).mode(0o600);
        private.open(&out).unwrap();

        let line = format!(
            "{line} >>'{}' 2>>'{}' & echo $! >'{}'",
            out.display(),
            err.display(),
            self.pid(name)
        );
        self.succeed(&line);
    }

    /// Starts the first server, and returns the commands that it prints: for servers, and for
    /// agents.
    pub fn create_cluster(&self, flags: &str) -> Vec<String> {
        self.spawn("server", &format!("kontiki server {flags}"));
        self.join_commands("server")
    }

    /// Waits for those that a command of [`Machine::spawn`] prints.
    pub fn join_commands(&self, name: &str) -> Vec<String> {
        wait_for("the first server to print the commands", TIMEOUT, || {
            let printed = self.printed(name);
            let lines = printed
                .lines()
                .map(str::trim)
                .filter(|line| line.starts_with("kontiki "))
                .map(str::to_owned);
            Some(lines.collect::<Vec<_>>())
                .filter(|lines| lines.len() == 2 && printed.contains("kubectl get nodes"))
        })
    }

    /// Runs kubectl on a server.
    #[track_caller]
    pub fn kubectl(&self, arguments: &str) -> String {
        self.succeed(&format!("KUBECONFIG={KUBECONFIG} kubectl {arguments}"))
    }

    #[track_caller]
    pub fn apply(&self, manifest: &str) {
        self.kubectl(&format!(
            "apply --server-side -f - <<'END'\n{manifest}\nEND"
        ));
    }

    /// The exit code and the report of `kontiki status`.
    pub fn status(&self) -> (Option<i32>, Value) {
        let output = self.run("kontiki status -o json");
        (
            output.status.code(),
            serde_json::from_slice(&output.stdout).unwrap_or_else(|_| text(&output.stderr).into()),
        )
    }

    #[track_caller]
    pub fn await_status(&self, code: i32, is_right: impl Fn(&Value) -> bool) {
        let is_reached = || {
            Some(self.status()).filter(|(found, report)| *found == Some(code) && is_right(report))
        };
        assert!(poll(TIMEOUT, is_reached).is_some(), "{:#}", self.status().1);
    }

    /// Waits on a server until a node has joined and takes pods.
    pub fn await_node(&self, node: &str) {
        let taints = r#"{.spec.taints[?(@.effect!="PreferNoSchedule")]}"#;
        let get =
            format!("get node {node} --ignore-not-found -o 'jsonpath={{.metadata.name}}{taints}'");
        wait_for(&format!("{node} to have no taints"), TIMEOUT, || {
            (self.kubectl(&get) == node).then_some(())
        });
    }

    /// Starts a `kontiki node-agent` command as `agent`. It ignores the shared disk, which may be
    /// almost full.
    pub fn spawn_agent(&self, line: &str) {
        self.spawn_agent_with_thresholds(line, NO_DISK_THRESHOLDS);
    }

    /// Ends all its processes at once, and leaves what a reboot would.
    pub fn lose_power(&self) {
        // Only a process that has entered the machine's PID namespace has no parent there.
        self.succeed(
            "test $PPID = 0 && kill -KILL -1; while busybox pidof kontiki; do sleep 0.05; done",
        );
        self.succeed(&format!(
            "kontiki node-agent --only-remove-pods --data-dir /run/none --cgroup-parent {}",
            self.cgroup
        ));
        self.succeed("cut -d' ' -f2 /proc/mounts | grep ^/var/lib/kubelet/ | xargs -r umount -l");
    }

    /// Leads to a path of this machine, through its mounts.
    pub fn path(&self, absolute: &str) -> PathBuf {
        format!("/proc/{}/root{absolute}", self.init).into()
    }

    /// Returns the IDs of the processes that run this subcommand.
    pub fn pids(&self, subcommand: &str) -> Vec<String> {
        let list = format!(
            "cd /proc; for pid in [0-9]*; do \
             test \"$(tr '\\0' ' ' <$pid/cmdline | cut -d' ' -f2)\" != {subcommand} || echo $pid; done"
        );
        self.succeed(&list).lines().map(str::to_owned).collect()
    }

    /// Whether a command of [`Machine::spawn`] still runs.
    pub fn runs(&self, name: &str) -> bool {
        self.run(&format!("kill -0 $(cat '{}')", self.pid(name)))
            .status
            .success()
    }

    /// Starts a `kontiki up` command as `up`, which ignores the shared disk too.
    pub fn spawn_up(&self, line: &str) {
        self.spawn(
            "up",
            &format!(
                "{line} --cgroup-parent {} {NO_DISK_THRESHOLDS}",
                self.cgroup
            ),
        );
    }

    /// Kills the agent and leaves what a reboot would: no shims, containers, pod cgroups, links or
    /// run directory.
    pub fn lose_pods(&self) {
        self.kill("agent");
        self.succeed(&format!(
            "kontiki node-agent --only-remove-pods --cgroup-parent {}",
            self.cgroup
        ));
    }

    pub fn spawn_agent_with_thresholds(&self, line: &str, thresholds: &str) {
        self.spawn(
            "agent",
            &format!("{line} --cgroup-parent {} {thresholds}", self.cgroup),
        );
    }

    /// Sends a signal, such as `STOP`, to a command of [`Machine::spawn`].
    pub fn signal(&self, name: &str, signal: &str) {
        self.succeed(&format!("kill -{signal} $(cat '{}')", self.pid(name)));
    }

    /// Sends it to the command's children, such as the server and the agent of `kontiki up`.
    pub fn signal_children(&self, name: &str, signal: &str) {
        let pid = format!("$(cat '{}')", self.pid(name));
        self.succeed(&format!(
            "kill -{signal} $(cat /proc/{pid}/task/*/children)"
        ));
    }

    /// Stops a command of [`Machine::spawn`] with SIGTERM, and waits for it.
    pub fn stop(&self, name: &str) {
        self.end(name, "TERM");
    }

    pub fn kill(&self, name: &str) {
        self.end(name, "KILL");
    }

    /// Kills `kontiki up` with its server and its agent, so that none of them stops in order.
    pub fn kill_up(&self) {
        self.signal("up", "STOP");
        self.signal_children("up", "KILL");
        self.kill("up");
    }

    fn end(&self, name: &str, signal: &str) {
        self.signal(name, signal);
        self.succeed(&format!(
            "while kill -0 $(cat '{}') 2>/dev/null; do sleep 0.05; done",
            self.pid(name)
        ));
    }

    fn pid(&self, name: &str) -> String {
        self.dir.join(format!("{name}.pid")).display().to_string()
    }

    pub fn printed(&self, name: &str) -> String {
        std::fs::read_to_string(self.dir.join(format!("{name}.out"))).unwrap_or_default()
    }

    pub fn logged(&self, name: &str) -> String {
        std::fs::read_to_string(self.dir.join(format!("{name}.err"))).unwrap_or_default()
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // Pods have cgroups outside the machine's namespaces.
        let _ = self.run(&format!(
            "test -e '{}' && kontiki reset --keep-data --yes",
            self.pid("up")
        ));
        let (agent, cgroup) = (self.pid("agent"), &self.cgroup);
        let remove = format!("kontiki node-agent --only-remove-pods --cgroup-parent {cgroup}");
        let _ = self.run(&format!(
            "test -e '{agent}' || exit; kill -KILL $(cat '{agent}'); {remove}"
        ));
        if std::thread::panicking() {
            print_logs(&self.dir);
        }
    }
}
