//! Formats durations like Go, for messages that match a kubelet's.

use std::time::Duration;

use k8s_openapi::jiff::SignedDuration;

/// `0s`, `250ms`, `1.2s`, `2m40s` or `1h0m0s`, truncated to milliseconds.
pub(crate) fn go_duration(duration: SignedDuration) -> String {
    let millis = u64::try_from(duration.as_millis()).unwrap_or(0);
    kontiki_encodings::duration::format(Duration::from_millis(millis))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_formatted_like_go() {
        let cases = [
            (0, "0s"),
            (250, "250ms"),
            (1200, "1.2s"),
            (10_000, "10s"),
            (160_000, "2m40s"),
            (3_600_001, "1h0m0.001s"),
        ];
        for (millis, expected) in cases {
            assert_eq!(go_duration(SignedDuration::from_millis(millis)), expected);
        }
    }
}
