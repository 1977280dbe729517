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

    match complaint(&output.stderr) {
        Some(complaint) => bail!(complaint),
        None => bail!("{name} has failed ({})", output.status),
    }
}

/// Returns a program's standard error as one line, or `None` if it is empty.
pub fn complaint(stderr: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(stderr);
    let lines = text.trim_start_matches("kontiki: ").lines().map(str::trim);
    let lines: Vec<_> = lines.filter(|line| !line.is_empty()).collect();
    (!lines.is_empty()).then(|| lines.join(" "))
}
