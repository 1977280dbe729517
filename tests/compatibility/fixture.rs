//! Unpacks an archive that `record.sh` wrote, and compares today's answers with the recorded ones.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::time::Duration;

use kontiki_connections::ports::claim;
use kontiki_data_dir::format::NEWEST;
use kontiki_node_agent::runtime::unshare_mounts_of_thread;
use rustix::process::Signal;
use serde_json::Value;

use crate::support::{KONTIKI, Kubectl, Process, poll, print_logs, succeed, text};

pub const TIMEOUT: Duration = Duration::from_secs(60);

/// Fields that change while a cluster runs, or with the member that answers.
const VOLATILE: [&str; 6] = [
    "member_id",
    "raft_term",
    "ttl",
    "status",
    "resourceVersion",
    "managedFields",
];

const FIXTURES: &str = "tests/compatibility/fixtures";

/// A folder of archives: `format-N` from the first program of a format, or `format-N-COMMIT` from a
/// later release.
pub struct Recording {
    pub format: u16,
    name: String,
}

impl Recording {
    pub fn all() -> Vec<Self> {
        let names = fs::read_dir(FIXTURES)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut all = Vec::from_iter(names.map(|name| Self {
            format: format_of(&name),
            name,
        }));
        all.sort_by(|one, other| one.name.cmp(&other.name));

        for format in 1..=NEWEST {
            assert!(
                all.iter().any(|recording| recording.format == format),
                "format {format} has no fixture"
            );
        }
        all
    }

    /// Returns the recordings that have this archive. There is at least one.
    pub fn with(archive: &str) -> Vec<Self> {
        let found = Vec::from_iter(
            Self::all()
                .into_iter()
                .filter(|recording| recording.archive(archive).exists()),
        );
        assert!(!found.is_empty(), "no fixture has the archive {archive}");
        found
    }

    fn archive(&self, name: &str) -> PathBuf {
        Path::new(FIXTURES)
            .join(&self.name)
            .join(format!("{name}.tar.gz"))
    }
}

fn format_of(recording: &str) -> u16 {
    recording.split('-').nth(1).unwrap().parse().unwrap()
}

/// An archive, mounted at `/srv` for this thread and its children.
pub struct Fixture {
    pub format: u16,
    processes: Vec<Process>,
    dir: tempfile::TempDir,
}

impl Fixture {
    pub fn unpack(recording: &Recording, name: &str) -> Self {
        println!("opening {}/{name}", recording.name);
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("srv");
        fs::create_dir_all(data.join("tools")).unwrap();
        fs::copy("/bin/busybox", data.join("tools/busybox")).unwrap();
        let archive = recording.archive(name);
        succeed(
            Command::new("tar")
                .args(["--extract", "--xattrs", "--file"])
                .arg(archive)
                .arg("-C")
                .arg(&data),
        );
        unshare_mounts_of_thread().expect("these tests need root");
        succeed(Command::new("mount").arg("--bind").arg(&data).arg("/srv"));
        Self {
            format: recording.format,
            processes: Vec::new(),
            dir,
        }
    }

    /// As in `record.sh`. Other tests draw their free ports from the same range, so this waits for
    /// one that holds the port, and keeps later ones off it.
    pub fn port(&self, number: u16) -> u16 {
        static CLAIMED: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());

        let port = 20000 + 100 * self.format + number;
        if CLAIMED.lock().unwrap().insert(port) {
            poll(TIMEOUT, || claim(port).ok());
        }
        port
    }

    pub fn url(&self, number: u16) -> String {
        format!("http://127.0.0.1:{}", self.port(number))
    }

    /// Starts `kontiki` with these words.
    pub fn start(&mut self, words: &str) {
        let log = self.dir.path().join("kontiki.log");
        self.processes.push(Process::spawn(
            words,
            Command::new(KONTIKI).args(words.split_whitespace()),
            &log,
        ));
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("kontiki.log")).unwrap_or_default()
    }

    /// Stops all processes in reverse order: an agent needs its server to remove its pods.
    pub fn stop(&mut self) {
        while let Some(mut process) = self.processes.pop() {
            if process.is_running() {
                process.signal(Signal::TERM);
                poll(TIMEOUT, || (!process.is_running()).then_some(()));
            }
        }
    }

    /// Asks `client` each recorded query.
    pub fn compare(&self, client: impl Fn(&str) -> String) {
        let answers = fs::read_to_string("/srv/answers").unwrap();
        assert!(!answers.is_empty(), "no answers were recorded");
        for (query, recorded) in answers.lines().map(|line| line.split_once('\t').unwrap()) {
            let parse = |answer: &str| serde_json::from_str::<Value>(answer).unwrap();
            assert_kept(
                &parse(recorded),
                &parse(&client(query)),
                &format!("format {}: {query}: ", self.format),
            );
        }
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.stop();
        if std::thread::panicking() {
            print_logs(Path::new("/srv/dev/logs"));
            print_logs(self.dir.path());
        }
        let _ = Command::new("umount").args(["--lazy", "/srv"]).status();
    }
}

/// A later release may add fields, but loses and changes none.
pub fn assert_kept(recorded: &Value, now: &Value, path: &str) {
    match (recorded, now) {
        (Value::Object(fields), Value::Object(_)) => {
            for (name, value) in fields
                .iter()
                .filter(|(name, _)| !VOLATILE.contains(&name.as_str()))
            {
                assert_kept(value, &now[name], &format!("{path}.{name}"));
            }
        }
        (Value::Array(items), Value::Array(now)) if items.len() == now.len() => {
            for (index, (item, now)) in items.iter().zip(now).enumerate() {
                assert_kept(item, now, &format!("{path}[{index}]"));
            }
        }
        _ => assert_eq!(now, recorded, "{path}"),
    }
}

pub fn kubectl(kubeconfig: &str, words: &str) -> Command {
    Kubectl::new(kubeconfig, "/srv/home").line(words)
}

#[track_caller]
pub fn output(mut command: Command) -> String {
    text(&succeed(&mut command).stdout)
}

/// Repeats a client's command until it succeeds with an output that contains `expected`.
#[track_caller]
pub fn await_output(command: &mut Command, expected: &str) {
    let mut last = String::new();
    let found = poll(TIMEOUT, || {
        let output = command.output().unwrap();
        last = text(&output.stdout) + &text(&output.stderr);
        (output.status.success() && last.contains(expected)).then_some(())
    });
    assert!(
        found.is_some(),
        "{command:?} does not print {expected:?}, but {last}"
    );
}

#[track_caller]
pub fn assert_has_format(dir: &str, expected: u16) {
    let format = fs::read_to_string(Path::new(dir).join("format")).unwrap();
    assert_eq!(format.trim().parse(), Ok(expected), "{dir}");
}
