//! A kind as data.

use std::fmt::Write as _;
use std::sync::Arc;

use kontiki_schema::Gvk;
use kontiki_schema::table::Table;
use kontiki_schema::types::TypeRef;

use super::Strategy;
use super::custom::CustomResource;

/// A resource in one of its API versions, built-in or custom: what discovery publishes, and its
/// behaviour.
#[derive(Clone, Debug)]
pub struct Kind {
    /// `""` for the core group.
    pub group: String,
    pub version: String,
    pub kind: String,
    /// Plural: `pods`.
    pub resource: String,
    pub singular: String,
    pub short_names: Vec<String>,
    pub categories: Vec<String>,
    pub namespaced: bool,
    pub verbs: Vec<String>,
    /// Below `/registry/`: `pods`, `services/specs`, `leases`, …
    pub storage_prefix: String,
    /// Whether the answer to a DELETE is the deleted object, not a Status.
    pub returns_deleted: bool,
    /// `status`, `scale`, `binding`, `log`, `token`, `finalize`, …
    pub subresources: Vec<Subresource>,
    /// Behaviour specific to this kind.
    pub strategy: Arc<dyn Strategy>,
}

/// A subresource, as published by discovery.
#[derive(Clone, Debug)]
pub struct Subresource {
    pub name: String,
    /// Kind, group and version of the request body, such as `Scale`, `autoscaling`, `v1`.
    pub kind: String,
    pub group: String,
    pub version: String,
    pub verbs: Vec<String>,
}

impl Kind {
    /// Whether objects exist. Reviews and bindings are only created.
    pub fn is_stored(&self) -> bool {
        self.verbs.iter().any(|verb| verb == "watch")
    }

    /// The group that upstream's errors name. Events of both groups are stored as core objects.
    pub(crate) fn stored_group(&self) -> &str {
        if self.group == "events.k8s.io" {
            ""
        } else {
            &self.group
        }
    }

    /// `v1` or `coordination.k8s.io/v1`.
    pub fn api_version(&self) -> String {
        super::group_version(&self.group, &self.version)
    }

    pub fn gvk(&self) -> Gvk {
        Gvk::new(&self.group, &self.version, &self.kind)
    }

    /// How objects merge when they are applied.
    pub fn type_ref(&self) -> TypeRef<'_> {
        match self.strategy.custom() {
            Some(custom) => TypeRef::of_schema(custom.schema()),
            None => Table::get()
                .kind_in(&self.group, &self.version, &self.kind)
                .map_or(TypeRef::Untyped, TypeRef::Message),
        }
    }

    /// What users of this API version are warned of.
    pub fn deprecation(&self) -> Option<String> {
        match (self.group.as_str(), self.resource.as_str()) {
            ("", "componentstatuses") => {
                Some("v1 ComponentStatus is deprecated in v1.19+".to_owned())
            }
            ("", "endpoints") => Some(
                "v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice"
                    .to_owned(),
            ),
            _ => self.strategy.custom()?.deprecation(&self.kind),
        }
    }

    pub fn subresource(&self, name: &str) -> Option<&Subresource> {
        self.subresources
            .iter()
            .find(|subresource| subresource.name == name)
    }

    /// Everything that published documents depend on, as text.
    pub fn fingerprint(&self) -> String {
        let mut text = format!(
            "{}/{}/{} {} {}\n",
            self.group, self.version, self.kind, self.resource, self.namespaced
        );
        for subresource in &self.subresources {
            writeln!(text, " {} {:?}", subresource.name, subresource.verbs)
                .expect("a String takes all");
        }
        text.extend(self.strategy.custom().map(CustomResource::identity));
        text
    }
}
