//! Where figures come from: the command, the program that ran it, and the machine.

use std::{fmt, fs};

use kontiki_output::REDACTED;
use serde::{Deserialize, Serialize};

use super::IS_OPTIMISED;
use super::other_work::OtherWork;
use super::settings::Settings;
use crate::units;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Origin {
    /// The name of the subcommand, or else `store`.
    pub benchmark: String,
    /// The command line, without passwords.
    pub command: String,
    pub started: String,
    /// The version of the program that has measured. Each server names its own.
    pub program: String,
    /// Whether that program, and with it every member that it starts, is a release build.
    pub optimised: bool,
    pub machine: Machine,
    /// Older results have neither of these two.
    pub other_work: Option<OtherWork>,
    pub settings: Option<Settings>,
}

/// The machine of the clients, and of the servers that the benchmark starts.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Machine {
    host: String,
    processor: String,
    cores: usize,
    memory_bytes: u64,
    kernel: String,
}

impl Origin {
    pub(super) fn here(benchmark: &str, version: &str) -> Self {
        let words = std::env::args_os().skip(1);
        Self {
            benchmark: benchmark.to_owned(),
            command: command_line(words.map(|word| word.to_string_lossy().into_owned())),
            started: jiff::Timestamp::now()
                .strftime("%Y-%m-%dT%H:%M:%SZ")
                .to_string(),
            program: version.to_owned(),
            optimised: IS_OPTIMISED,
            machine: Machine::this(),
            other_work: None,
            settings: Settings::of(std::env::args_os().skip_while(|word| word != "bench")),
        }
    }

    pub(super) fn headline(&self) -> String {
        format!("kontiki {} on {}", self.program, self.machine)
    }
}

impl Machine {
    fn this() -> Self {
        let system = rustix::system::uname();
        let architecture = system.machine().to_string_lossy().into_owned();
        let memory_kib = field("/proc/meminfo", "MemTotal")
            .and_then(|size| size.trim_end_matches(" kB").parse::<u64>().ok());

        Self {
            host: system.nodename().to_string_lossy().into_owned(),
            processor: field("/proc/cpuinfo", "model name").unwrap_or(architecture),
            cores: std::thread::available_parallelism().map_or(1, usize::from),
            memory_bytes: memory_kib.unwrap_or(0) << 10,
            kernel: system.release().to_string_lossy().into_owned(),
        }
    }

    /// Whether the machines have the same processors. Names do not count, because CI changes them.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        self.processor == other.processor && self.cores == other.cores
    }
}

impl fmt::Display for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let memory = units::quantity(self.memory_bytes as f64, "B");
        let Self {
            processor,
            cores,
            kernel,
            ..
        } = self;
        write!(f, "{cores} × {processor}, {memory}, Linux {kernel}")
    }
}

/// Returns the value of the file's first line of the form `name: value`.
fn field(file: &str, name: &str) -> Option<String> {
    let text = fs::read_to_string(file).ok()?;
    let mut fields = text.lines().filter_map(|line| line.split_once(':'));
    let (_, value) = fields.find(|(key, _)| key.trim() == name)?;
    Some(value.trim().to_owned())
}

/// Returns the command line as a shell would take it, but without passwords: reports are passed on.
fn command_line(words: impl Iterator<Item = String>) -> String {
    let mut line = "kontiki".to_owned();
    let mut previous = String::new();
    for word in words {
        let shown = match word.split_once('=') {
            Some((flag, value)) if flag.starts_with("--") && !is_secret(&previous) => {
                format!("{flag}={}", quoted(&without_password(flag, value)))
            }
            _ => quoted(&without_password(&previous, &word)),
        };
        line = format!("{line} {shown}");
        previous = word;
    }
    line
}

fn is_secret(flag: &str) -> bool {
    flag == "--password" || flag == "--user"
}

fn without_password(flag: &str, value: &str) -> String {
    match (flag, value.split_once(':')) {
        ("--password", _) => REDACTED.to_owned(),
        ("--user", Some((name, _))) => format!("{name}:{REDACTED}"),
        _ => value.to_owned(),
    }
}

fn quoted(word: &str) -> String {
    let is_plain = |letter: char| letter.is_alphanumeric() || "-_./:,=@+%".contains(letter);
    if !word.is_empty() && word.chars().all(is_plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_can_be_pasted_and_has_no_password() {
        for (words, expected) in [
            (&["--user", "ann:horse"][..], "--user ann:REDACTED"),
            (&["--user=ann:a=b"], "--user=ann:REDACTED"),
            (
                &["--user", "ann", "--password", "--a=b"],
                "--user ann --password REDACTED",
            ),
            (&["--password=horse", "put:1"], "--password=REDACTED put:1"),
            (&["--threshold=a<1", "it's"], r"--threshold='a<1' 'it'\''s'"),
        ] {
            let line = command_line(words.iter().map(ToString::to_string));
            assert_eq!(line, format!("kontiki {expected}"));
        }
    }
}
