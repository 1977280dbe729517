//! Runs the pinned etcdctl.

use std::process::{Command, Output};

use crate::dev::TIMEOUT;
use crate::process::stdin;
use crate::programs::pinned;
use crate::{Background, refusal, succeed, text, wait_for};

#[derive(Clone)]
pub struct Etcdctl {
    flags: Vec<String>,
    input: String,
}

impl Etcdctl {
    /// `endpoints` are separated by commas.
    pub fn new(endpoints: &str) -> Self {
        Self {
            flags: vec![format!("--endpoints={endpoints}")],
            input: String::new(),
        }
    }

    /// Returns the client with a further flag for every command.
    pub fn with(&self, flag: impl Into<String>) -> Self {
        let mut etcdctl = self.clone();
        etcdctl.flags.push(flag.into());
        etcdctl
    }

    /// With this standard input.
    pub fn input(&self, input: &str) -> Self {
        Self {
            input: input.to_owned(),
            ..self.clone()
        }
    }

    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(pinned("etcdctl"));
        command
            .env("ETCDCTL_API", "3")
            // The defaults are too short while other tests run. A later flag overrides these.
            .args(["--command-timeout=60s", "--dial-timeout=60s"])
            .args(&self.flags)
            .args(arguments)
            .stdin(stdin(&self.input));
        command
    }

    /// For a command that may fail.
    pub fn output(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().unwrap()
    }

    pub fn succeeds(&self, arguments: &[&str]) -> bool {
        self.output(arguments).status.success()
    }

    pub fn background(&self, arguments: &[&str]) -> Background {
        Background::start(self.command(arguments))
    }

    /// Standard output of a command that succeeds.
    #[track_caller]
    pub fn run(&self, arguments: &[&str]) -> String {
        text(&succeed(&mut self.command(arguments)).stdout)
    }

    #[track_caller]
    pub fn check(&self, arguments: &[&str], expected: &str) {
        assert_eq!(self.run(arguments), expected, "etcdctl {arguments:?}");
    }

    #[track_caller]
    pub fn json(&self, arguments: &[&str]) -> serde_json::Value {
        serde_json::from_str(&self.with("--write-out=json").run(arguments)).unwrap()
    }

    /// Checks that a command fails with the error `expected`. Retries while there is no leader,
    /// since elections happen on a busy machine.
    #[track_caller]
    pub fn refused(&self, arguments: &[&str], expected: &str) {
        let error = wait_for("a leader", TIMEOUT, || {
            let error = refusal(&mut self.command(arguments));
            (!error.contains("etcdserver: no leader")).then_some(error)
        });
        assert!(error.contains(expected), "etcdctl {arguments:?}: {error}");
    }

    /// Waits until a linearizable read succeeds.
    #[track_caller]
    pub fn await_ready(&self) {
        wait_for("the store", TIMEOUT, || {
            self.succeeds(&["get", "ready"]).then_some(())
        });
    }
}
