//! The fields of an object by its schema, and the extreme values of each.

use std::fmt;

use kontiki_kinds::catalog::Kind;
use kontiki_schema::table::{Element, Field, Message, Shape, Table};
use serde_json::{Map, Value, json};

use crate::api::OBJECT_SIZE_MAX;

/// Fields that tell the items of a list apart.
const IDENTIFYING: [&str; 11] = [
    "name",
    "key",
    "type",
    "uid",
    "manager",
    "mountPath",
    "path",
    "topologyKey",
    "ip",
    "port",
    "containerPort",
];

/// A field of an object, present or not.
pub(crate) struct Site {
    /// `None` is the first item of a list.
    path: Vec<Option<&'static str>>,
    pub field: &'static Field,
}

/// All fields of the messages that the object has, and of those directly below them.
pub(crate) fn sites(kind: &Kind, object: &Value) -> Vec<Site> {
    let mut sites = Vec::new();
    collect(
        Table::get().kind(&kind.gvk()).expect("a built-in kind"),
        Some(object),
        &[],
        &mut sites,
    );
    sites
}

fn collect(
    message: &'static Message,
    object: Option<&Value>,
    above: &[Option<&'static str>],
    sites: &mut Vec<Site>,
) {
    for field in message.fields() {
        let mut path = [above, &[Some(field.name)]].concat();
        sites.push(Site {
            path: path.clone(),
            field,
        });

        let (Element::Message(id), Some(object)) = (field.element, object) else {
            continue;
        };
        match (field.shape, object.get(field.name)) {
            (Shape::One, value) => collect(Table::get().message(id), value, &path, sites),
            (Shape::List, Some(Value::Array(items))) if !items.is_empty() => {
                path.push(None);
                collect(Table::get().message(id), items.first(), &path, sites);
            }
            _ => {}
        }
    }
}

impl Site {
    pub(crate) fn depth(&self) -> usize {
        self.path.iter().flatten().count()
    }

    pub(crate) fn is_metadata(&self) -> bool {
        self.path[0] == Some("metadata")
    }

    pub(crate) fn get<'a>(&self, object: &'a Value) -> Option<&'a Value> {
        self.path.iter().try_fold(object, |value, step| {
            step.map_or_else(|| value.get(0), |name| value.get(name))
        })
    }

    pub(crate) fn set(&self, object: &mut Value, new: Value) {
        *self.path.iter().fold(object, |value, step| match step {
            Some(name) => &mut value[*name],
            None => &mut value[0],
        }) = new;
    }

    /// The largest come first.
    pub(crate) fn extremes(&self, object: &Value, items: usize) -> Vec<Value> {
        let single = extremes(self.field.element, self.path.len(), items);
        let present = self.get(object);
        let ordinary =
            |found: Option<&Value>| found.cloned().unwrap_or_else(|| plain(self.field.element));
        // Managed fields repeat much of the object.
        let count = |item: &Value| items.min(OBJECT_SIZE_MAX / 3 / (item.to_string().len() + 16));

        match self.field.shape {
            Shape::One => single,
            Shape::List => {
                let first = ordinary(present.and_then(|list| list.get(0)));
                // Other fields may refer to the items that are there.
                let mut distinct = present
                    .and_then(Value::as_array)
                    .cloned()
                    .unwrap_or_default();
                distinct.extend((1..count(&first)).map(|number| numbered(&first, number)));
                let long = [
                    distinct.into(),
                    vec![first.clone(); count(&first)].into(),
                    json!([]),
                ];
                long.into_iter()
                    .chain(single.into_iter().map(|item| json!([item])))
                    .collect()
            }
            Shape::Map | Shape::MapOfLists => {
                let wrapped = |value| {
                    if self.field.shape == Shape::Map {
                        value
                    } else {
                        json!([value])
                    }
                };
                let present = present
                    .and_then(Value::as_object)
                    .cloned()
                    .unwrap_or_default();
                let with = |entries: Vec<(String, Value)>| {
                    Value::Object(present.clone().into_iter().chain(entries).collect())
                };
                let value = present
                    .values()
                    .next()
                    .cloned()
                    .unwrap_or_else(|| wrapped(ordinary(None)));

                let long = (0..count(&value))
                    .map(|number| (format!("a.io/{number}"), value.clone()))
                    .collect();
                let keys = texts(items)
                    .into_iter()
                    .map(|key| with(vec![(key, value.clone())]));
                let key = present.keys().next().map_or("a", String::as_str);
                let values = single
                    .into_iter()
                    .map(|value| with(vec![(key.to_owned(), wrapped(value))]));
                std::iter::once(with(long))
                    .chain(values)
                    .chain(keys)
                    .collect()
            }
        }
    }
}

impl fmt::Display for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.iter().try_for_each(|step| match step {
            Some(name) => write!(f, ".{name}"),
            None => f.write_str("[0]"),
        })
    }
}

