//! Remembers registries that have not answered, so that not every start of an imported image waits
//! for them.
//!
//! The memory lasts a multiple of the time that the failure has taken. A refused connection is thus
//! forgotten at once, and nothing here depends on the speed of the network.

use std::collections::HashMap;
use std::time::Instant;

use kontiki_http_client::url::Endpoint;

use crate::image::PullError;
use crate::image::limits::SILENCE_KEPT_FACTOR;

/// When each registry is asked again, and its error until then.
#[derive(Debug, Default)]
pub(super) struct Silences(HashMap<Endpoint, (Instant, PullError)>);

impl Silences {
    pub(super) fn check(&self, registry: &Endpoint, now: Instant) -> Result<(), PullError> {
        match self.0.get(registry) {
            Some((end, error)) if now < *end => Err(error.clone()),
            Some(_) | None => Ok(()),
        }
    }

    /// Notes how a request has ended. `error` is `None` after any response.
    pub(super) fn record(
        &mut self,
        registry: &Endpoint,
        error: Option<&PullError>,
        started: Instant,
        now: Instant,
    ) {
        self.0
            .retain(|known, (end, _)| known != registry && now < *end);
        if let Some(error @ PullError::Unreachable(_)) = error {
            let end = now + (now - started) * SILENCE_KEPT_FACTOR;
            self.0.insert(registry.clone(), (end, error.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn silence_is_remembered_for_minutes_and_a_refusal_is_not() {
        let registry = Endpoint::of(&"https://r.example".parse().unwrap()).unwrap();
        let error = PullError::Unreachable("no response".to_owned());
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut silences = Silences::default();

        silences.record(&registry, Some(&error), at(0), at(1));
        assert!(silences.check(&registry, at(20)).is_ok());

        silences.record(&registry, Some(&error), at(0), at(30_000));
        assert_eq!(silences.check(&registry, at(329_000)), Err(error));
        assert!(silences.check(&registry, at(330_000)).is_ok());

        silences.record(&registry, None, at(40_000), at(41_000));
        assert!(silences.check(&registry, at(42_000)).is_ok());
    }
}
