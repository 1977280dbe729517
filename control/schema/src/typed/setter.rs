//! Writes the fields of JSON objects by name and type, as the views read them.
//!
//! A [`Setter`] stands for one field. Writing below an absent object does nothing, so a default for
//! an optional part needs no condition. [`Setter::create`] makes that object first.
//!
//! ```
//! use kontiki_schema::typed::core_v1;
//!
//! let mut json = serde_json::json!({"spec": {"dnsPolicy": "None"}});
//! let mut pod = core_v1::Pod::edit(&mut json);
//! pod.spec().dns_policy().set_default("ClusterFirst");
//! pod.spec().security_context().run_as_user().set(1000);
//! pod.status().create().phase().set("Pending");
//!
//! let expected = serde_json::json!({"spec": {"dnsPolicy": "None"}, "status": {"phase": "Pending"}});
//! assert_eq!(json, expected);
//! ```

use std::collections::BTreeMap;
use std::marker::PhantomData;

use serde_json::{Map, Value};

use crate::json;

/// A field of type `T`: a view, a `Vec` or `BTreeMap`, a scalar, or a [`Value`] for all else.
pub struct Setter<'a, T>(Place<'a>, PhantomData<T>);

enum Place<'a> {
    Value(&'a mut Value),
    /// The member may be absent.
    Member(&'a mut Map<String, Value>, &'a str),
    /// The parent is absent.
    Nowhere,
}

/// The types that are objects in JSON.
pub trait JsonObject {}

impl<T> JsonObject for BTreeMap<String, T> {}

impl<'a, T> Setter<'a, T> {
    pub(super) fn of(json: &'a mut Value) -> Self {
        Self(Place::Value(json), PhantomData)
    }

    pub(super) fn of_member(parent: &'a mut Value, name: &'a str) -> Self {
        let parent = parent.as_object_mut();
        let place = parent.map_or(Place::Nowhere, |parent| Place::Member(parent, name));
        Self(place, PhantomData)
    }

    pub(super) fn member<'b, U>(&'b mut self, name: &'b str) -> Setter<'b, U> {
        Setter(self.0.member(name), PhantomData)
    }

    /// Null if it is absent.
    pub fn json(&self) -> &Value {
        self.0.json()
    }

    pub fn json_mut(&mut self) -> Option<&mut Value> {
        self.0.json_mut()
    }

    pub fn is_present(&self) -> bool {
        !self.json().is_null()
    }

    pub fn remove(self) {
        if let Place::Member(parent, name) = self.0 {
            parent.shift_remove(name);
        }
    }

    /// Removes the field, and returns what it had. Null if it was absent.
    pub fn take(self) -> Value {
        match self.0 {
            Place::Value(value) => value.take(),
            Place::Member(parent, name) => parent.shift_remove(name).unwrap_or_default(),
            Place::Nowhere => Value::Null,
        }
    }

    /// Sets a value that is JSON already, such as a part of another object.
    pub fn set_json(mut self, value: Value) {
        self.0.set(value);
    }
}

impl<T: Into<Value>> Setter<'_, T> {
    pub fn set(mut self, value: impl Into<T>) {
        self.0.set(value.into().into());
    }

    /// Defaults a field that is absent or null, as Go does for pointers.
    pub fn set_default(self, value: impl Into<T>) {
        if self.0.exists() && !self.is_present() {
            self.set(value);
        }
    }

    /// Defaults a field that is absent, null, `""` or 0, as Go does for plain values.
    pub fn set_default_zero(self, value: impl Into<T>) {
        if self.0.exists() && is_zero(self.json()) {
            self.set(value);
        }
    }
}

impl<T: JsonObject> Setter<'_, T> {
    /// Makes it an empty object if it is absent or null.
    pub fn create(mut self) -> Self {
        if !self.is_present() {
            self.0.set(Value::Object(Map::new()));
        }
        Self(self.0.resolved(), PhantomData)
    }

    /// Makes it an empty object, whatever it was. It keeps its position in its parent.
    pub fn reset(mut self) -> Self {
        self.0.set(Value::Object(Map::new()));
        Self(self.0.resolved(), PhantomData)
    }
}

