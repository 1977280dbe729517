//! Schedules in cron format, with the messages of the parser that upstream uses.

use std::num::IntErrorKind;
use std::ops::RangeInclusive;

use kontiki_encodings::duration;

/// When a CronJob starts jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Schedule {
    Every { nanos: u64 },
    Calendar(Calendar),
}

/// Times at which all fields match. Bit `n` of a field stands for the value `n`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Calendar {
    pub minutes: u64,
    pub hours: u64,
    pub days_of_month: u64,
    pub months: u64,
    /// 0 is Sunday.
    pub days_of_week: u64,
    /// If both day fields are restricted, a day needs to match only one of them.
    pub either_day: bool,
}

/// The values that one field of a schedule selects.
#[derive(Clone, Copy, Default)]
struct Selection {
    bits: u64,
    /// Whether it is written as `*`, and so restricts nothing.
    is_any: bool,
}

/// Why a field is malformed. Most variants quote the item of its list.
#[derive(Debug, thiserror::Error)]
enum SyntaxError<'a> {
    #[error("too many hyphens: {0}")]
    Hyphens(&'a str),
    #[error("too many slashes: {0}")]
    Slashes(&'a str),
    #[error("beginning of range ({first}) below minimum ({least}): {item}")]
    BelowMinimum {
        first: u64,
        least: u64,
        item: &'a str,
    },
    #[error("end of range ({last}) above maximum ({most}): {item}")]
    AboveMaximum { last: u64, most: u64, item: &'a str },
    #[error("beginning of range ({first}) beyond end of range ({last}): {item}")]
    Reversed {
        first: u64,
        last: u64,
        item: &'a str,
    },
    #[error("step of range should be a positive number: {0}")]
    ZeroStep(&'a str),
    #[error("negative number ({number}) not allowed: {text}")]
    Negative { number: i64, text: &'a str },
    #[error("failed to parse int from {0}: strconv.Atoi: parsing {0:?}: value out of range")]
    Overflow(&'a str),
    #[error("failed to parse int from {0}: strconv.Atoi: parsing {0:?}: invalid syntax")]
    NotANumber(&'a str),
}

struct Field {
    range: RangeInclusive<u64>,
    /// Names of the values, in order.
    names: &'static [&'static str],
}

const MONTHS: [&str; 12] = [
    "jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec",
];
const DAYS: [&str; 7] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"];

static FIELDS: [Field; 5] = [
    Field {
        range: 0..=59,
        names: &[],
    },
    Field {
        range: 0..=23,
        names: &[],
    },
    Field {
        range: 1..=31,
        names: &[],
    },
    Field {
        range: 1..=12,
        names: &MONTHS,
    },
    Field {
        range: 0..=6,
        names: &DAYS,
    },
];

/// Parses five fields, or a descriptor such as `@daily`.
///
/// # Errors
/// Upstream's message for a malformed schedule.
pub fn parse(text: &str) -> Result<Schedule, String> {
    let expanded = match text {
        "" => return Err("empty spec string".to_owned()),
        "@yearly" | "@annually" => "0 0 1 1 *",
        "@monthly" => "0 0 1 * *",
        "@weekly" => "0 0 * * 0",
        "@daily" | "@midnight" => "0 0 * * *",
        "@hourly" => "0 * * * *",
        other => other,
    };

    if let Some(interval) = expanded.strip_prefix("@every ") {
        let nanos = duration::parse_nanos(interval)
            .map_err(|why| format!("failed to parse duration {text}: time: {why}"))?;
        // A negative interval means every second, like any other below a second.
        return Ok(Schedule::Every {
            nanos: u64::try_from(nanos).unwrap_or(0),
        });
    }
    if expanded.starts_with('@') {
        return Err(format!("unrecognized descriptor: {text}"));
    }

    let words: Vec<&str> = expanded.split_whitespace().collect();
    if words.len() != FIELDS.len() {
        return Err(format!(
            "expected exactly 5 fields, found {}: [{}]",
            words.len(),
            words.join(" ")
        ));
    }

    let mut selections = [Selection::default(); 5];
    for ((selection, word), field) in selections.iter_mut().zip(words).zip(&FIELDS) {
        *selection = field.parse(word).map_err(|error| error.to_string())?;
    }

    let [minutes, hours, days_of_month, months, days_of_week] = selections;
    // Cron's rule: if both day fields are restricted, a match of either is enough.
    let either_day = !days_of_month.is_any && !days_of_week.is_any;
    Ok(Schedule::Calendar(Calendar {
        minutes: minutes.bits,
        hours: hours.bits,
        days_of_month: days_of_month.bits,
        months: months.bits,
        days_of_week: days_of_week.bits,
        either_day,
    }))
}

impl Field {
    /// The values of a comma-separated list.
    fn parse<'a>(&self, list: &'a str) -> Result<Selection, SyntaxError<'a>> {
        let mut all = Selection::default();
        for item in list.split(',').filter(|item| !item.is_empty()) {
            let range = self.parse_range(item)?;
            all.bits |= range.bits;
            all.is_any |= range.is_any;
        }
        Ok(all)
    }

    /// `*`, `3`, `3-5`, each with an optional step: `*/2`.
    fn parse_range<'a>(&self, item: &'a str) -> Result<Selection, SyntaxError<'a>> {
        let least = *self.range.start();
        let most = *self.range.end();
        let parts: Vec<&str> = item.split('/').collect();
        let ends: Vec<&str> = parts[0].split('-').collect();
        let any = matches!(ends[0], "*" | "?");
        let (first, mut last) = match ends.as_slice() {
            _ if any => (least, most),
            [only] => (self.value(only)?, self.value(only)?),
            [first, last] => (self.value(first)?, self.value(last)?),
            _ => return Err(SyntaxError::Hyphens(item)),
        };

        let step = match parts.as_slice() {
            [_] => 1,
            [_, step] => {
                // `3/2` means from 3 to the maximum.
                if ends.len() == 1 {
                    last = most;
                }
                number(step)?
            }
            _ => return Err(SyntaxError::Slashes(item)),
        };

        if first < least {
            return Err(SyntaxError::BelowMinimum { first, least, item });
        }
        if last > most {
            return Err(SyntaxError::AboveMaximum { last, most, item });
        }
        if first > last {
            return Err(SyntaxError::Reversed { first, last, item });
        }
        if step == 0 {
            return Err(SyntaxError::ZeroStep(item));
        }

        let bits = (first..=last)
            .filter(|value| (value - first) % step == 0)
            .fold(0, |bits, value| bits | (1 << value));
        // As in upstream's parser, `*/2` counts as a restriction.
        Ok(Selection {
            bits,
            is_any: any && step == 1,
        })
    }

    fn value<'a>(&self, text: &'a str) -> Result<u64, SyntaxError<'a>> {
        let named = self
            .names
            .iter()
            .position(|name| text.eq_ignore_ascii_case(name));
        named.map_or_else(
            || number(text),
            |index| Ok(index as u64 + self.range.start()),
        )
    }
}

