//! Reads and [writes](Setter) JSON objects of the built-in kinds through accessors, so that a
//! mistyped field name does not compile.
//!
//! `build.rs` generates a view for each message of the schema table. A view is a reference to the
//! JSON: it costs nothing to make, and copies nothing. Fields read as in Go, so upstream's rules
//! carry over. An absent field has its zero value, unless Go has a pointer, which is an [`Option`]
//! here. So is a time. An absent object is a view whose fields are all absent, so chains need no
//! `?`. Quantities, and values that may be a number or a string, stay JSON.
//!
//! ```
//! use kontiki_schema::typed::core_v1;
//!
//! let json = serde_json::json!({"spec": {"containers": [{"name": "web"}]}});
//! let pod = core_v1::Pod::of(&json);
//! assert_eq!(pod.spec().containers().first().map(|first| first.name()), Some("web"));
//! assert_eq!(pod.spec().security_context().run_as_user(), None);
//! assert!(!pod.spec().host_network());
//! ```

mod custom;
mod setter;

use std::marker::PhantomData;

use serde::{Serialize, Serializer};
use serde_json::Value;

pub use self::setter::{JsonObject, Setter};
pub use self::type_meta::{TypeMeta, TypeMetaSetter};
use crate::json;

/// What an accessor can return. A value of another type reads like an absent one: decoding has
/// refused those.
pub trait FromJson<'a>: Copy {
    fn from_json(json: &'a Value) -> Self;
}

macro_rules! scalar {
    ($type:ty, $read:path) => {
        impl<'a> FromJson<'a> for $type {
            fn from_json(json: &'a Value) -> Self {
                $read(json).unwrap_or_default()
            }
        }

        impl<'a> FromJson<'a> for Option<$type> {
            fn from_json(json: &'a Value) -> Self {
                $read(json)
            }
        }
    };
}

scalar!(&'a str, Value::as_str);
scalar!(i64, Value::as_i64);
scalar!(bool, Value::as_bool);

impl<'a> FromJson<'a> for &'a Value {
    fn from_json(json: &'a Value) -> Self {
        json
    }
}

/// What views, lists and maps have in common. `$rest` fills the fields after the JSON.
macro_rules! wrapper {
    ($name:ident $(<$item:ident>)? $(, $rest:expr)?) => {
        impl<'a $(, $item)?> $name<'a $(, $item)?> {
            #[inline]
            pub fn of(json: &'a serde_json::Value) -> Self {
                Self(json $(, $rest)?)
            }

            /// Null if it is absent.
            #[inline]
            pub fn json(self) -> &'a serde_json::Value {
                self.0
            }

            /// Whether it is there, even if empty.
            #[inline]
            pub fn is_present(self) -> bool {
                !self.0.is_null()
            }
        }

        impl<'a $(, $item: Copy)?> $crate::typed::FromJson<'a> for $name<'a $(, $item)?> {
            #[inline]
            fn from_json(json: &'a serde_json::Value) -> Self {
                Self::of(json)
            }
        }

        impl<$($item)?> PartialEq for $name<'_ $(, $item)?> {
            #[inline]
            fn eq(&self, other: &Self) -> bool {
                $crate::json::equal(self.0, other.0)
            }
        }
    };
}

macro_rules! view {
    ($name:ident, $setter:ident, $message:literal, $($method:ident $field:literal: $type:ty => $written:ty,)*) => {
        #[doc = concat!("A view of a `", $message, "`.")]
        #[derive(Clone, Copy)]
        pub struct $name<'a>(&'a serde_json::Value);

        wrapper!($name);

        #[doc = concat!("Writes a `", $message, "`.")]
        pub type $setter<'a> = super::Setter<'a, $name<'static>>;

        impl super::JsonObject for $name<'static> {}

        #[allow(clippy::should_implement_trait, reason = "a JSON schema has a field `not`")]
        impl $setter<'_> {
            #[inline]
            pub fn view(&self) -> $name<'_> {
                $name(self.json())
            }

            $(
                #[inline]
                pub fn $method(&mut self) -> super::Setter<'_, $written> {
                    self.member($field)
                }
            )*
        }

        #[allow(clippy::should_implement_trait, reason = "a JSON schema has a field `not`")]
        impl<'a> $name<'a> {
            #[inline]
            pub fn edit(json: &mut serde_json::Value) -> $setter<'_> {
                super::Setter::of(json)
            }

            #[inline]
            pub fn present(self) -> Option<Self> {
                self.is_present().then_some(self)
            }

            /// Whether any field is there.
            #[inline]
            pub fn is_set(self) -> bool {
                self.0.as_object().is_some_and(|fields| !fields.is_empty())
            }

            $(
                #[doc = concat!("`", $field, "`")]
                #[inline]
                pub fn $method(self) -> $type {
                    super::FromJson::from_json(super::field(self.0, $field))
                }
            )*
        }
    };
}

include!(concat!(env!("OUT_DIR"), "/typed.rs"));

// After the macros, which it uses.
mod type_meta;

fn field<'a>(object: &'a Value, name: &str) -> &'a Value {
    object
        .as_object()
        .and_then(|fields| json::member(fields, name))
        .unwrap_or(&Value::Null)
}

/// The metadata of an object of any kind, also of a custom resource.
pub fn metadata(object: &Value) -> meta_v1::ObjectMeta<'_> {
    meta_v1::ObjectMeta::of(field(object, "metadata"))
}

/// Writes the [`metadata`] of an object of any kind.
pub fn edit_metadata(object: &mut Value) -> meta_v1::ObjectMetaSetter<'_> {
    Setter::of_member(object, "metadata")
}

