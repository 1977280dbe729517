//! The flags with which `kontiki server` and `kontiki node-agent` join a cluster.

use std::convert::Infallible;
use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use kontiki_auth::pki::fingerprints;
use kontiki_control::join::JoinToken;
use kontiki_control::join::client::JoinError;
use kontiki_data_dir::durable;

/// Time to retry while the cluster is unavailable: machines that are set up together start at the
/// same time.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

pub const TOKEN_VARIABLE: &str = "KONTIKI_TOKEN";
/// This file in a data directory has the fingerprint in the last token that was found to be of its
/// cluster.
const AUTHORITY_FILE: &str = "join-authority";

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Join {
    /// Join the cluster of this API server; `kontiki token create` prints the full command. Not
    /// needed once joined.
    #[arg(long, value_name = "URL", help_heading = "Joining")]
    join: Option<String>,
    /// Join token. Other users of this machine can see command lines; prefer --token-file there.
    #[arg(long, env = TOKEN_VARIABLE, hide_env_values = true, help_heading = "Joining")]
    token: Option<Secret>,
    /// File with the join token. It is preferred to a --token beside it.
    #[arg(long, value_name = "FILE", help_heading = "Joining")]
    token_file: Option<PathBuf>,
}

/// A secret argument, omitted from debug output.
#[derive(Clone)]
struct Secret(String);

impl FromStr for Secret {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<Self, Infallible> {
        Ok(Self(text.to_owned()))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}

/// The API server to join at, and the token that authenticates both sides.
pub struct Target {
    pub url: String,
    pub token: JoinToken,
}

impl Join {
    pub fn url(&self) -> Option<&str> {
        self.join.as_deref()
    }

    /// Whether the token is of another cluster than the machine, which has this data directory and
    /// CA certificate. A token that stays in a unit's settings does not become foreign when the CA
    /// is rotated.
    pub fn is_foreign(&self, data_dir: &Path, ca_pem: &str) -> bool {
        // The token is no longer needed; its file may be gone.
        let Ok(Some(Target { token, .. })) = self.target() else {
            return false;
        };
        if std::fs::read(data_dir.join(AUTHORITY_FILE)).is_ok_and(|known| known == token.authority)
        {
            return false;
        }

        let is_own = fingerprints(ca_pem).contains(&token.authority);
        if is_own {
            self.remember(data_dir);
        }
        !is_own
    }

    /// Records that the token is of this machine's cluster.
    pub fn remember(&self, data_dir: &Path) {
        if let Ok(Some(Target { token, .. })) = self.target()
            && let Err(error) = durable::write(&data_dir.join(AUTHORITY_FILE), &token.authority)
        {
            tracing::warn!(%error, "cannot record which cluster the token is of");
        }
    }

    /// `None` without `--join`.
    pub fn target(&self) -> Result<Option<Target>> {
        let Some(url) = self.join.clone() else {
            return Ok(None);
        };

        let text = match (&self.token_file, &self.token) {
            (Some(path), _) => {
                let text = std::fs::read(path).and_then(kontiki_encodings::text::decode);
                text.with_context(|| format!("--token-file {}", path.display()))?
            }
            (None, Some(Secret(token))) => token.clone(),
            (None, None) => anyhow::bail!(
                "--join needs a token (--token, --token-file or KONTIKI_TOKEN); create one with `kontiki token create` on a server"
            ),
        };
        Ok(Some(Target {
            url,
            token: text.parse().context("invalid join token")?,
        }))
    }
}

/// Retries `join` while the cluster is unavailable, for at most [`RETRY_TIMEOUT`].
pub async fn retry<T>(mut join: impl AsyncFnMut() -> Result<T, JoinError>) -> Result<T> {
    let begun = Instant::now();
    let mut is_logged = false;
    loop {
        match join().await {
            Err(error) if error.is_temporary() && begun.elapsed() < RETRY_TIMEOUT => {
                if !is_logged {
                    tracing::info!(%error, "waiting for the cluster");
                    is_logged = true;
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            other => return other.context("cannot join the cluster"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_file_may_have_a_byte_order_mark_and_crlf() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(
            &file,
            format!("\u{feff}K1{:064}.abcdef.0123456789abcdef\r\n", 0),
        )
        .unwrap();
        let join = Join {
            join: Some("https://a".to_owned()),
            token: None,
            token_file: Some(file.path().to_owned()),
        };
        assert!(join.target().unwrap().is_some());
    }
}