/// The start of a value, and its size if there is more.
pub(crate) fn shown(value: &Value) -> String {
    let text = value.to_string();
    if text.len() <= 60 {
        text
    } else {
        format!("{text:.60}… ({} bytes)", text.len())
    }
}

/// `above` is the number of lists and objects around the value.
fn extremes(element: Element, above: usize, items: usize) -> Vec<Value> {
    let int32 = [i32::MAX, i32::MAX - 1, 65_535, 100, 1, 0, -1, i32::MIN].map(Value::from);
    let strings = |texts: &[&str]| texts.iter().copied().map(Value::from).collect::<Vec<_>>();
    match element {
        Element::String => texts(items).into_iter().map(Value::from).collect(),
        Element::Int32 => int32.into(),
        Element::Int64 => [i64::MAX, i64::MAX / 1000, 1 << 38, i64::MIN]
            .map(Value::from)
            .into_iter()
            .chain(int32)
            .collect(),
        Element::Double => [f64::MAX, f64::MIN_POSITIVE, -0.0, f64::MIN]
            .map(Value::from)
            .into(),
        Element::Bool => vec![true.into(), false.into()],
        Element::Bytes => strings(&[&"////".repeat(items * 3), "AA==", ""]),
        Element::Quantity => strings(&[
            "1e400",
            "9999999999999999999Ei",
            "9223372036854775807",
            "8Ei",
            "1n",
            "0",
            "-8Ei",
        ]),
        Element::IntOrString => [
            int32.into(),
            strings(&["2147483647%", "99999999999999999999%", "100%", "0%", "a"]),
        ]
        .concat(),
        Element::Time | Element::MicroTime => strings(&[
            "9999-12-30T22:00:00Z",
            "2262-04-12T00:00:00Z",
            "2016-12-31T23:59:60Z",
            "1969-12-31T23:59:59.999999Z",
            "0001-01-01T00:00:00Z",
            "0000-01-01T00:00:00+23:00",
        ]),
        Element::Raw | Element::Fields => {
            let nested =
                |depth: usize| (above + 1..depth).fold(json!({}), |inner, _| json!({"f:a": inner}));
            // Around serde_json's recursion limit of 128.
            [128, 127, 126, 124, 120].map(nested).into()
        }
        Element::Message(_) | Element::SchemaOr(..) => vec![plain(element), json!({})],
    }
}

fn texts(items: usize) -> Vec<String> {
    // 253 and 63 are the longest DNS subdomain and label.
    let long = [items * 10, 253, 63].map(|size| "a".repeat(size));
    let odd = [
        "\u{0}\n\u{1b}[2J\"'\\ #$(a)%s",
        "ü€𝄞\u{202e}",
        "../../..",
        "/",
        "*",
        "-1",
        "99999999999999999999",
        " ",
        "",
    ];
    // Where a field has an enumeration or a syntax of its own.
    let meaningful = [
        "Parallel",
        "Indexed",
        "None",
        "Exists",
        "* * * * *",
        "0 0 30 2 *",
        "@every 1ns",
        "::/0",
        "0.0.0.0/0",
    ];
    // serde_json gives an object with this key a special meaning.
    let reserved = "$serde_json::private::RawValue";
    long.into_iter()
        .chain(
            odd.into_iter()
                .chain(meaningful)
                .chain([reserved])
                .map(str::to_owned),
        )
        .collect()
}

/// An ordinary value. A message has the fields that Go always writes.
fn plain(element: Element) -> Value {
    match element {
        Element::String => "a".into(),
        Element::Int32 | Element::Int64 | Element::Double | Element::IntOrString => 1.into(),
        Element::Bool => true.into(),
        Element::Bytes => "AA==".into(),
        Element::Quantity => "1".into(),
        Element::Time | Element::MicroTime => crate::NOW.into(),
        Element::Raw | Element::Fields | Element::SchemaOr(..) => json!({}),
        Element::Message(id) => {
            let fields = Table::get().message(id).fields().iter();
            let needed = fields.filter(|field| {
                field.shape == Shape::One && (field.is_required || field.name == "name")
            });
            needed
                .map(|field| (field.name, plain(field.element)))
                .collect()
        }
    }
}

/// A copy that differs from those with other numbers.
fn numbered(item: &Value, number: usize) -> Value {
    match item {
        Value::String(text) if text.starts_with("10.") => {
            let length = if text.contains('/') { "/32" } else { "" };
            format!("10.9.{}.{}{length}", number / 256 % 256, number % 256).into()
        }
        Value::String(text) => format!("{text}{number}").into(),
        Value::Number(_) => (number + 1024).into(),
        Value::Object(fields) => {
            let field = |(name, value): (&String, &Value)| {
                let differs = IDENTIFYING.contains(&name.as_str()) || name == "metadata";
                (
                    name.clone(),
                    if differs {
                        numbered(value, number)
                    } else {
                        value.clone()
                    },
                )
            };
            fields.iter().map(field).collect::<Map<_, _>>().into()
        }
        _ => item.clone(),
    }
}
