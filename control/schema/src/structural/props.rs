//! An `openAPIV3Schema` as a definition has it, before it is parsed into a
//! [`Schema`](super::Schema).
//!
//! The checks of a definition read this form, because they report what parsing would drop. The
//! generated view has the keywords. This module adds the way to nested schemas, of which only JSON
//! objects count.

use serde_json::Value;

use super::schema::{ListType, MapType, Type};
pub(super) use crate::typed::apiextensions_v1::JSONSchemaProps as Props;

/// A keyword that combines a list of schemas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(clippy::enum_variant_names, reason = "these are JSON Schema's names")]
pub(super) enum Junctor {
    AllOf,
    AnyOf,
    OneOf,
}

impl Junctor {
    pub(super) const ALL: [Self; 3] = [Self::AllOf, Self::AnyOf, Self::OneOf];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::AllOf => "allOf",
            Self::AnyOf => "anyOf",
            Self::OneOf => "oneOf",
        }
    }
}

impl<'a> Props<'a> {
    /// Returns `None` for anything but an object, such as `true` or a list of schemas.
    pub(super) fn from_object(json: &'a Value) -> Option<Self> {
        json.is_object().then(|| Self::of(json))
    }

    /// Looks a keyword up for a check that treats several alike. `null` counts as absent.
    pub(super) fn keyword(self, name: &str) -> Option<&'a Value> {
        self.json().get(name).filter(|value| !value.is_null())
    }

    pub(super) fn keywords(self) -> impl Iterator<Item = (&'a String, &'a Value)> {
        self.json().as_object().into_iter().flatten()
    }

    /// Returns [`Type::Any`] if the type is absent or unknown.
    pub(super) fn known_type(self) -> Type {
        Type::named(self.type_())
    }

    /// Returns `None` if the list type is absent or unknown.
    pub(super) fn list_type(self) -> Option<ListType> {
        ListType::named(self.x_kubernetes_list_type()?)
    }

    /// Returns `None` if the map type is absent or unknown.
    pub(super) fn map_type(self) -> Option<MapType> {
        MapType::named(self.x_kubernetes_map_type()?)
    }

    pub(super) fn preserves_unknown_fields(self) -> bool {
        self.x_kubernetes_preserve_unknown_fields() == Some(true)
    }

    pub(super) fn item(self) -> Option<Self> {
        Self::from_object(self.items())
    }

    pub(super) fn additional_schema(self) -> Option<Self> {
        Self::from_object(self.additional_properties())
    }

    /// The schema under `not`.
    pub(super) fn negated(self) -> Option<Self> {
        Self::from_object(self.not().json())
    }

    pub(super) fn property(self, name: &str) -> Option<Self> {
        Self::from_object(self.properties().get(name)?.json())
    }

    pub(super) fn declared_properties(self) -> impl Iterator<Item = (&'a str, Self)> {
        let properties = self.properties().iter();
        properties.filter(|(_, property)| property.json().is_object())
    }

    pub(super) fn has_properties(self) -> bool {
        self.declared_properties().next().is_some()
    }

    /// The schemas that a junctor combines, each with its index.
    pub(super) fn operands(self, junctor: Junctor) -> impl Iterator<Item = (usize, Self)> {
        let operands = match junctor {
            Junctor::AllOf => self.all_of(),
            Junctor::AnyOf => self.any_of(),
            Junctor::OneOf => self.one_of(),
        };
        let operands = operands.iter().enumerate();
        operands.filter(|(_, operand)| operand.json().is_object())
    }
}
