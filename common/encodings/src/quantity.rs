//! Kubernetes quantities, such as `500m` CPU or `64Mi` of memory.
//!
//! A quantity is stored as nano-units, together with its notation. Like upstream, quantities are
//! rewritten in canonical form (`1000m` as `1`, `1024Mi` as `1Gi`, `0.5` as `500m`).

use std::fmt;

use serde_json::Value;

/// The notation of a quantity, which its canonical form keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// `Ki`, `Mi`, …
    BinarySi,
    /// `m`, `k`, `M`, …
    DecimalSi,
    /// `e3`, `E6`, …
    DecimalExponent,
}

/// An amount in nano-units, rounded up, as upstream does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quantity {
    pub nanos: i128,
    pub format: Format,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'"
)]
pub struct MalformedQuantity;

const NANO: i128 = 1_000_000_000;
/// Larger amounts count as 2^63 - 1 units.
const NANOS_MAX: i128 = i64::MAX as i128 * NANO;
const BINARY: [&str; 7] = ["", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"];
const DECIMAL: [(&str, i32); 10] = [
    ("n", -9),
    ("u", -6),
    ("m", -3),
    ("", 0),
    ("k", 3),
    ("M", 6),
    ("G", 9),
    ("T", 12),
    ("P", 15),
    ("E", 18),
];
/// With a larger exponent a quantity is stored capped, because Go clients would calculate the power
/// to compare it.
const SCALE_MAX: i64 = 1000;
const MILLI: i128 = NANO / 1000;

/// The parts of a quantity's text.
struct Written<'a> {
    is_negative: bool,
    /// The digits before the point, without leading zeros.
    whole: &'a str,
    fraction: &'a str,
    format: Format,
    /// This is an exponent of 1024 in binary notation, and otherwise of 10.
    exponent: i32,
}

impl Quantity {
    pub fn parse(text: &str) -> Result<Self, MalformedQuantity> {
        Written::parse(text).map(|written| written.quantity())
    }

    /// Parses a JSON string or number.
    pub fn from_json(value: &Value) -> Result<Self, MalformedQuantity> {
        match value {
            Value::String(text) => Self::parse(text.trim()),
            Value::Number(number) => Self::parse(&number.to_string()),
            _ => Err(MalformedQuantity),
        }
    }

    /// Whole units, rounded up; for memory and counts.
    pub fn units(self) -> i64 {
        saturate(div_up(self.nanos, NANO))
    }

    /// Multiples of `divisor`, rounded up. `None` unless that is positive.
    pub fn divided(self, divisor: Self) -> Option<i64> {
        (divisor.nanos > 0).then(|| saturate(div_up(self.nanos, divisor.nanos)))
    }

    /// Thousandths, rounded up; for CPU.
    pub fn millis(self) -> i64 {
        saturate(div_up(self.nanos, MILLI))
    }
}

impl fmt::Display for Quantity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.nanos == 0 {
            return f.write_str("0");
        }

        // Upstream switches to decimal notation for amounts below 1024 and for fractions.
        let whole = self.nanos % NANO == 0;
        let binary = self.format == Format::BinarySi && whole && self.nanos.abs() >= 1024 * NANO;
        if binary {
            let mut units = self.nanos / NANO;
            let mut step = 0;
            while units % 1024 == 0 && step + 1 < BINARY.len() {
                units /= 1024;
                step += 1;
            }
            return write!(f, "{units}{}", BINARY[step]);
        }

        let mut amount = self.nanos;
        let mut step = 0;
        while amount % 1000 == 0 && step + 1 < DECIMAL.len() {
            amount /= 1000;
            step += 1;
        }
        let (suffix, exponent) = DECIMAL[step];
        match self.format {
            Format::DecimalExponent if exponent != 0 => write!(f, "{amount}e{exponent}"),
            _ => write!(f, "{amount}{suffix}"),
        }
    }
}

/// The text that upstream stores for a JSON string or number.
pub fn canonical(value: &Value) -> Result<String, MalformedQuantity> {
    let text = match value {
        Value::String(text) => text.trim().to_owned(),
        Value::Number(number) => number.to_string(),
        _ => return Err(MalformedQuantity),
    };
    let written = Written::parse(&text)?;
    let quantity = written.quantity();

    if written.scale() > SCALE_MAX {
        return Ok(quantity.to_string());
    }
    if written.looks_canonical() {
        return Ok(text);
    }
    let is_capped = quantity.nanos.abs() == NANOS_MAX && quantity.format != Format::BinarySi;
    Ok(if is_capped {
        written.uncapped()
    } else {
        quantity.to_string()
    })
}

/// Canonicalises the quantities of a resource list (`{cpu: 1000m}`), and rounds them up to
/// thousandths. Malformed ones are left for validation.
pub fn canonicalise_list(list: Option<&mut Value>) {
    for value in list
        .and_then(Value::as_object_mut)
        .into_iter()
        .flat_map(|map| map.values_mut())
    {
        let Ok(Quantity { nanos, format }) = Quantity::from_json(value) else {
            continue;
        };

        let rounded = nanos.signum() * div_up(nanos.abs(), MILLI) * MILLI;
        if rounded != nanos {
            *value = Quantity {
                nanos: rounded,
                format,
            }
            .to_string()
            .into();
        } else if let Ok(text) = canonical(value) {
            *value = text.into();
        }
    }
}

