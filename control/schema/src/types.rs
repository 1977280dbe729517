//! One view of the types of built-in kinds and of custom resources, for code that walks over
//! objects by their schema.
//!
//! It says how the parts of an object merge. Whether a value is valid is decided elsewhere
//! (`strict`).

use std::borrow::Cow;

use kontiki_encodings::quantity;
use serde_json::{Map, Value};

use crate::structural::{Additional, ListType, MapType, Schema, Type};
use crate::table::{self, Element, Field, List, Merge, Message, Table};
use crate::{Gvk, json};

/// The type of a value.
#[derive(Clone, Copy, Debug)]
pub enum TypeRef<'a> {
    /// An object of a built-in kind, or a part of one.
    Message(&'a Message),
    /// The value of a field.
    Field(&'a Field),
    /// An item of a list field, or a value of a map field.
    Item(&'a Field),
    /// A custom resource, or a part of one.
    Custom(Custom<'a>),
    Scalar(Scalar),
    /// Any JSON. Objects merge by field, everything else is replaced.
    Untyped,
}

#[derive(Clone, Copy, Debug)]
pub struct Custom<'a> {
    schema: &'a Schema,
    /// Has `apiVersion`, `kind` and `metadata`.
    is_object: bool,
    /// A schema around this one allows unknown fields.
    preserves_unknown_fields: bool,
}

/// How values of a type merge.
#[derive(Clone, Copy, Debug)]
pub enum Shape<'a> {
    Scalar(Scalar),
    /// An object or list that is replaced as a whole.
    Atomic(Container),
    /// Merges by field, see [`TypeRef::field`].
    Struct,
    /// Merges by key. All values have this type.
    Map(TypeRef<'a>),
    /// A list without duplicates, of scalars.
    Set(TypeRef<'a>),
    /// A list of objects that these fields identify.
    ListMap {
        keys: &'a [Box<str>],
        item: TypeRef<'a>,
    },
    Untyped,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scalar {
    String,
    Number,
    Bool,
    Any,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Container {
    Object,
    List,
    Any,
}

impl TypeRef<'static> {
    /// A built-in kind; `None` if the table does not have it.
    pub fn of_kind(gvk: &Gvk) -> Option<Self> {
        Table::get().kind(gvk).map(TypeRef::Message)
    }
}

impl<'a> TypeRef<'a> {
    /// A custom resource with this schema.
    pub fn of_schema(schema: &'a Schema) -> Self {
        Self::Custom(Custom {
            schema,
            is_object: true,
            preserves_unknown_fields: schema.preserves_unknown_fields,
        })
    }

    pub fn shape(self) -> Shape<'a> {
        match self {
            Self::Message(message) => of_message(message, None),
            Self::Field(field) => match (field.shape, &field.list) {
                (table::Shape::One, _) => of_element(field.element, field.merge),
                (table::Shape::List, List::Atomic) => Shape::Atomic(Container::List),
                (table::Shape::List, List::Set) => Shape::Set(Self::Item(field)),
                (table::Shape::List, List::Map(keys)) => Shape::ListMap {
                    keys,
                    item: Self::Item(field),
                },
                (table::Shape::Map | table::Shape::MapOfLists, _)
                    if field.merge == Some(Merge::Atomic) =>
                {
                    Shape::Atomic(Container::Object)
                }
                (table::Shape::Map | table::Shape::MapOfLists, _) => Shape::Map(Self::Item(field)),
            },
            Self::Item(field) if field.shape == table::Shape::MapOfLists => {
                Shape::Atomic(Container::List)
            }
            Self::Item(field) => of_element(field.element, None),
            Self::Custom(custom) => custom.shape(),
            Self::Scalar(scalar) => Shape::Scalar(scalar),
            Self::Untyped => Shape::Untyped,
        }
    }

    /// The type of a declared field of an object.
    pub fn field(self, name: &str) -> Option<Self> {
        if let Self::Custom(custom) = self {
            return custom.field(name);
        }

        let message = self.message()?;
        match message.field(name) {
            Some(field) => Some(Self::Field(field)),
            None if message.is_kind && matches!(name, "apiVersion" | "kind") => {
                Some(Self::Scalar(Scalar::String))
            }
            None => None,
        }
    }

    /// The type of an undeclared field of an object; `None` if there must not be any.
    pub fn other_fields(self) -> Option<Self> {
        if let Self::Custom(custom) = self {
            return custom.other_fields();
        }
        match self.shape() {
            Shape::Map(value) => Some(value),
            Shape::Untyped => Some(Self::Untyped),
            _ => None,
        }
    }

    /// The type of the items of a custom resource's list, however the list merges.
    pub fn custom_item(self) -> Option<Self> {
        if let Self::Custom(custom) = self {
            custom.schema.item().map(|item| custom.part(item))
        } else {
            None
        }
    }

    /// The value that identifies a list item without this field.
    pub fn default(self) -> Option<Cow<'a, Value>> {
        let field = match self {
            Self::Field(field) => field,
            Self::Custom(custom) => return custom.schema.default.as_deref().map(Cow::Borrowed),
            _ => return None,
        };

        match &field.default {
            Some(default) => Some(Cow::Borrowed(default)),
            None if field.is_required && !field.is_pointer => zero(field).map(Cow::Owned),
            None => None,
        }
    }

    /// An object of this type as Go creates it, before any field is set.
    pub fn empty(self) -> Value {
        let Some(message) = self.message() else {
            return Value::Object(Map::new());
        };
        let always = message.fields().iter().filter(|field| field.is_required);
        Value::Object(
            always
                .map(|field| (field.name.to_owned(), Self::unset(field)))
                .collect(),
        )
    }

    /// Adds the fields of a built-in kind that Go always writes, even if they have no value. Typed
    /// clients rely on them.
    pub fn complete(self, value: &mut Value) {
        let (Some(message), Some(object)) = (self.message(), value.as_object_mut()) else {
            return;
        };

        for (name, value) in object.iter_mut() {
            let Some(field) = message.field(name) else {
                continue;
            };
            match (value, field.shape) {
                (value, table::Shape::One) => Self::Field(field).complete(value),
                // Upstream stores protobuf, in which an empty list is an absent one. Only
                // definitions are stored as JSON.
                (list, table::Shape::List)
                    if field.is_required
                        && list.as_array().is_some_and(Vec::is_empty)
                        && !message.name.starts_with("apiextensions.") =>
                {
                    *list = Value::Null;
                }
                (Value::Array(items), table::Shape::List) => {
                    items
                        .iter_mut()
                        .for_each(|item| Self::Item(field).complete(item));
                }
                (Value::Object(members), table::Shape::Map) => {
                    members
                        .values_mut()
                        .for_each(|member| Self::Item(field).complete(member));
                }
                _ => {}
            }
        }

        for field in message.fields().iter().filter(|field| field.is_required) {
            if json::member(object, field.name).is_none() {
                object.insert(field.name.to_owned(), Self::unset(field));
            }
        }
    }

    /// Removes the fields of a built-in kind that Go leaves out, such as `readOnly: false` and
    /// `env: []`. Otherwise an object would change whenever a Go client writes it back. For the
    /// same reason it canonicalises quantities, which earlier releases have stored as they were
    /// written, and sets `iscsiInterface`, which they have stored without its default.
    pub fn omit_empty(self, value: &mut Value) {
        let (Some(message), Some(object)) = (self.message(), value.as_object_mut()) else {
            return;
        };

        object.retain(|name, value| {
            // Zeros in a status are harmless, and our controllers compare them. An empty
            // `managedFields` resets them, and an autoscaler's empty `policies` are an error where
            // absent ones get a default.
            if matches!(name.as_str(), "status" | "managedFields" | "policies") {
                return true;
            }
            let Some(field) = message.field(name) else {
                return true;
            };

            match (field.element, field.shape) {
                (Element::Quantity, table::Shape::Map) => quantity::canonicalise_list(Some(value)),
                (Element::Quantity, _) => {
                    if let Ok(text) = quantity::canonical(value) {
                        *value = text.into();
                    }
                }
                (Element::Message(_), _) if name == "iscsi" && value.is_object() => {
                    let interface = &mut value["iscsiInterface"];
                    if interface.is_null() || *interface == "" {
                        *interface = "default".into();
                    }
                }
                _ => {}
            }

            let is_empty = match (value, field.shape) {
                (Value::Array(items), table::Shape::List) => {
                    items
                        .iter_mut()
                        .for_each(|item| Self::Item(field).omit_empty(item));
                    items.is_empty()
                }
                (Value::Object(members), table::Shape::Map | table::Shape::MapOfLists) => {
                    members
                        .values_mut()
                        .for_each(|member| Self::Item(field).omit_empty(member));
                    members.is_empty()
                }
                (value, _) => {
                    Self::Field(field).omit_empty(value);
                    crate::protobuf::is_zero(value)
                }
            };
            !is_empty || field.is_pointer || field.is_required
        });
    }

    /// What Go writes for a field without a value.
    fn unset(field: &'a Field) -> Value {
        match (field.shape, field.element) {
            (table::Shape::One, Element::Message(_)) if !field.is_pointer => {
                Self::Field(field).empty()
            }
            _ => zero(field).unwrap_or_default(),
        }
    }

    fn message(self) -> Option<&'a Message> {
        let element = match self {
            Self::Message(message) => return Some(message),
            Self::Field(field) if field.shape == table::Shape::One => field.element,
            Self::Item(field) if field.shape != table::Shape::MapOfLists => field.element,
            _ => return None,
        };
        if let Element::Message(id) = element {
            Some(Table::get().message(id))
        } else {
            None
        }
    }
}

impl<'a> Custom<'a> {
    fn part(self, schema: &'a Schema) -> TypeRef<'a> {
        TypeRef::Custom(Self {
            schema,
            is_object: schema.is_embedded_resource,
            preserves_unknown_fields: self.preserves_unknown_fields
                || schema.preserves_unknown_fields,
        })
    }

    fn shape(self) -> Shape<'a> {
        let schema = self.schema;
        let has_fields = self.is_object || schema.properties().len() > 0;
        match schema.type_ {
            Type::Any if !has_fields => Shape::Untyped,
            Type::Any | Type::Object => match (schema.map_type(), schema.additional_schema()) {
                (Some(MapType::Atomic), _) => Shape::Atomic(Container::Object),
                (_, Some(value)) if !has_fields => Shape::Map(self.part(value)),
                _ => Shape::Struct,
            },
            Type::Array => {
                let item = schema
                    .item()
                    .map_or(TypeRef::Untyped, |item| self.part(item));
                match schema.list_type() {
                    Some(ListType::Map) => Shape::ListMap {
                        keys: schema.keys(),
                        item,
                    },
                    Some(ListType::Set) => Shape::Set(item),
                    Some(ListType::Atomic) | None => Shape::Atomic(Container::List),
                }
            }
            Type::Boolean => Shape::Scalar(Scalar::Bool),
            Type::Integer | Type::Number => Shape::Scalar(Scalar::Number),
            Type::String => match schema.limits.as_ref().map_or("", |limits| &limits.format) {
                "" | "byte" => Shape::Scalar(Scalar::String),
                _ => Shape::Scalar(Scalar::Any),
            },
        }
    }

    fn field(self, name: &str) -> Option<TypeRef<'a>> {
        match name {
            "apiVersion" | "kind" if self.is_object => Some(TypeRef::Scalar(Scalar::String)),
            "metadata" if self.is_object => Table::get()
                .named("meta.v1.ObjectMeta")
                .map(TypeRef::Message),
            name => self.schema.property(name).map(|schema| self.part(schema)),
        }
    }

    fn other_fields(self) -> Option<TypeRef<'a>> {
        match &self.schema.additional {
            Additional::Schema(value) => Some(self.part(value)),
            Additional::Allowed(is_allowed) => is_allowed.then_some(TypeRef::Untyped),
            Additional::Unspecified => {
                let is_open = self.preserves_unknown_fields || self.schema.properties().len() == 0;
                is_open.then_some(TypeRef::Untyped)
            }
        }
    }
}

