//! Functions of timestamps and durations.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::{Offset, TimeZone};
use kontiki_encodings::duration;

use super::super::budget::{Budget, Error};
use super::super::value::Value;
use super::Called;

/// The start of the year 1, as Unix time.
const TIMESTAMP_MIN_S: i64 = -62_135_596_800;

pub(super) fn call<'v>(function: &str, args: &[Value<'v>], _: &mut Budget) -> Called<'v> {
    match args {
        [Value::Duration(nanos)] => {
            let unit = match function {
                "getHours" => 3_600_000_000_000,
                "getMinutes" => 60_000_000_000,
                "getSeconds" => 1_000_000_000,
                "getMilliseconds" => 1_000_000,
                _ => return None,
            };
            Some(Ok(Value::Int(nanos / unit)))
        }
        [Value::Timestamp(time)] => part(function, TimeZone::UTC.to_datetime(*time)).map(Ok),
        [Value::Timestamp(time), Value::String(zone)] => {
            let zone = time_zone(zone)
                .ok_or_else(|| Error::failed(format!("unknown time zone {}", &**zone)));
            match zone {
                Ok(zone) => part(function, zone.to_datetime(*time)).map(Ok),
                Err(error) => Some(Err(error)),
            }
        }
        _ => None,
    }
}

/// `None` for a time that is earlier than CEL allows.
pub(super) fn timestamp<'v>(time: Timestamp) -> Option<Value<'v>> {
    (time >= Timestamp::constant(TIMESTAMP_MIN_S, 0)).then_some(Value::Timestamp(time))
}

fn part<'v>(function: &str, time: DateTime) -> Option<Value<'v>> {
    Some(Value::Int(match function {
        "getFullYear" => time.year().into(),
        "getMonth" => i64::from(time.month()) - 1,
        "getDate" => time.day().into(),
        "getDayOfMonth" => i64::from(time.day()) - 1,
        "getDayOfWeek" => time.weekday().to_sunday_zero_offset().into(),
        "getDayOfYear" => i64::from(time.day_of_year()) - 1,
        "getHours" => time.hour().into(),
        "getMinutes" => time.minute().into(),
        "getSeconds" => time.second().into(),
        "getMilliseconds" => time.millisecond().into(),
        _ => return None,
    }))
}

/// `UTC`, `+02:00`, or a name that this system knows.
fn time_zone(name: &str) -> Option<TimeZone> {
    if matches!(name, "" | "UTC") {
        return Some(TimeZone::UTC);
    }
    let (sign, offset) = match name.strip_prefix('-') {
        Some(offset) => (-1, offset),
        None => (1, name.strip_prefix('+').unwrap_or(name)),
    };
    let Some((hours, minutes)) = offset.split_once(':') else {
        return TimeZone::get(name).ok();
    };

    let seconds =
        i32::from(hours.parse::<i16>().ok()?) * 3600 + i32::from(minutes.parse::<i16>().ok()?) * 60;
    Offset::from_seconds(sign * seconds)
        .ok()
        .map(TimeZone::fixed)
}

/// Parses Go's durations, such as `1h30m` and `1.5s`, into nanoseconds.
pub(in crate::structural::cel) fn parse_duration(text: &str) -> Option<i64> {
    duration::parse_nanos(text).ok()
}

/// Seconds: `90s`, `0.5s`.
pub(super) fn duration_text(nanos: i64) -> String {
    format!("{}s", nanos as f64 / 1e9)
}
