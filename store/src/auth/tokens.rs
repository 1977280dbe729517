//! A member's table of simple tokens, with the user and the last use of each.
//!
//! A token expires when this member has not seen it for the configured time. Tokens are assigned
//! through the log, so every member knows them all; their last use is local, and a restart drops
//! the table.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use super::state::TokenChange;
use crate::limits;
use crate::mvcc::steps;

/// The time of the last use, and a sequence number that makes it unique.
type LastUse = (Duration, u64);

const INDEXED: &str = "the indexes have exactly the tokens of the table";

#[derive(Debug, Default)]
pub(crate) struct TokenTable {
    tokens: HashMap<Arc<str>, Token>,
    by_use: BTreeMap<LastUse, Arc<str>>,
    /// Pairs of a user and a token.
    by_user: BTreeSet<(Arc<str>, Arc<str>)>,
    next: u64,
}

#[derive(Debug)]
struct Token {
    user: Arc<str>,
    last_use: LastUse,
}

impl TokenTable {
    pub(crate) fn change(&mut self, change: &TokenChange, now: Duration) {
        match change {
            TokenChange::Assigned { token, user } => self.assign(token, user, now),
            TokenChange::ForgetUser(user) => self.forget_user(user),
            TokenChange::ForgetAll => {
                *self = Self {
                    next: self.next,
                    ..Self::default()
                }
            }
        }
    }

    /// Looks up the user of a token and refreshes its expiry.
    pub(crate) fn user_of(
        &mut self,
        token: &str,
        now: Duration,
        ttl: Duration,
    ) -> Option<Arc<str>> {
        self.expire(now, ttl);
        self.next += 1;
        let found = self.tokens.get_mut(token)?;

        // Refreshing on every request would be wasteful: an eighth of the TTL, at most a second, is
        // precise enough.
        let step = (ttl / 8).min(Duration::from_secs(1));
        if now.saturating_sub(found.last_use.0) >= step {
            let token = self.by_use.remove(&found.last_use).expect(INDEXED);
            found.last_use = (now, self.next);
            self.by_use.insert(found.last_use, token);
        }
        Some(found.user.clone())
    }

    /// Removes all tokens that have been unused for longer than `ttl`.
    pub(crate) fn expire(&mut self, now: Duration, ttl: Duration) {
        while let Some(((last_use, _), oldest)) = self.by_use.first_key_value()
            && now.saturating_sub(*last_use) > ttl
        {
            self.remove(oldest.clone());
        }
    }

    #[cfg(test)]
    fn len(&self) -> usize {
        self.tokens.len()
    }

    fn assign(&mut self, token: &str, user: &str, now: Duration) {
        // A full table evicts the least recently used token, so that logins keep working.
        if self.tokens.len() >= limits::AUTH_TOKENS_MAX
            && let Some((_, oldest)) = self.by_use.first_key_value()
        {
            self.remove(oldest.clone());
        }

        // The counter keeps apart the uses of one instant.
        self.next += 1;
        let last_use = (now, self.next);
        let token: Arc<str> = token.into();
        let user: Arc<str> = user.into();
        let before = self.tokens.insert(
            token.clone(),
            Token {
                user: user.clone(),
                last_use,
            },
        );
        assert!(
            before.is_none(),
            "a token contains its log index and so is unique"
        );
        self.by_use.insert(last_use, token.clone());
        self.by_user.insert((user, token));
    }

    fn forget_user(&mut self, user: &str) {
        let first: (Arc<str>, Arc<str>) = (user.into(), Arc::default());
        while let Some((owner, token)) = self.by_user.range(&first..).next()
            && **owner == *user
        {
            self.remove(token.clone());
        }
    }

    fn remove(&mut self, token: Arc<str>) {
        steps::note();
        let Token { user, last_use } = self.tokens.remove(&token).expect(INDEXED);
        self.by_use.remove(&last_use);
        self.by_user.remove(&(user, token));
    }
}

/// The log index in a simple token (`letters.index`).
pub fn index_of(token: &str) -> Option<u64> {
    let (letters, index) = token.split_once('.')?;
    if letters.is_empty() {
        None
    } else {
        index.parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(300);

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn assigned(token: &str, user: &str) -> TokenChange {
        TokenChange::Assigned {
            token: token.to_owned(),
            user: user.to_owned(),
        }
    }

    #[test]
    fn each_use_extends_a_tokens_life() {
        let mut table = TokenTable::default();
        table.change(&assigned("a.1", "alice"), at(0));
        table.change(&assigned("b.2", "bob"), at(0));
        assert_eq!(table.user_of("a.1", at(300), TTL).as_deref(), Some("alice"));
        assert_eq!(table.user_of("a.1", at(600), TTL).as_deref(), Some("alice"));
        assert_eq!(table.user_of("b.2", at(600), TTL), None);
        assert_eq!(table.user_of("a.1", at(901), TTL), None);
        assert_eq!((table.len(), table.by_use.len()), (0, 0));
        assert!(table.by_user.is_empty());
    }

    #[test]
    fn all_tokens_of_a_user_are_dropped_together() {
        let mut table = TokenTable::default();
        for (token, user) in [("a.1", "alice"), ("b.2", "bob"), ("a.3", "alice")] {
            table.change(&assigned(token, user), at(0));
        }
        table.change(&TokenChange::ForgetUser("alice".to_owned()), at(1));
        assert_eq!(table.user_of("a.3", at(1), TTL), None);
        assert_eq!(table.user_of("b.2", at(1), TTL).as_deref(), Some("bob"));
        table.change(&TokenChange::ForgetAll, at(1));
        assert_eq!((table.len(), table.by_use.len()), (0, 0));
    }

    #[test]
    fn dropping_the_tokens_of_a_user_visits_no_others() {
        let mut table = TokenTable::default();
        for number in 0..1000 {
            let name = format!("user{number}");
            table.change(&assigned(&format!("t.{number}"), &name), at(0));
        }

        let forget = TokenChange::ForgetUser("user7".to_owned());
        assert_eq!(steps::of(|| table.change(&forget, at(1))), 1);
        assert_eq!(table.len(), 999);
    }

    #[test]
    fn above_the_limit_the_least_recently_used_token_is_evicted() {
        let mut table = TokenTable::default();
        for number in 0..=limits::AUTH_TOKENS_MAX {
            table.change(&assigned(&format!("t.{number}"), "alice"), at(0));
        }
        assert_eq!(table.len(), limits::AUTH_TOKENS_MAX);
        assert_eq!(table.user_of("t.0", at(0), TTL), None);
        assert!(table.user_of("t.1", at(0), TTL).is_some());
    }

    #[test]
    fn a_simple_token_is_letters_a_dot_and_an_index() {
        assert_eq!(index_of("abc.17"), Some(17));
        for token in ["", ".", "abc", "abc.", ".5", "abc.x", "abc.1.2", "abc.-1"] {
            assert_eq!(index_of(token), None, "{token}");
        }
    }
}
