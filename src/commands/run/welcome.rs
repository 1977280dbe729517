//! The block with which a start ends: whether the machine is ready, how other machines join, and
//! how to connect with kubectl.

use std::io::IsTerminal as _;
use std::os::fd::AsFd;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use kontiki_auth::pki::pem::Fingerprint;
use kontiki_control::join::Role;
use rustix::fs::{FileType, Mode};

use crate::commands::operate::token;
use crate::process::logging;

/// Lifetime of the tokens in the block.
const TOKEN_LIFETIME: Duration = Duration::from_secs(24 * 60 * 60);
const FURTHER_TOKENS: &str = "`kontiki token create` prints a command that joins a machine; add `--role server` for a server.";

pub struct Welcome<'a> {
    /// The headline, which says whether the machine is ready.
    pub state: &'a str,
    pub kubeconfig: &'a Path,
    /// There is an invitation only at the first start of a cluster.
    pub invitation: Option<Invitation>,
}

/// The access to a new cluster with which the block issues its join tokens.
pub struct Invitation {
    pub client: kube::Client,
    pub authority: Fingerprint,
    pub url: String,
    pub servers_run_pods: bool,
}

impl Welcome<'_> {
    pub async fn print(&self) {
        if is_journal() {
            tracing::info!("{} {FURTHER_TOKENS}", self.state);
            return;
        }

        let invitation = self.invitation.as_ref();
        let commands = match invitation.filter(|_| is_private(std::io::stdout())) {
            Some(invitation) => invitation.commands().await.unwrap_or_else(|error| {
                tracing::error!("cannot print how other machines join: {error:#}");
                Vec::new()
            }),
            None => Vec::new(),
        };

        // The block is one write, so that no line of any process' log can fall inside it.
        logging::flush();
        kontiki_output::reveal(self.text(&commands));
    }

    fn text(&self, commands: &[String]) -> String {
        let mut text = format!("\n{}\n\n", self.state);
        if !commands.is_empty() {
            text +=
                "To add a server or a node, run one of these on another machine within 24 hours:\n";
            text.extend(commands.iter().map(|command| format!("  {command}\n")));
            text += "\n";
        }

        let kubeconfig = self.kubeconfig.display();
        text += &format!(
            "To use the cluster:\n  export KUBECONFIG={kubeconfig}\n  kubectl get nodes\n\n{FURTHER_TOKENS}\n"
        );
        if self.invitation.is_some() {
            text += "`kontiki backup save` includes the key that encrypts Secrets; a snapshot of the store lacks it.\n";
        }
        text + "\n"
    }
}

impl Invitation {
    /// Returns the commands for a server, and for a node agent.
    async fn commands(&self) -> Result<Vec<String>> {
        let mut commands = Vec::new();
        for role in [Role::Server, Role::Agent] {
            let lifetime = Some(TOKEN_LIFETIME);
            let token =
                token::issue(&self.client, self.authority, role, lifetime, "first start").await?;
            commands.push(token::command(
                &self.url,
                &token,
                role,
                self.servers_run_pods,
            ));
        }
        Ok(commands)
    }
}

/// Whether `output` is a terminal, or a file that only its owner can read. Only these get tokens: a
/// pipe may lead to a log, which is kept for long and has many readers.
fn is_private(output: impl AsFd) -> bool {
    let is_private_file = rustix::fs::fstat(&output).is_ok_and(|stat| {
        let is_shared = Mode::from_raw_mode(stat.st_mode).intersects(Mode::RGRP | Mode::ROTH);
        FileType::from_raw_mode(stat.st_mode).is_file() && !is_shared
    });
    is_private_file || output.as_fd().is_terminal()
}

/// Whether standard output is systemd's journal; `JOURNAL_STREAM` holds its device and inode.
fn is_journal() -> bool {
    let Ok(named) = std::env::var("JOURNAL_STREAM") else {
        return false;
    };

    let stdout = std::io::stdout();
    let stat = rustix::fs::fstat(stdout.as_fd());
    !stdout.is_terminal()
        && stat.is_ok_and(|stat| named == format!("{}:{}", stat.st_dev, stat.st_ino))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pipe_or_a_file_that_others_can_read_gets_no_tokens() {
        let file = tempfile::tempfile().unwrap();
        for (mode, is_expected) in [(0o600, true), (0o640, false), (0o604, false)] {
            rustix::fs::fchmod(&file, Mode::from_raw_mode(mode)).unwrap();
            assert_eq!(is_private(&file), is_expected, "{mode:o}");
        }

        let (_reader, writer) = std::io::pipe().unwrap();
        assert!(!is_private(writer));
    }
}