impl<T> Setter<'_, Vec<T>> {
    pub fn iter_mut(&mut self) -> impl Iterator<Item = Setter<'_, T>> {
        let items = self.json_mut().and_then(Value::as_array_mut);
        items.into_iter().flatten().map(Setter::of)
    }

    pub fn set_items(mut self, items: impl IntoIterator<Item: Into<Value>>) {
        self.0.set(items.into_iter().collect());
    }

    /// Returns the items, after making the list if it is absent or null. `None` if it is no list,
    /// or its parent is absent.
    pub fn create_items(&mut self) -> Option<&mut Vec<Value>> {
        if !self.is_present() {
            self.0.set(Value::Array(Vec::new()));
        }
        self.json_mut()?.as_array_mut()
    }

    /// Appends an item to the list of [`Self::create_items`].
    pub fn push(mut self, item: impl Into<Value>) {
        if let Some(items) = self.create_items() {
            items.push(item.into());
        }
    }
}

impl<T> Setter<'_, BTreeMap<String, T>> {
    pub fn entry<'b>(&'b mut self, key: &'b str) -> Setter<'b, T> {
        self.member(key)
    }
}

impl Place<'_> {
    fn exists(&self) -> bool {
        !matches!(self, Self::Nowhere)
    }

    fn json(&self) -> &Value {
        match self {
            Self::Value(value) => value,
            Self::Member(parent, name) => json::member(parent, name).unwrap_or(&Value::Null),
            Self::Nowhere => &Value::Null,
        }
    }

    fn json_mut(&mut self) -> Option<&mut Value> {
        match self {
            Self::Value(value) => Some(value),
            // Most optional fields are absent, which `json::member` finds out without hashing.
            Self::Member(parent, name) if json::member(parent, name).is_some() => {
                parent.get_mut(*name)
            }
            Self::Member(..) | Self::Nowhere => None,
        }
    }

    /// Looks the member up once, instead of once for each of its fields.
    fn resolved(self) -> Self {
        match self {
            Self::Member(parent, name) => parent.get_mut(name).map_or(Self::Nowhere, Self::Value),
            other => other,
        }
    }

    fn member<'b>(&'b mut self, name: &'b str) -> Place<'b> {
        let parent = self.json_mut().and_then(Value::as_object_mut);
        parent.map_or(Place::Nowhere, |parent| Place::Member(parent, name))
    }

    fn set(&mut self, new: Value) {
        match self {
            Self::Value(value) => **value = new,
            Self::Member(parent, name) => drop(parent.insert((*name).to_owned(), new)),
            Self::Nowhere => {}
        }
    }
}

fn is_zero(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Number(number) => number.as_i64() == Some(0),
        Value::Bool(_) | Value::Array(_) | Value::Object(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::typed::core_v1;

    #[test]
    fn only_a_plain_field_is_defaulted_from_zero() {
        let mut json = json!({"priority": 0, "schedulerName": "", "hostname": null});
        let mut spec = core_v1::PodSpec::edit(&mut json);
        spec.priority().set_default(7);
        spec.scheduler_name().set_default_zero("other");
        spec.hostname().set_default("web");

        assert_eq!(
            json,
            json!({"priority": 0, "schedulerName": "other", "hostname": "web"})
        );
    }

    #[test]
    fn a_field_that_is_reset_keeps_its_position() {
        let mut json = json!({"status": {"podIP": "192.0.2.1"}, "spec": {"nodeName": "a"}});
        let mut pod = core_v1::Pod::edit(&mut json);
        pod.status().reset().phase().set("Pending");
        pod.spec().tolerations().push(json!({"key": "k"}));

        assert_eq!(pod.spec().node_name().take(), "a");
        assert_eq!(
            json.to_string(),
            r#"{"status":{"phase":"Pending"},"spec":{"tolerations":[{"key":"k"}]}}"#
        );
    }

    #[test]
    fn nothing_is_written_below_what_is_absent_or_no_object() {
        let given = json!({"affinity": null, "securityContext": 3, "containers": [1]});
        let mut json = given.clone();
        let mut spec = core_v1::PodSpec::edit(&mut json);
        spec.affinity().node_affinity().create();
        spec.security_context().create().run_as_user().set(1);
        spec.dns_config().nameservers().set_items(["192.0.2.1"]);
        for mut container in spec.containers().iter_mut() {
            container.name().set_default("web");
        }

        assert_eq!(json, given);
    }
}