impl<'a> Written<'a> {
    fn parse(text: &'a str) -> Result<Self, MalformedQuantity> {
        let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
        let end = unsigned
            .find(|c: char| !c.is_ascii_digit() && c != '.')
            .unwrap_or(unsigned.len());
        let (number, suffix) = unsigned.split_at(end);
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let (format, exponent) = notation(suffix).ok_or(MalformedQuantity)?;

        let is_negative = text.starts_with('-');
        let written = Self {
            is_negative,
            whole: whole.trim_start_matches('0'),
            fraction,
            format,
            exponent,
        };

        // A suffix alone is zero, but only on upstream's fast path.
        let lacks_digits = whole.is_empty() && fraction.is_empty() && !written.fits_64_bits();
        if text.is_empty() || fraction.contains('.') || lacks_digits {
            return Err(MalformedQuantity);
        }
        Ok(written)
    }

    /// The power of ten of the last digit.
    fn scale(&self) -> i64 {
        let exponent = if self.format == Format::BinarySi {
            0
        } else {
            self.exponent
        };
        i64::from(exponent) - self.fraction.len() as i64
    }

    /// Calculates digit by digit, because there may be any number of them.
    fn quantity(&self) -> Quantity {
        let factor = if self.format == Format::BinarySi {
            1_i128 << (10 * self.exponent)
        } else {
            1
        };
        let mut nanos = 0_i128;
        let mut carry = 0;
        let mut is_inexact = false;
        let mut digits = self
            .whole
            .bytes()
            .chain(self.fraction.bytes())
            .rev()
            .map(|digit| i128::from(digit - b'0'));

        for power in self.scale() + 9.. {
            let next = digits.next();
            if next.is_none() && carry == 0 {
                break;
            }
            let product = next.unwrap_or(0) * factor + carry;
            let digit = product % 10;
            carry = product / 10;
            match u32::try_from(power) {
                Ok(power) => {
                    nanos =
                        nanos.saturating_add(digit.saturating_mul(10_i128.saturating_pow(power)))
                }
                Err(_) => is_inexact |= digit != 0,
            }
        }

        // As upstream, round away from zero, so that a tiny amount does not become none.
        let nanos = nanos.saturating_add(i128::from(is_inexact)).min(NANOS_MAX);
        Quantity {
            nanos: if self.is_negative { -nanos } else { nanos },
            format: self.format,
        }
    }

    /// Upstream's estimate of whether it can do without big numbers.
    fn fits_64_bits(&self) -> bool {
        let digits = (self.whole.len().max(1) + self.fraction.len()) as i64;
        match self.format {
            Format::BinarySi => {
                self.fraction.is_empty() && digits + 3 * i64::from(self.exponent) <= 14
            }
            Format::DecimalSi | Format::DecimalExponent => digits <= 18 && self.scale() >= -9,
        }
    }

    /// Upstream keeps such a text as it is. Its test also passes a few others, such as `+3`, `1E3`
    /// and `1.250`.
    fn looks_canonical(&self) -> bool {
        if self.whole.is_empty() || !self.fits_64_bits() {
            return false;
        }
        let digits = [self.whole, self.fraction].concat();
        match self.format {
            Format::BinarySi => digits
                .parse()
                .is_ok_and(|number: u64| !number.is_multiple_of(8)),
            Format::DecimalSi | Format::DecimalExponent => {
                self.scale() % 3 == 0 && !digits.ends_with("000")
            }
        }
    }

    /// The canonical form of a decimal amount of any size.
    fn uncapped(&self) -> String {
        let digits = [self.whole, self.fraction].concat();
        let scale = self.scale() + (digits.len() - digits.trim_end_matches('0').len()) as i64;
        let zeros = "0".repeat(scale.rem_euclid(3) as usize);
        let exponent = scale - scale.rem_euclid(3);

        let named = DECIMAL
            .iter()
            .find(|(_, known)| i64::from(*known) == exponent);
        let suffix = match named {
            Some((name, _)) if self.format == Format::DecimalSi || exponent == 0 => {
                (*name).to_owned()
            }
            _ => format!("e{exponent}"),
        };

        format!(
            "{}{}{zeros}{suffix}",
            if self.is_negative { "-" } else { "" },
            digits.trim_matches('0')
        )
    }
}

/// Format and exponent of a suffix.
fn notation(suffix: &str) -> Option<(Format, i32)> {
    if let Some(&(_, exponent)) = DECIMAL.iter().find(|(name, _)| *name == suffix) {
        return Some((Format::DecimalSi, exponent));
    }
    if let Some(step) = BINARY.iter().position(|name| *name == suffix) {
        return Some((Format::BinarySi, i32::try_from(step).ok()?));
    }
    Some((
        Format::DecimalExponent,
        suffix.strip_prefix(['e', 'E'])?.parse().ok()?,
    ))
}

fn div_up(value: i128, by: i128) -> i128 {
    value.div_euclid(by) + i128::from(value.rem_euclid(by) != 0)
}

fn saturate(value: i128) -> i64 {
    i64::try_from(value).unwrap_or(if value > 0 { i64::MAX } else { i64::MIN })
}

#[cfg(test)]
mod tests;
