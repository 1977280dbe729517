//! The identity behind a request.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

/// An authenticated identity.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    pub name: String,
    pub groups: Vec<String>,
    /// Empty if the credential has none.
    pub uid: String,
    /// More about the credential, such as the pod that a token is bound to.
    pub extra: BTreeMap<String, Vec<String>>,
}

impl User {
    pub fn new(name: impl Into<String>, groups: Vec<String>) -> Self {
        Self {
            name: name.into(),
            groups,
            ..Self::default()
        }
    }

    /// The `UserInfo` of the API. Empty fields are omitted.
    pub fn info(&self) -> Map<String, Value> {
        let Self {
            name,
            groups,
            uid,
            extra,
        } = self;
        let fields = [
            ("username", name.is_empty(), json!(name)),
            ("uid", uid.is_empty(), json!(uid)),
            ("groups", groups.is_empty(), json!(groups)),
            ("extra", extra.is_empty(), json!(extra)),
        ];
        let set = fields.into_iter().filter(|(_, is_empty, _)| !is_empty);
        set.map(|(field, _, value)| (field.to_owned(), value))
            .collect()
    }
}