fn of_message(message: &Message, merge: Option<Merge>) -> Shape<'static> {
    let is_atomic = merge.map_or(message.is_atomic, |merge| merge == Merge::Atomic);
    if is_atomic {
        Shape::Atomic(Container::Object)
    } else {
        Shape::Struct
    }
}

fn of_element(element: Element, merge: Option<Merge>) -> Shape<'static> {
    match element {
        Element::String | Element::Bytes => Shape::Scalar(Scalar::String),
        Element::Int32 | Element::Int64 | Element::Double => Shape::Scalar(Scalar::Number),
        Element::Bool => Shape::Scalar(Scalar::Bool),
        Element::Quantity | Element::IntOrString | Element::Time | Element::MicroTime => {
            Shape::Scalar(Scalar::Any)
        }
        Element::Raw => Shape::Atomic(Container::Any),
        Element::Fields | Element::SchemaOr(..) => Shape::Untyped,
        Element::Message(id) => of_message(Table::get().message(id), merge),
    }
}

/// The zero of a scalar that is no pointer in Go; `None` if that is `null`.
fn zero(field: &Field) -> Option<Value> {
    if field.shape != table::Shape::One || field.is_pointer {
        return None;
    }
    match field.element {
        Element::String => Some("".into()),
        Element::Quantity => Some("0".into()),
        Element::Int32 | Element::Int64 | Element::Double | Element::IntOrString => Some(0.into()),
        Element::Bool => Some(false.into()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod() -> TypeRef<'static> {
        TypeRef::of_kind(&Gvk::new("", "v1", "Pod")).unwrap()
    }

    #[test]
    fn shapes_follow_the_merge_rules_of_fields_and_messages() {
        let metadata = pod().field("metadata").unwrap();
        assert!(matches!(metadata.shape(), Shape::Struct));
        assert!(matches!(
            metadata.field("labels").unwrap().shape(),
            Shape::Map(_)
        ));
        assert!(matches!(
            metadata.field("finalizers").unwrap().shape(),
            Shape::Set(_)
        ));

        let spec = pod().field("spec").unwrap();
        assert!(matches!(
            spec.field("nodeSelector").unwrap().shape(),
            Shape::Atomic(Container::Object)
        ));

        let Shape::ListMap { keys, item } = spec.field("containers").unwrap().shape() else {
            panic!("not a map")
        };
        assert_eq!(keys, [Box::from("name")]);

        let Shape::ListMap { item: port, .. } = item.field("ports").unwrap().shape() else {
            panic!("not a map")
        };
        assert_eq!(
            port.field("protocol").unwrap().default().unwrap().as_ref(),
            "TCP"
        );
        assert!(item.field("nonsense").is_none());
    }

    #[test]
    fn an_object_has_some_fields_from_the_start() {
        assert_eq!(
            pod().empty(),
            json!({"metadata": {}, "spec": {"containers": null}, "status": {}})
        );
        let mut sent = json!({"spec": {"containers": [{"name": "a"}]}});
        pod().complete(&mut sent);
        assert_eq!(
            sent,
            json!({"metadata": {}, "spec": {"containers": [{"name": "a", "resources": {}}]}, "status": {}})
        );
    }
}