impl<'a> core_v1::PodSpec<'a> {
    /// Init containers, containers and ephemeral containers, in this order.
    pub fn all_containers(self) -> impl Iterator<Item = core_v1::Container<'a>> {
        let ephemeral = self
            .ephemeral_containers()
            .iter()
            .map(core_v1::EphemeralContainer::common);
        self.init_containers()
            .iter()
            .chain(self.containers())
            .chain(ephemeral)
    }
}

impl<'a> core_v1::EphemeralContainer<'a> {
    /// An ephemeral container has all the fields of a container.
    pub fn common(self) -> core_v1::Container<'a> {
        core_v1::Container::of(self.json())
    }
}

impl<'a> core_v1::Affinity<'a> {
    /// Affinity and anti-affinity to pods, which have the same fields, with their names.
    pub fn to_pods(self) -> [(&'static str, core_v1::PodAffinity<'a>); 2] {
        let anti_affinity = core_v1::PodAffinity::of(self.pod_anti_affinity().json());
        [
            ("podAffinity", self.pod_affinity()),
            ("podAntiAffinity", anti_affinity),
        ]
    }
}

/// A list, which is empty if it is absent.
#[derive(Clone, Copy, Debug)]
pub struct Items<'a, T>(&'a Value, PhantomData<T>);

/// The iterator over [`Items`].
pub type Iter<'a, T> = std::iter::Map<std::slice::Iter<'a, Value>, fn(&'a Value) -> T>;

wrapper!(Items<T>, PhantomData);

impl<'a, T: FromJson<'a>> Items<'a, T> {
    pub fn iter(self) -> Iter<'a, T> {
        self.as_slice().iter().map(T::from_json)
    }

    pub fn len(self) -> usize {
        self.as_slice().len()
    }

    pub fn is_empty(self) -> bool {
        self.as_slice().is_empty()
    }

    pub fn get(self, index: usize) -> Option<T> {
        self.as_slice().get(index).map(T::from_json)
    }

    pub fn first(self) -> Option<T> {
        self.get(0)
    }

    pub fn as_slice(self) -> &'a [Value] {
        self.0.as_array().map_or(&[], Vec::as_slice)
    }
}

impl<'a> Items<'a, &'a str> {
    pub fn contains(self, wanted: &str) -> bool {
        self.iter().any(|item| item == wanted)
    }

    pub fn to_vec(self) -> Vec<&'a str> {
        self.iter().collect()
    }
}

impl<'a, T: FromJson<'a>> IntoIterator for Items<'a, T> {
    type Item = T;
    type IntoIter = Iter<'a, T>;

    fn into_iter(self) -> Iter<'a, T> {
        self.iter()
    }
}

impl<T> Serialize for Items<'_, T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}

/// A map, such as labels, which is empty if it is absent.
#[derive(Clone, Copy, Debug)]
pub struct Entries<'a, T>(&'a Value, PhantomData<T>);

wrapper!(Entries<T>, PhantomData);

impl<'a, T: FromJson<'a>> Entries<'a, T> {
    pub fn iter(self) -> impl Iterator<Item = (&'a str, T)> + Clone {
        let entries = self.0.as_object().into_iter().flatten();
        entries.map(|(key, value)| (key.as_str(), T::from_json(value)))
    }

    pub fn keys(self) -> impl Iterator<Item = &'a str> + Clone {
        self.iter().map(|(key, _)| key)
    }

    pub fn len(self) -> usize {
        self.0.as_object().map_or(0, serde_json::Map::len)
    }

    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    pub fn get(self, key: &str) -> Option<T> {
        json::member(self.0.as_object()?, key).map(T::from_json)
    }

    pub fn contains_key(self, key: &str) -> bool {
        self.get(key).is_some()
    }
}

impl<'a> Entries<'a, &'a Value> {
    /// Null if there is no such entry.
    pub fn at(self, key: &str) -> &'a Value {
        field(self.0, key)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn absent_fields_read_as_in_go() {
        let json = json!({"spec": {"priority": 0, "securityContext": {}, "nodeName": null}});
        let spec = core_v1::Pod::of(&json).spec();

        assert_eq!(spec.priority(), Some(0));
        assert_eq!(spec.active_deadline_seconds(), None);
        assert_eq!(spec.node_name(), "");
        assert_eq!(spec.runtime_class_name(), None);
        assert_eq!(metadata(&json).creation_timestamp(), None);
        assert!(spec.containers().is_empty() && spec.node_selector().is_empty());
        assert!(spec.security_context().is_present() && !spec.security_context().is_set());
        assert!(!spec.affinity().node_affinity().is_present());
    }

    #[test]
    fn acronyms_and_keywords_find_their_fields() {
        let json = json!({
            "spec": {"hostIPC": true, "setHostnameAsFQDN": true},
            "status": {"podIPs": [{"ip": "10.0.0.1"}], "conditions": [{"type": "Ready"}]},
        });
        let pod = core_v1::Pod::of(&json);

        assert!(pod.spec().host_ipc());
        assert_eq!(pod.spec().set_hostname_as_fqdn(), Some(true));
        assert_eq!(pod.status().pod_ips().first().unwrap().ip(), "10.0.0.1");
        assert_eq!(pod.status().conditions().first().unwrap().type_(), "Ready");
    }

    #[test]
    fn maps_and_lists_keep_their_order() {
        let json = json!({"metadata": {"labels": {"b": "2", "a": ""}, "finalizers": ["y", "x"]}});
        let (labels, finalizers) = (metadata(&json).labels(), metadata(&json).finalizers());

        assert_eq!(Vec::from_iter(labels.iter()), [("b", "2"), ("a", "")]);
        assert_eq!((labels.get("a"), labels.get("c")), (Some(""), None));
        assert_eq!(finalizers.to_vec(), ["y", "x"]);
        assert!(finalizers.contains("x") && !finalizers.contains("z"));
    }
}
