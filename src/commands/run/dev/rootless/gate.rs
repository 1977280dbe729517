//! A program that runs outside of the namespaces, but only once this process is inside.

use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};

use anyhow::{Result, ensure};

const COMMAND: &str = r#"read -r go && exec "$0" "$@""#;
/// The shell's input ends with this process, even if that is killed.
const SERVICE: &str = r#"read -r go || exit; "$0" "$@" & exec >&-; read -r end; kill $!; wait $!"#;

/// A shell that waits for a line, and then runs the program. Without the line, it exits.
pub struct Gated {
    program: &'static str,
    shell: Child,
}

impl Gated {
    /// Fails if the program is not installed.
    pub fn spawn(program: &'static str, arguments: &[String]) -> Result<Self> {
        Self::in_shell(COMMAND, program, arguments)
    }

    /// Starts a program that is to run until the result is dropped.
    pub fn spawn_service(program: &'static str, arguments: &[String]) -> Result<Self> {
        Self::in_shell(SERVICE, program, arguments)
    }

    fn in_shell(script: &str, program: &'static str, arguments: &[String]) -> Result<Self> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        ensure!(
            std::env::split_paths(&path).any(|dir| dir.join(program).is_file()),
            "{program} is not installed"
        );

        let shell = Command::new("/bin/sh")
            .args(["-c", script, program])
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            // Ctrl-C must not end it before the cluster.
            .process_group(0)
            .spawn()?;
        Ok(Self { program, shell })
    }

    pub fn release(&mut self) -> io::Result<&mut Child> {
        self.shell
            .stdin
            .as_mut()
            .ok_or(io::ErrorKind::BrokenPipe)?
            .write_all(b"\n")?;
        Ok(&mut self.shell)
    }

    /// Waits for the program's end, and fails with what it has said unless it has succeeded.
    pub fn finish(mut self) -> Result<()> {
        if self.shell.wait()?.success() {
            return Ok(());
        }

        let said = self
            .shell
            .stderr
            .take()
            .map(io::read_to_string)
            .transpose()?
            .unwrap_or_default();
        anyhow::bail!(
            "{} has failed: {}",
            self.program,
            said.lines().collect::<Vec<_>>().join("; ")
        )
    }
}