fn number(text: &str) -> Result<u64, SyntaxError<'_>> {
    let number = text.parse::<i64>().map_err(|error| match error.kind() {
        IntErrorKind::PosOverflow | IntErrorKind::NegOverflow => SyntaxError::Overflow(text),
        _ => SyntaxError::NotANumber(text),
    })?;
    u64::try_from(number).map_err(|_| SyntaxError::Negative { number, text })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn calendar(text: &str) -> Calendar {
        match parse(text) {
            Ok(Schedule::Calendar(calendar)) => calendar,
            other => panic!("{text}: {other:?}"),
        }
    }

    #[test]
    fn fields_are_sets_of_values() {
        let every = calendar("*/15 8-18/5 1,15 jan-MAR ?");

        assert_eq!(every.minutes, 1 | 1 << 15 | 1 << 30 | 1 << 45);
        assert_eq!(every.hours, 1 << 8 | 1 << 13 | 1 << 18);
        assert_eq!(every.days_of_month, 1 << 1 | 1 << 15);
        assert_eq!(every.months, 0b1110);
        assert_eq!((every.days_of_week, every.either_day), (0b111_1111, false));
        assert!(calendar("0 0 13 * 5").either_day);
        assert_eq!(calendar("@weekly"), calendar("0 0 * * sun"));
        assert_eq!(
            parse("@every 1h30m"),
            Ok(Schedule::Every {
                nanos: 5_400_000_000_000
            })
        );
        assert_eq!(parse("@every 1.5h"), parse("@every 1h30m"));
    }

    #[test]
    fn malformed_schedules_are_explained() {
        for (text, expected) in [
            ("* * * *", "expected exactly 5 fields, found 4: [* * * *]"),
            ("60 * * * *", "end of range (60) above maximum (59): 60"),
            ("* * 0 * *", "beginning of range (0) below minimum (1): 0"),
            (
                "5-3 * * * *",
                "beginning of range (5) beyond end of range (3): 5-3",
            ),
            (
                "*/0 * * * *",
                "step of range should be a positive number: */0",
            ),
            ("1-2-3 * * * *", "too many hyphens: 1-2-3"),
            ("*/2/3 * * * *", "too many slashes: */2/3"),
            (
                "x * * * *",
                r#"failed to parse int from x: strconv.Atoi: parsing "x": invalid syntax"#,
            ),
            ("@often", "unrecognized descriptor: @often"),
            (
                "@every day",
                r#"failed to parse duration @every day: time: invalid duration "day""#,
            ),
        ] {
            assert_eq!(parse(text), Err(expected.to_owned()), "{text}");
        }
    }
}
