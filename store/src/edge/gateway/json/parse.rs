//! Reads a message from JSON in every spelling that etcd's parser, Go's `protojson`, takes.
//!
//! `prost_reflect` has a parser, but it rounds `7.587848875715122e18` to the nearest `f64`, which is
//! another lease, and refuses `"1e3"` and base64 with line breaks. What it takes beyond etcd is
//! taken here too, because clients of release 0.5.0 may send it.

use std::fmt;
use std::ops::RangeInclusive;

use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use base64::{Engine as _, alphabet};
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, Value};
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Number;
use serde_json::value::RawValue;
use tonic::Status;

/// Parses one request.
///
/// # Errors
/// `InvalidArgument` if the text is not such a message.
pub(in crate::edge::gateway) fn parse(
    descriptor: &MessageDescriptor,
    text: &[u8],
) -> Result<DynamicMessage, Status> {
    serde_json::Deserializer::from_slice(text)
        .deserialize_map(Fields(descriptor.clone()))
        .map_err(|error| Status::invalid_argument(error.to_string()))
}

/// The fields of a message. Of two with the same name, the last wins.
struct Fields(MessageDescriptor);

impl<'de> Visitor<'de> for Fields {
    type Value = DynamicMessage;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "an object of type {}", self.0.name())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<DynamicMessage, A::Error> {
        let mut message = DynamicMessage::new(self.0.clone());
        while let Some(name) = map.next_key::<String>()? {
            let field = self.0.get_field_by_json_name(&name);
            let Some(field) = field.or_else(|| self.0.get_field_by_name(&name)) else {
                map.next_value::<IgnoredAny>()?;
                continue;
            };
            let Some(value) = map.next_value_seed(Field(&field))? else {
                continue;
            };

            if let Some(oneof) = field.containing_oneof()
                && oneof.fields().any(|other| message.has_field(&other))
            {
                let oneof = oneof.full_name();
                return Err(Error::custom(format!("oneof {oneof} is already set")));
            }
            message
                .try_set_field(&field, value)
                .map_err(Error::custom)?;
        }
        Ok(message)
    }
}

/// The value of a field; `None` leaves the field as it is.
struct Field<'a>(&'a FieldDescriptor);

impl<'de> DeserializeSeed<'de> for Field<'_> {
    type Value = Option<Value>;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<Option<Value>, D::Error> {
        json.deserialize_option(self)
    }
}

impl<'de> Visitor<'de> for Field<'_> {
    type Value = Option<Value>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a list for field {}", self.0.json_name())
    }

    fn visit_none<E: Error>(self) -> Result<Option<Value>, E> {
        Ok(None)
    }

    fn visit_some<D: Deserializer<'de>>(self, json: D) -> Result<Option<Value>, D::Error> {
        if self.0.is_list() {
            json.deserialize_seq(self)
        } else {
            Element(self.0).deserialize(json)
        }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Option<Value>, A::Error> {
        let mut list = Vec::new();
        while let Some(element) = elements.next_element_seed(Element(self.0))? {
            list.extend(element);
        }
        Ok(Some(Value::List(list)))
    }
}

/// One value of a field's type; `None` for a name that its enum lacks.
struct Element<'a>(&'a FieldDescriptor);

impl<'de> DeserializeSeed<'de> for Element<'_> {
    type Value = Option<Value>;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<Option<Value>, D::Error> {
        let kind = self.0.kind();
        if let Kind::Message(descriptor) = kind {
            let message = json.deserialize_map(Fields(descriptor))?;
            return Ok(Some(Value::Message(message)));
        }

        let json = <&RawValue as serde::Deserialize>::deserialize(json)?.get();
        if let Kind::Enum(descriptor) = &kind
            && let Some(name) = string(json)
        {
            let known = descriptor.get_value_by_name(&name);
            return Ok(known.map(|known| Value::EnumNumber(known.number())));
        }

        scalar(&kind, json).map(Some).ok_or_else(|| {
            let name = self.0.json_name();
            Error::custom(match kind {
                Kind::Bytes => format!("invalid base64 for field {name}"),
                _ => format!("invalid value for {kind:?} field {name}"),
            })
        })
    }
}

