//! When a schedule is due.
//!
//! Times follow local time: those skipped when clocks go forward do not happen, and
//! those repeated when clocks go back happen twice, as in upstream's parser.

use k8s_openapi::jiff::tz::TimeZone;
use k8s_openapi::jiff::{Timestamp, ToSpan as _};
use kontiki_kinds::catalog::batch::schedule::{Calendar, Schedule};

/// A schedule that does not match within this time never does, such as 30 February.
const YEARS_MAX: i16 = 5;
/// Missed times that are tolerated without a warning.
pub(crate) const MISSED_MAX: usize = 100;

/// The first time after `after`.
pub(crate) fn next(schedule: &Schedule, zone: &TimeZone, after: Timestamp) -> Option<Timestamp> {
    match schedule {
        Schedule::Every { nanos } => {
            Timestamp::from_second(after.as_second() + interval_s(*nanos)).ok()
        }
        Schedule::Calendar(calendar) => next_match(calendar, zone, after),
    }
}

fn interval_s(nanos: u64) -> i64 {
    (nanos / 1_000_000_000).max(1).cast_signed()
}

fn has(bits: u64, value: i8) -> bool {
    (bits >> value) & 1 == 1
}

fn next_match(calendar: &Calendar, zone: &TimeZone, after: Timestamp) -> Option<Timestamp> {
    let mut at = Timestamp::from_second((after.as_second().div_euclid(60) + 1) * 60).ok()?;
    let mut local = at.to_zoned(zone.clone());
    // A schedule such as 30 February never matches.
    let last_year = local.year() + YEARS_MAX;

    while local.year() <= last_year {
        let date = local.date();
        let on_date = has(calendar.days_of_month, date.day());
        let on_weekday = has(
            calendar.days_of_week,
            date.weekday().to_sunday_zero_offset(),
        );
        let is_day = if calendar.either_day {
            on_date || on_weekday
        } else {
            on_date && on_weekday
        };

        if !has(calendar.months, date.month()) || !is_day {
            at = date
                .tomorrow()
                .ok()?
                .to_zoned(zone.clone())
                .ok()?
                .timestamp();
        } else if !has(calendar.hours, local.hour()) {
            at = at
                .checked_add((60 - i64::from(local.minute())).minutes())
                .ok()?;
        } else if !has(calendar.minutes, local.minute()) {
            at = at.checked_add(1.minute()).ok()?;
        } else {
            return Some(at);
        }
        local = at.to_zoned(zone.clone());
    }
    None
}

/// Times since the last Job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Missed {
    pub latest: Option<Timestamp>,
    /// Stops at one more than [`MISSED_MAX`].
    pub count: usize,
}

/// The times after `since`, up to `now`. Cheap even after years.
pub(crate) fn missed(
    schedule: &Schedule,
    zone: &TimeZone,
    since: Timestamp,
    now: Timestamp,
) -> Missed {
    let mut missed = Missed::default();
    while let Some(time) =
        next(schedule, zone, missed.latest.unwrap_or(since)).filter(|time| *time <= now)
    {
        missed = Missed {
            latest: Some(time),
            count: missed.count + 1,
        };
        if missed.count > MISSED_MAX {
            return Missed {
                latest: latest(schedule, zone, time, now),
                ..missed
            };
        }
    }
    missed
}

/// The last time up to `now`, given an earlier one.
fn latest(
    schedule: &Schedule,
    zone: &TimeZone,
    known: Timestamp,
    now: Timestamp,
) -> Option<Timestamp> {
    let mut low = known.as_second();
    let mut high = now.as_second();
    if let Schedule::Every { nanos } = schedule {
        return Timestamp::from_second(high - (high - low) % interval_s(*nanos)).ok();
    }

    // Bisects, because the gaps between times may differ. `low` is a time, and none lies after
    // `high`.
    while low < high {
        let middle = low + (high - low) / 2;
        match next(schedule, zone, Timestamp::from_second(middle).ok()?).filter(|time| *time <= now)
        {
            Some(time) => low = time.as_second(),
            None => high = middle,
        }
    }
    Timestamp::from_second(low).ok()
}

#[cfg(test)]
mod tests {
    use kontiki_kinds::catalog::batch::schedule::parse;

    use super::*;

