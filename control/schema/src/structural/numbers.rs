//! Ranges and multiples of numbers.

use serde_json::Number;

use super::errors::go_float;
use super::path::Path;
use super::schema::{Limits, Type};
use super::validate::Validation;
use crate::status::FieldError;

/// 2^53 - 1: larger floats are not integers in JSON.
const INTEGRAL_MAX: f64 = 9_007_199_254_740_991.0;

/// Whether a float counts as an integer.
pub(super) fn is_integral(number: f64) -> bool {
    let rounded = number.round();
    number.abs() <= INTEGRAL_MAX && (number - rounded).abs() <= 1e-9 * rounded.abs()
}

pub(super) fn check(
    validation: Validation<'_>,
    number: &Number,
    type_: Type,
    limits: &Limits,
    path: &Path<'_>,
) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let value = number.clone().into();
    let number = number.as_i64().map_or_else(
        || Operand::Float(number.as_f64().unwrap_or_default()),
        Operand::Integer,
    );

    let mut is_in_range = |operand: Operand, what: &str| {
        let is_in_range = operand.fits(type_, &limits.format);
        if !is_in_range {
            let format = match &*limits.format {
                "" => "(default format)".to_owned(),
                format => format!("with format {format}"),
            };
            let type_ = if type_ == Type::Number {
                "number"
            } else {
                "integer"
            };
            let why = format!("{what} value must be of type {type_} {format} in {path}");
            errors.push(validation.general(&why));
        }
        is_in_range
    };

    // Called for the error that it records.
    is_in_range(number, "Checked");
    let multiple_of = limits
        .multiple_of
        .map(|factor| (factor, is_in_range(Operand::Float(factor), "MultipleOf")));
    let minimum = limits
        .minimum
        .map(|min| (min, is_in_range(Operand::Float(min), "Minimum boundary")));
    let maximum = limits
        .maximum
        .map(|max| (max, is_in_range(Operand::Float(max), "Maximum boundary")));

    if let Some((factor, is_in_range)) = multiple_of {
        let (operand, factor) = comparable(number, factor, is_in_range);
        if factor.as_float() <= 0.0 {
            errors.push(validation.bad_factor(path, &factor.text()));
        } else if !operand.is_multiple_of(factor) {
            errors.push(validation.invalid(
                path,
                &value,
                &format!("should be a multiple of {}", factor.text()),
            ));
        }
    }

    if let Some((min, is_in_range)) = minimum {
        let (operand, min) = comparable(number, min, is_in_range);
        let (is_valid, than) = if limits.is_minimum_exclusive {
            (operand.exceeds(min), "greater than")
        } else {
            (!min.exceeds(operand), "greater than or equal to")
        };
        if !is_valid {
            errors.push(validation.invalid(
                path,
                &value,
                &format!("should be {than} {}", min.text()),
            ));
        }
    }

    if let Some((max, is_in_range)) = maximum {
        let (operand, max) = comparable(number, max, is_in_range);
        let (is_valid, than) = if limits.is_maximum_exclusive {
            (max.exceeds(operand), "less than")
        } else {
            (!operand.exceeds(max), "less than or equal to")
        };
        if !is_valid {
            errors.push(validation.invalid(
                path,
                &value,
                &format!("should be {than} {}", max.text()),
            ));
        }
    }
    errors
}

#[derive(Clone, Copy, Debug)]
enum Operand {
    Integer(i64),
    Float(f64),
}

/// Prepares a comparison. Like upstream, it truncates the limit of an integer to an integer.
fn comparable(number: Operand, limit: f64, is_in_range: bool) -> (Operand, Operand) {
    match number {
        Operand::Integer(_) if is_in_range => (number, Operand::Integer(limit as i64)),
        _ => (Operand::Float(number.as_float()), Operand::Float(limit)),
    }
}

impl Operand {
    fn as_float(self) -> f64 {
        match self {
            Self::Integer(number) => number as f64,
            Self::Float(number) => number,
        }
    }

    fn text(self) -> String {
        match self {
            Self::Integer(number) => number.to_string(),
            Self::Float(number) => go_float(number),
        }
    }

    fn exceeds(self, other: Self) -> bool {
        match (self, other) {
            (Self::Integer(a), Self::Integer(b)) => a > b,
            _ => self.as_float() > other.as_float(),
        }
    }

    fn is_multiple_of(self, factor: Self) -> bool {
        match (self, factor) {
            (Self::Integer(number), Self::Integer(factor)) => factor > 0 && number % factor == 0,
            _ => {
                let number = self.as_float();
                let factor = factor.as_float();
                factor > 0.0
                    && is_integral(if factor < 1.0 {
                        1.0 / factor * number
                    } else {
                        number / factor
                    })
            }
        }
    }

    /// Whether the type and format can represent the number.
    fn fits(self, type_: Type, format: &str) -> bool {
        match (type_, format) {
            (Type::Integer, _) => {
                let (min, max) = if format == "int32" {
                    (i64::from(i32::MIN), i64::from(i32::MAX))
                } else {
                    (i64::MIN, i64::MAX)
                };
                match self {
                    Self::Integer(number) => (min..=max).contains(&number),
                    Self::Float(number) => {
                        number.fract() == 0.0 && number >= min as f64 && number <= max as f64
                    }
                }
            }
            (_, "float") => (self.as_float() as f32).is_finite(),
            _ => true,
        }
    }
}