fn scalar(kind: &Kind, json: &str) -> Option<Value> {
    Some(match kind {
        Kind::Bool => Value::Bool(json.parse().ok()?),
        Kind::String => Value::String(string(json)?),
        Kind::Bytes => Value::Bytes(base64(string(json)?)?.into()),
        Kind::Enum(_) => Value::EnumNumber(whole_number(json)?.try_into().ok()?),
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => {
            Value::I32(integer(json, i32::MIN..=i32::MAX)?)
        }
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => {
            Value::I64(integer(json, i64::MIN..=i64::MAX)?)
        }
        Kind::Uint32 | Kind::Fixed32 => Value::U32(integer(json, 0..=u32::MAX)?),
        Kind::Uint64 | Kind::Fixed64 => Value::U64(integer(json, 0..=u64::MAX)?),
        // No request has a floating-point number.
        Kind::Float | Kind::Double | Kind::Message(_) => return None,
    })
}

fn string(json: &str) -> Option<String> {
    serde_json::from_str(json).ok()
}

/// Either alphabet, with any padding. Tools such as `base64` break their output into lines.
fn base64(mut text: String) -> Option<Vec<u8>> {
    const CONFIG: GeneralPurposeConfig = GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent);
    const STANDARD: GeneralPurpose = GeneralPurpose::new(&alphabet::STANDARD, CONFIG);
    const URL_SAFE: GeneralPurpose = GeneralPurpose::new(&alphabet::URL_SAFE, CONFIG);

    if let Ok(bytes) = STANDARD.decode(&text) {
        return Some(bytes);
    }

    text.retain(|character| !matches!(character, '\r' | '\n'));
    let decoded = STANDARD.decode(&text).or_else(|_| URL_SAFE.decode(&text));
    decoded.ok()
}

/// A number, with or without quotes.
fn integer<T>(json: &str, range: RangeInclusive<T>) -> Option<T>
where
    T: Into<i128> + TryFrom<i128>,
{
    if json.starts_with('"') {
        let text = string(json)?;
        // Beyond etcd, `parse` takes a plus sign and leading zeros.
        let number = text.parse().ok().or_else(|| whole_number(&text))?;
        return T::try_from(number).ok();
    }

    let exact = whole_number(json).and_then(|number| T::try_from(number).ok());
    exact.or_else(|| {
        let (min, max) = range.into_inner();
        T::try_from(rounded(json, min.into(), max.into())?).ok()
    })
}

/// The exact value of a JSON number such as `-1.5e3`, if it has no fraction.
fn whole_number(text: &str) -> Option<i128> {
    let (sign, text) = text.strip_prefix('-').map_or((1, text), |rest| (-1, rest));
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, "0"));
    let exponent = isize::try_from(exponent.parse::<i32>().ok()?).ok()?;

    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    let has_leading_zero = whole.len() > 1 && whole.starts_with('0');
    if !is_digits(whole) || !is_digits(fraction) || has_leading_zero {
        return None;
    }

    let digits = format!("{whole}{fraction}");
    let digits = digits.trim_end_matches('0');
    if digits.is_empty() {
        return Some(0);
    }

    let before_point = whole.len().checked_add_signed(exponent)?;
    let zeros = u32::try_from(before_point.checked_sub(digits.len())?).ok()?;
    let digits: i128 = digits.parse().ok()?;
    (sign * digits).checked_mul(10_i128.checked_pow(zeros)?)
}

/// Beyond etcd: a number that is whole and within the bounds only at the precision of an `f64`.
fn rounded(json: &str, min: i128, max: i128) -> Option<i128> {
    let number = json.parse().ok().filter(Number::is_f64)?.as_f64()?;
    let fits = number.fract() == 0.0 && (min as f64..=max as f64).contains(&number);
    fits.then(|| (number as i128).clamp(min, max))
}
