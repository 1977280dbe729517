//! Types of expressions, and the functions that `functions.txt` declares for them.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, LazyLock};

use crate::structural::{Schema, Type as SchemaType};

/// A type. `'s` is the schema of the custom resource that an expression reads.
#[derive(Clone, Debug)]
pub enum Type<'s> {
    /// The type is only known when the expression runs.
    Dyn,
    Null,
    Bool,
    Int,
    Uint,
    Double,
    String,
    Bytes,
    Duration,
    Timestamp,
    /// The type of types.
    Type,
    List(Arc<Type<'s>>),
    Map(Arc<(Type<'s>, Type<'s>)>),
    Optional(Arc<Type<'s>>),
    /// An object with declared fields.
    Object(Object<'s>),
    /// The variables of an admission policy, by name.
    Variables(Arc<[(String, Type<'s>)]>),
    /// A type of Kubernetes, such as `quantity`.
    Kubernetes(&'static str),
    /// Any type, but the same in all places of a function's declaration.
    Parameter(u8),
}

#[derive(Clone, Copy, Debug)]
pub struct Object<'s> {
    pub schema: &'s Schema,
    /// Has `apiVersion`, `kind` and the names in `metadata`, whatever the schema says.
    pub is_resource: bool,
}

impl<'s> Type<'s> {
    /// The type of the variable [`authorizer`](super::Value::authorizer).
    pub const AUTHORIZER: Self = Self::Kubernetes("authorizer");

    /// The type of a value; `None` if expressions cannot use it, because it is not specified.
    pub fn of(schema: &'s Schema, is_resource: bool) -> Option<Self> {
        if schema.is_int_or_string {
            return Some(Self::Dyn);
        }

        let format = schema.limits.as_ref().map_or("", |limits| &*limits.format);
        Some(match (schema.type_, format) {
            (SchemaType::Any, _) => return None,
            (SchemaType::Array, _) => {
                let item = schema.item()?;
                Self::List(Arc::new(Self::of(item, item.is_embedded_resource)?))
            }
            (SchemaType::Object, _) => match schema.additional_schema() {
                Some(value) => {
                    Self::map(Self::String, Self::of(value, value.is_embedded_resource)?)
                }
                None => Self::Object(Object {
                    schema,
                    is_resource,
                }),
            },
            (SchemaType::String, "byte") => Self::Bytes,
            (SchemaType::String, "duration") => Self::Duration,
            (SchemaType::String, "date" | "date-time") => Self::Timestamp,
            (SchemaType::String, _) => Self::String,
            (SchemaType::Boolean, _) => Self::Bool,
            (SchemaType::Integer, _) => Self::Int,
            (SchemaType::Number, _) => Self::Double,
        })
    }

    /// How many types this one is made of, itself included.
    pub(super) fn parts(&self) -> usize {
        match self {
            Self::List(inner) | Self::Optional(inner) => 1 + inner.parts(),
            Self::Map(entry) => 1 + entry.0.parts() + entry.1.parts(),
            _ => 1,
        }
    }

    pub(super) fn map(key: Self, value: Self) -> Self {
        Self::Map(Arc::new((key, value)))
    }

    pub(super) fn list(item: Self) -> Self {
        Self::List(Arc::new(item))
    }

    pub(super) fn optional(value: Self) -> Self {
        Self::Optional(Arc::new(value))
    }
}

/// Formats the type as in error messages.
impl fmt::Display for Type<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Dyn | Self::Parameter(_) => f.write_str("dyn"),
            Self::Null => f.write_str("null"),
            Self::Bool => f.write_str("bool"),
            Self::Int => f.write_str("int"),
            Self::Uint => f.write_str("uint"),
            Self::Double => f.write_str("double"),
            Self::String => f.write_str("string"),
            Self::Bytes => f.write_str("bytes"),
            Self::Duration => f.write_str("google.protobuf.Duration"),
            Self::Timestamp => f.write_str("google.protobuf.Timestamp"),
            Self::Type => f.write_str("type"),
            Self::List(item) => write!(f, "list({item})"),
            Self::Map(entry) => write!(f, "map({}, {})", entry.0, entry.1),
            Self::Optional(value) => write!(f, "optional_type({value})"),
            Self::Object(_) | Self::Variables(_) => f.write_str("object"),
            Self::Kubernetes("ip") => f.write_str("net.IP"),
            Self::Kubernetes("cidr") => f.write_str("net.CIDR"),
            Self::Kubernetes("url") => f.write_str("kubernetes.URL"),
            Self::Kubernetes("quantity") => f.write_str("kubernetes.Quantity"),
            Self::Kubernetes("semver") => f.write_str("kubernetes.Semver"),
            Self::Kubernetes("format") => f.write_str("kubernetes.NamedFormat"),
            Self::Kubernetes("authorizer") => f.write_str("kubernetes.authorization.Authorizer"),
            Self::Kubernetes("pathcheck") => f.write_str("kubernetes.authorization.PathCheck"),
            Self::Kubernetes("groupcheck") => f.write_str("kubernetes.authorization.GroupCheck"),
            Self::Kubernetes("resourcecheck") => {
                f.write_str("kubernetes.authorization.ResourceCheck")
            }
            Self::Kubernetes(_) => f.write_str("kubernetes.authorization.Decision"),
        }
    }
}

/// A declaration of a function for certain types.
#[derive(Debug)]
pub(super) struct Overload {
    pub(super) parameters: Vec<Type<'static>>,
    pub(super) result: Type<'static>,
    pub(super) is_method: bool,
    pub(super) is_function: bool,
}

static FUNCTIONS: LazyLock<HashMap<&'static str, Vec<Overload>>> = LazyLock::new(|| {
    let mut functions: HashMap<_, Vec<_>> = HashMap::new();
    for line in include_str!("functions.txt")
        .lines()
        .filter(|line| !line.starts_with('#'))
    {
        let (name, types) = line.split_once(' ').expect("functions have a result");
        let mut parameters: Vec<Type<'_>> = types.split(' ').map(declared).collect();
        let overload = Overload {
            result: parameters.pop().expect("functions have a result"),
            parameters,
            is_method: !name.starts_with("::"),
            is_function: !name.starts_with('.'),
        };
        functions
            .entry(name.trim_start_matches([':', '.']))
            .or_default()
            .push(overload);
    }

    let ordered = ["bool", "string", "bytes", "timestamp", "duration"].map(|type_| (type_, type_));
    let numbers = ["int", "uint", "double"];
    let mixed = numbers
        .into_iter()
        .flat_map(|a| numbers.into_iter().map(move |b| (a, b)));
    for (a, b) in ordered.into_iter().chain(mixed) {
        for name in ["_<_", "_<=_", "_>_", "_>=_"] {
            let parameters = vec![declared(a), declared(b)];
            let overload = Overload {
                parameters,
                result: Type::Bool,
                is_method: true,
                is_function: true,
            };
            functions.entry(name).or_default().push(overload);
        }
    }

    for name in super::functions::FORMATS {
        let overload = Overload {
            parameters: vec![],
            result: Type::Kubernetes("format"),
            is_method: false,
            is_function: true,
        };
        functions.entry(name).or_default().push(overload);
    }
    functions
});

