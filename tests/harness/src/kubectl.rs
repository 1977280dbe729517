//! Runs kubectl as a user would. A warning is a failure, since users would see it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use crate::dev::TIMEOUT;
use crate::process::stdin;
use crate::programs::{kubectls, minor_version, pinned};
use crate::{Background, poll, refusal, succeed, text};

#[derive(Clone)]
pub struct Kubectl {
    pub program: PathBuf,
    /// For its caches and manifests.
    dir: PathBuf,
    flags: Vec<String>,
    input: String,
}

impl Kubectl {
    /// The pinned version.
    pub fn new(kubeconfig: impl AsRef<Path>, dir: impl AsRef<Path>) -> Self {
        Self::of_program(pinned("kubectl"), kubeconfig.as_ref(), dir.as_ref())
    }

    pub fn of_program(program: PathBuf, kubeconfig: &Path, dir: &Path) -> Self {
        Self {
            program,
            dir: dir.to_owned(),
            flags: vec![format!("--kubeconfig={}", kubeconfig.display())],
            input: String::new(),
        }
    }

    /// The same client in each version of [`kubectls`], the newest last.
    pub fn versions(&self) -> Vec<Self> {
        let version = |program| Self {
            program,
            ..self.clone()
        };
        kubectls().into_iter().map(version).collect()
    }

    /// With a further flag for every command.
    pub fn with(&self, flag: impl Into<String>) -> Self {
        let mut kubectl = self.clone();
        kubectl.flags.push(flag.into());
        kubectl
    }

    /// With this standard input.
    pub fn input(&self, input: &str) -> Self {
        Self {
            input: input.to_owned(),
            ..self.clone()
        }
    }

    pub fn command(&self, arguments: &[&str]) -> Command {
        // Versions cannot share a discovery cache.
        let home = self.program.display().to_string().replace('/', "_");

        let mut command = Command::new(&self.program);
        command
            .env("HOME", self.dir.join(home))
            .args(&self.flags)
            .args(arguments)
            .stdin(stdin(&self.input));
        command
    }

    /// A command whose arguments are the words of a line.
    pub fn line(&self, line: &str) -> Command {
        self.command(&line.split_whitespace().collect::<Vec<_>>())
    }

    /// For a command that may fail or warn.
    pub fn output(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().unwrap()
    }

    pub fn succeeds(&self, arguments: &[&str]) -> bool {
        self.output(arguments).status.success()
    }

    pub fn background(&self, arguments: &[&str]) -> Background {
        Background::start(self.command(arguments))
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
    #[must_use = "a test names the error that it expects"]
    pub fn refused(&self, arguments: &[&str]) -> String {
        refusal(&mut self.command(arguments))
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
            .tempfile_in(&self.dir)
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
