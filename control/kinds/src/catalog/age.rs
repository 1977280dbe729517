//! Ages as kubectl prints them, and the timestamp parsing behind them.
//!
//! Objects keep their times as strings; only table cells and sorting parse them. The current time
//! is always an argument.

use jiff::Timestamp;

/// The age at `now`, as `5s`, `2m30s`, `3h` or `2d5h`; `<unknown>` unless both are valid RFC 3339
/// times.
pub(crate) fn since(then: &str, now: &str) -> String {
    match (parse_us(then), parse_us(now)) {
        (Some(then), Some(now)) => human(now - then),
        _ => "<unknown>".to_owned(),
    }
}

/// Upstream's `duration.HumanDuration`: at most two units, less precise the longer the duration.
pub(crate) fn human(duration_us: i64) -> String {
    let seconds = duration_us / 1_000_000;
    let minutes = seconds / 60;
    let hours = seconds / 3600;
    let days = hours / 24;
    let years = hours / 24 / 365;

    // A time less than two seconds ahead is put down to clock skew.
    if seconds < -1 {
        "<invalid>".to_owned()
    } else if seconds < 0 {
        "0s".to_owned()
    } else if seconds < 120 {
        format!("{seconds}s")
    } else if minutes < 10 {
        pair(minutes, 'm', seconds % 60, 's')
    } else if minutes < 180 {
        format!("{minutes}m")
    } else if hours < 8 {
        pair(hours, 'h', minutes % 60, 'm')
    } else if hours < 48 {
        format!("{hours}h")
    } else if hours < 24 * 8 {
        pair(days, 'd', hours % 24, 'h')
    } else if years < 2 {
        format!("{days}d")
    } else if years < 8 {
        pair(years, 'y', days % 365, 'd')
    } else {
        format!("{years}y")
    }
}

fn pair(large: i64, large_unit: char, small: i64, small_unit: char) -> String {
    if small == 0 {
        format!("{large}{large_unit}")
    } else {
        format!("{large}{large_unit}{small}{small_unit}")
    }
}

/// Microseconds since the Unix epoch, or `None` if `text` is not an RFC 3339 time.
pub(crate) fn parse_us(text: &str) -> Option<i64> {
    text.parse::<Timestamp>()
        .ok()
        .map(Timestamp::as_microsecond)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_lose_precision_as_they_grow() {
        let minute = 60;
        let hour = 60 * minute;
        let day = 24 * hour;
        let table = [
            (-5, "<invalid>"),
            (0, "0s"),
            (119, "119s"),
            (120, "2m"),
            (150, "2m30s"),
            (10 * minute + 1, "10m"),
            (179 * minute, "179m"),
            (3 * hour, "3h"),
            (3 * hour + 5 * minute, "3h5m"),
            (47 * hour, "47h"),
            (2 * day + 5 * hour, "2d5h"),
            (9 * day + 5 * hour, "9d"),
            (730 * day, "2y"),
            (800 * day, "2y70d"),
            (3650 * day, "10y"),
        ];
        for (seconds, expected) in table {
            assert_eq!(human(seconds * 1_000_000), expected, "{seconds} s");
        }
    }

    #[test]
    fn fractions_and_time_zones_are_parsed() {
        assert_eq!(parse_us("1970-01-01T00:00:00Z"), Some(0));
        assert_eq!(
            parse_us("2026-11-23T21:00:00Z"),
            Some(1_795_467_600_000_000)
        );
        assert_eq!(
            parse_us("2026-11-23T22:00:00.250000+01:00"),
            Some(1_795_467_600_250_000)
        );

        for text in [
            "",
            "2026-11-23",
            "2026-13-23T21:00:00Z",
            "2026-11-23T21:00:00",
        ] {
            assert_eq!(parse_us(text), None, "{text}");
        }
    }

    #[test]
    fn a_missing_time_has_an_unknown_age() {
        assert_eq!(since("", "2026-01-31T12:00:00Z"), "<unknown>");
        assert_eq!(since("2026-01-31T11:58:00Z", "2026-01-31T12:00:00Z"), "2m");
    }
}
