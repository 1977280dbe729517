//! Single-flight for logins: callers that arrive during one share its token.
//!
//! Each login costs the server a bcrypt, and a benchmark opens a hundred connections at once. A
//! later caller logs in anew, because a token may not outlive a restart of its member.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use anyhow::Result;
use tokio::sync::Mutex;

/// Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Logins(Arc<Mutex<BTreeMap<Account, Latest>>>);

/// A member that hangs must not hold up the logins at the others.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Account {
    endpoint: String,
    user: String,
}

/// Locked during a login.
type Latest = Arc<Mutex<Option<Login>>>;

struct Login {
    token: String,
    ended: Instant,
}

impl Logins {
    /// Returns the token of a login that has ended meanwhile, or else runs `log_in`.
    pub(crate) async fn share(
        &self,
        endpoint: &str,
        user: &str,
        log_in: impl Future<Output = Result<String>>,
    ) -> Result<String> {
        let arrived = Instant::now();
        let account = Account {
            endpoint: endpoint.to_owned(),
            user: user.to_owned(),
        };
        let latest = self.0.lock().await.entry(account).or_default().clone();

        let mut latest = latest.lock().await;
        if let Some(login) = latest.as_ref().filter(|login| login.ended > arrived) {
            return Ok(login.token.clone());
        }

        let token = log_in.await?;
        *latest = Some(Login {
            token: token.clone(),
            ended: Instant::now(),
        });
        Ok(token)
    }
}

/// Tokens are secrets.
impl fmt::Debug for Logins {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Logins")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_concurrent_logins_of_one_account_share_a_token() {
        let logins = Logins::default();
        let share = async |endpoint, user, token: &str| {
            let log_in = async {
                tokio::task::yield_now().await;
                Ok(token.to_owned())
            };
            logins.share(endpoint, user, log_in).await.unwrap()
        };

        let tokens = futures::future::join_all([
            share("a", "root", "1"),
            share("a", "root", "2"),
            share("b", "root", "3"),
            share("a", "guest", "4"),
        ]);
        assert_eq!(tokens.await, ["1", "1", "3", "4"]);
        assert_eq!(share("a", "root", "5").await, "5");
    }
}
