//! Answers of other DNS servers, kept for a short time. Pure: the caller passes the time.

use std::collections::HashMap;
use std::time::Duration;

use super::message::UpstreamAnswer;
use crate::limits::{DNS_CACHE_ENTRIES_MAX, DNS_CACHE_TTL_MAX_S};

#[derive(Debug, Default)]
pub(crate) struct Cache {
    /// The entries, by the query without its id.
    entries: HashMap<Vec<u8>, Entry>,
}

#[derive(Debug)]
struct Entry {
    answer: UpstreamAnswer,
    stored_at: Duration,
    expires_at: Duration,
}

impl Cache {
    /// The answer to a query of at least two bytes.
    pub(crate) fn get(&self, query: &[u8], now: Duration) -> Option<Vec<u8>> {
        let entry = self
            .entries
            .get(&query[2..])
            .filter(|entry| now < entry.expires_at)?;
        let age_s = u32::try_from((now - entry.stored_at).as_secs()).unwrap_or(u32::MAX);
        Some(
            entry
                .answer
                .aged(u16::from_be_bytes([query[0], query[1]]), age_s),
        )
    }

    /// Keeps an answer, unless it is a failure that may pass at any time.
    pub(crate) fn insert(&mut self, query: &[u8], answer: UpstreamAnswer, now: Duration) {
        const NO_SUCH_NAME: u8 = 3;
        let ttl_s = answer.ttl_s().unwrap_or(0).min(DNS_CACHE_TTL_MAX_S);
        if ttl_s == 0 || answer.is_truncated() || !matches!(answer.code(), 0 | NO_SUCH_NAME) {
            return;
        }

        if self.entries.len() >= DNS_CACHE_ENTRIES_MAX {
            self.entries.retain(|_, entry| now < entry.expires_at);
        }
        if self.entries.len() >= DNS_CACHE_ENTRIES_MAX {
            self.entries.clear();
        }

        let expires_at = now + Duration::from_secs(ttl_s.into());
        // The first two bytes are the query's id, which is not part of the question.
        self.entries.insert(
            query[2..].to_vec(),
            Entry {
                answer,
                stored_at: now,
                expires_at,
            },
        );
    }
}
