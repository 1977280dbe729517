//! `--heal` and the removal of the keys run, however the run ends.

use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process_group};

use super::{failover, keys};
use crate::support::dev::TIMEOUT;
use crate::support::store::StoreCluster;
use crate::support::{Process, wait_for};

/// It prints, and waits for the test, before it thaws the member.
const HEAL: &str = "echo healing; echo >>healing; until [ -e go ]; do sleep 0.05; done; \
                    echo more >&2; kill -CONT $m0; touch healed";

/// A run that has frozen its only member. It leads a session, as a job leads a process group.
struct Frozen {
    cluster: StoreCluster,
    bench: Child,
}

impl Frozen {
    /// `setsid` has the flags for that program, and `connect` sets the standard streams.
    async fn start(setsid: &[&str], fault: &str, connect: impl FnOnce(&mut Command)) -> Self {
        let mut cluster = StoreCluster::start(1).await;
        let endpoints = cluster.endpoints();
        let inner = failover(&mut cluster, &endpoints);

        let mut command = Command::new("setsid");
        command
            .args(setsid)
            .arg(inner.get_program())
            .args(inner.get_args())
            .args(["--duration=5s", "--heal", HEAL, "--fault"])
            .arg(format!("kill -STOP $m0; touch frozen; {fault}"))
            .envs(
                inner
                    .get_envs()
                    .filter_map(|(name, value)| Some((name, value?))),
            )
            .current_dir(cluster.path())
            .stdin(Stdio::null());
        connect(&mut command);

        let frozen = Self {
            bench: command.spawn().unwrap(),
            cluster,
        };
        frozen.await_file("frozen");
        frozen
    }

    fn file(&self, name: &str) -> PathBuf {
        self.cluster.path().join(name)
    }

    fn await_file(&self, name: &str) {
        wait_for(name, TIMEOUT, || self.file(name).exists().then_some(()));
    }

    fn signal_group(&self, signal: Signal) {
        kill_process_group(Pid::from_child(&self.bench), signal).unwrap();
    }

    fn let_heal(&self) {
        std::fs::write(self.file("go"), "").unwrap();
        self.await_file("healed");
    }

    fn assert_cleaned_up(&mut self) {
        wait_for("the end", TIMEOUT, || self.bench.try_wait().unwrap());
        assert_eq!(keys(&self.cluster), "");
        let starts = std::fs::read_to_string(self.file("healing")).unwrap();
        assert_eq!(starts, "\n", "--heal ran once");
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        let _ = std::fs::write(self.file("go"), "");
        let _ = self.bench.kill();
        let _ = self.bench.wait();
    }
}

fn pipe_output(command: &mut Command) {
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn signals_and_closed_pipes_stop_neither_the_healing_nor_the_clean_up() {
    for signal in [Signal::INT, Signal::TERM, Signal::HUP] {
        let mut run = Frozen::start(&[], "", pipe_output).await;
        run.bench.stdout = None;
        run.bench.stderr = None;

        run.signal_group(signal);
        run.await_file("healing");
        run.signal_group(signal);

        run.let_heal();
        run.assert_cleaned_up();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fault_that_still_runs_ends_before_the_healing() {
    let fault = "(until [ -e healed ]; do sleep 0.05; done; kill -STOP $m0) & wait";
    let mut run = Frozen::start(&[], fault, pipe_output).await;

    run.signal_group(Signal::TERM);

    run.let_heal();
    run.assert_cleaned_up();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_that_does_not_read_delays_no_healing() {
    let mut run = Frozen::start(&[], "seq 100000", pipe_output).await;

    run.let_heal();

    run.bench.stdout = None;
    run.bench.stderr = None;
    run.assert_cleaned_up();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn on_a_terminal_a_command_can_ask_and_ctrl_c_spares_the_healing() {
    use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};
    const CTRL_C: &[u8] = b"\x03";

    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let mut keyboard = std::fs::File::from(openpt(flags).unwrap());
    unlockpt(&keyboard).unwrap();
    let terminal = ioctl_tiocgptpeer(&keyboard, flags).unwrap();
    let fault = "read answer </dev/tty; touch $answer";
    let mut run = Frozen::start(&["--ctty"], fault, |command| {
        pipe_output(command.stdin(terminal));
    })
    .await;

    keyboard.write_all(b"answered\n").unwrap();
    run.await_file("answered");
    keyboard.write_all(CTRL_C).unwrap();
    run.await_file("healing");
    run.signal_group(Signal::INT);

    run.let_heal();
    run.assert_cleaned_up();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_signal_before_the_fault_fails_the_run() {
    let mut cluster = StoreCluster::start(1).await;
    let endpoints = cluster.endpoints();
    let mut command = failover(&mut cluster, &endpoints);
    command.args(["--duration=1h", "--fault=true"]);
    let log = cluster.path().join("bench.log");
    let mut bench = Process::spawn("bench", &mut command, &log);

    wait_for("the first keys", TIMEOUT, || {
        (!keys(&cluster).is_empty()).then_some(())
    });
    assert_eq!(bench.terminate(TIMEOUT).code(), Some(1));
    let said = std::fs::read_to_string(log).unwrap();
    assert!(
        said.contains("a signal came before --fault had run"),
        "{said}"
    );
}
