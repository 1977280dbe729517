//! Runs the programs that an upgrade needs: the helper, package managers and `systemctl`.

use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

/// Runs a command that has to succeed, and returns its trimmed output.
///
/// # Errors
/// If the command fails. The error is the command's own complaint, which the operator gets to see.
pub fn output_of(command: &mut Command) -> Result<String> {
    let name = command.get_program().display().to_string();
    let output = command
        .stdin(Stdio::null())
        .output()
        .with_context(|| format!("cannot run {name}"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
    }

    match String::from_utf8_lossy(&output.stderr).trim() {
        "" => bail!("{name} has failed ({})", output.status),
        complaint => bail!("{}", complaint.trim_start_matches("kontiki: ")),
    }
}