    /// The next three times, in the zone.
    fn times(schedule: &str, zone: &str, after: &str) -> String {
        let (schedule, zone) = (parse(schedule).unwrap(), TimeZone::get(zone).unwrap());
        let mut at: Timestamp = after.parse().unwrap();
        let mut times = Vec::new();
        while let Some(time) = next(&schedule, &zone, at).filter(|_| times.len() < 3) {
            times.push(
                time.to_zoned(zone.clone())
                    .strftime("%d %b %H:%M")
                    .to_string(),
            );
            at = time;
        }
        times.join(", ")
    }

    #[test]
    fn times_match_all_fields_in_their_zone() {
        for (schedule, zone, after, expected) in [
            (
                "*/20 * * * *",
                "UTC",
                "2026-01-01T00:00:00Z",
                "01 Jan 00:20, 01 Jan 00:40, 01 Jan 01:00",
            ),
            (
                "30 8-18/5 * * MON-FRI",
                "UTC",
                "2026-01-02T10:00:00Z",
                "02 Jan 13:30, 02 Jan 18:30, 05 Jan 08:30",
            ),
            (
                "0 0 13 * 5",
                "UTC",
                "2026-01-10T00:00:00Z",
                "13 Jan 00:00, 16 Jan 00:00, 23 Jan 00:00",
            ),
            (
                "0 0 29 2 *",
                "UTC",
                "2026-01-01T00:00:00Z",
                "29 Feb 00:00, 29 Feb 00:00, 29 Feb 00:00",
            ),
            ("0 0 30 2 *", "UTC", "2026-01-01T00:00:00Z", ""),
            (
                "@every 90m",
                "UTC",
                "2026-01-01T00:00:30Z",
                "01 Jan 01:30, 01 Jan 03:00, 01 Jan 04:30",
            ),
            (
                "0 9 * * *",
                "Asia/Kolkata",
                "2026-01-01T03:00:00Z",
                "01 Jan 09:00, 02 Jan 09:00, 03 Jan 09:00",
            ),
            // Clocks go forward from 2 to 3 o'clock, and back from 3 to 2 o'clock.
            (
                "30 2 * * *",
                "Europe/Berlin",
                "2026-03-28T00:00:00Z",
                "28 Mar 02:30, 30 Mar 02:30, 31 Mar 02:30",
            ),
            (
                "30 2 * * *",
                "Europe/Berlin",
                "2026-10-24T12:00:00Z",
                "25 Oct 02:30, 25 Oct 02:30, 26 Oct 02:30",
            ),
        ] {
            assert_eq!(times(schedule, zone, after), expected, "{schedule} {zone}");
        }
    }

    #[test]
    fn the_latest_missed_time_counts() {
        let (schedule, now) = (
            parse("0 * * * *").unwrap(),
            "2026-01-08T10:30:00Z".parse().unwrap(),
        );
        for (since, latest, count) in [
            ("2026-01-08T10:00:00Z", None, 0),
            ("2026-01-08T09:30:00Z", Some("2026-01-08T10:00:00Z"), 1),
            ("2026-01-08T08:30:00Z", Some("2026-01-08T10:00:00Z"), 2),
            (
                "2026-01-01T10:00:00Z",
                Some("2026-01-08T10:00:00Z"),
                MISSED_MAX + 1,
            ),
        ] {
            let expected = Missed {
                latest: latest.map(|time| time.parse().unwrap()),
                count,
            };
            assert_eq!(
                missed(&schedule, &TimeZone::UTC, since.parse().unwrap(), now),
                expected,
                "{since}"
            );
        }
    }

    #[test]
    fn the_latest_time_of_an_uneven_schedule_is_found_after_any_pause() {
        let now = "2026-01-10T10:29:00Z".parse().unwrap();
        for (schedule, latest) in [
            ("0,30 4 * * *", "2026-01-10T04:30:00Z"),
            ("*/5 9-17 * * MON-FRI", "2026-01-09T17:55:00Z"),
            ("* * 2 1 *", "2026-01-02T23:59:00Z"),
            ("* * * * *", "2026-01-10T10:29:00Z"),
            ("@every 40m", "2026-01-10T10:00:00Z"),
        ] {
            for since in ["2026-01-01T00:00:00Z", "2019-07-04T00:00:00Z"] {
                let found = missed(
                    &parse(schedule).unwrap(),
                    &TimeZone::UTC,
                    since.parse().unwrap(),
                    now,
                );
                assert_eq!(
                    found.latest,
                    Some(latest.parse().unwrap()),
                    "{schedule} since {since}"
                );
            }
        }
    }
}