pub(super) fn overloads(function: &str) -> Option<&'static [Overload]> {
    FUNCTIONS.get(function).map(Vec::as_slice)
}

/// Reads a type of `functions.txt`.
fn declared(text: &'static str) -> Type<'static> {
    let inner = |prefix: &str| {
        text.strip_prefix(prefix)
            .and_then(|text| text.strip_suffix(')'))
    };
    if let Some(item) = inner("list(") {
        return Type::list(declared(item));
    }
    if let Some(value) = inner("optional(") {
        return Type::optional(declared(value));
    }
    if let Some((key, value)) = inner("map(").and_then(|entry| entry.split_once(',')) {
        return Type::map(declared(key), declared(value));
    }

    match text {
        "dyn" => Type::Dyn,
        "bool" => Type::Bool,
        "int" => Type::Int,
        "uint" => Type::Uint,
        "double" => Type::Double,
        "string" => Type::String,
        "bytes" => Type::Bytes,
        "duration" => Type::Duration,
        "timestamp" => Type::Timestamp,
        "type" => Type::Type,
        "A" => Type::Parameter(0),
        "B" => Type::Parameter(1),
        "quantity" | "ip" | "cidr" | "url" | "semver" | "format" => Type::Kubernetes(text),
        "authorizer" | "pathcheck" | "groupcheck" | "resourcecheck" | "decision" => {
            Type::Kubernetes(text)
        }
        other => panic!("unknown type {other} in functions.txt"),
    }
}
