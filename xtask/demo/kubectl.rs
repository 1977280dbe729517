//! Runs kubectl as a user would.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

pub struct Kubectl {
    kubeconfig: PathBuf,
}

impl Kubectl {
    pub fn new(kubeconfig: &Path) -> Self {
        Self {
            kubeconfig: kubeconfig.to_owned(),
        }
    }

    /// Prints a command and its output.
    pub fn show(&self, arguments: &[&str]) -> Result<()> {
        println!("$ kubectl {}", arguments.join(" "));
        print!("{}", self.output(arguments)?);
        Ok(())
    }

    /// Returns standard output. Any warning on standard error is a failure, since users would see
    /// it.
    pub fn output(&self, arguments: &[&str]) -> Result<String> {
        self.run(arguments, None)
    }

    pub fn apply(&self, manifest: &str) -> Result<()> {
        self.run(&["apply", "-f", "-"], Some(manifest)).map(|_| ())
    }

    fn run(&self, arguments: &[&str], input: Option<&str>) -> Result<String> {
        let mut command = Command::new("kubectl");
        command.arg("--kubeconfig").arg(&self.kubeconfig);
        let mut child = command
            .args(arguments)
            .stdin(if input.is_some() {
                Stdio::piped()
            } else {
                Stdio::null()
            })
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .context("cannot run kubectl")?;

        if let (Some(text), Some(mut stdin)) = (input, child.stdin.take()) {
            stdin
                .write_all(text.as_bytes())
                .context("cannot write to kubectl")?;
        }
        let output = child
            .wait_with_output()
            .context("cannot wait for kubectl")?;
        let errors = String::from_utf8_lossy(&output.stderr);

        ensure!(
            output.status.success(),
            "kubectl {}: {}\n{errors}",
            arguments.join(" "),
            output.status
        );
        ensure!(
            errors.trim().is_empty(),
            "kubectl {} printed warnings:\n{errors}",
            arguments.join(" ")
        );
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}
